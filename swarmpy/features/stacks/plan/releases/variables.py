"""The history of a followed stack's stored variables, kept as an undo log.

`Release.earlier_values` has the previous release's value of each variable that the release changed.
`Follow.undeployed` has the value that the latest release runs with, for each variable whose stored value
differs from that.
"""

from collections.abc import Iterable, Iterator, Mapping

from msgspec.structs import replace

from swarmpy.model.objects import EnvSettings, Follow, FollowSettings, Release, StoredValue, Undeployed
from swarmpy.model.specs import service_view
from swarmpy.plan.releases import history, specs
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

Key = tuple[str, str]
"""The path and name of a stored value."""


class _Values(dict[Key, StoredValue]):
    def __missing__(self, key: Key) -> StoredValue:
        return StoredValue(path=key[0], name=key[1])


def _by_key(values: Iterable[StoredValue]) -> _Values:
    return _Values((one.key, one) for one in values)


def _stored(follow: Follow) -> _Values:
    settings = follow.settings or FollowSettings()
    env = settings.env or EnvSettings()
    files = dict.fromkeys(env.files, b"") | env.secret_files
    values = [StoredValue(path=path, value=content) for path, content in files.items()]
    for path, file in {"": settings.variables, **env.files}.items():
        for name, value in file.items():
            is_confirmed = not path and name in env.confirmed
            values.append(StoredValue(path=path, name=name, value=value.encode(), is_confirmed=is_confirmed))
    return _by_key(values)


def _with_stored(settings: FollowSettings, values: Mapping[Key, StoredValue]) -> FollowSettings:
    files: dict[str, dict[str, str]] = {}
    secret_files = {}
    for (path, name), one in values.items():
        if one.value is None:
            continue
        if name:
            files.setdefault(path, {})[name] = one.value.decode()
        elif one.value:
            secret_files[path] = one.value
        else:
            files.setdefault(path, {})
    own = files.pop("", {})
    confirmed = tuple(sorted(one.name for one in values.values() if one.is_confirmed))
    env = replace(settings.env or EnvSettings(), files=files, secret_files=secret_files, confirmed=confirmed)
    env = replace(env, removed=tuple(name for name in env.removed if name not in own))
    return replace(settings, variables=own, env=None if env == EnvSettings() else env)


def _running(follow: Follow) -> _Values:
    return _by_key([*_stored(follow).values(), *(one.running for one in follow.undeployed)])


def _differing(values: _Values, others: _Values) -> tuple[StoredValue, ...]:
    return tuple(values[key] for key in sorted({*values, *others}) if values[key] != others[key])


def changed(old: Follow, new: Follow, author: str) -> Follow:
    """Return `new`, in which `author` has changed variables, with a record of the values that still run."""
    touched = _by_key(_differing(_stored(old), _stored(new)))
    untouched = {one.running.key: one for one in old.undeployed if one.running.key not in touched}
    undeployed = (
        untouched.get(one.key) or Undeployed(running=one, author=author)
        for one in _differing(_running(old), _stored(new))
    )
    return replace(new, undeployed=tuple(undeployed))


def first_changes(state: ClusterState, stack: str, number: int) -> dict[Key, tuple[StoredValue, Release]]:
    """Return the values of release `number` that later releases changed, each with the first such release."""
    later = (one for one in reversed(history.releases_of(state, stack)) if one.number > number)
    return {value.key: (value, release) for release in later for value in release.earlier_values}


def _of_release(state: ClusterState, follow: Follow, number: int) -> _Values:
    changes = first_changes(state, follow.id, number).values()
    return _by_key([*_running(follow).values(), *(value for value, _ in changes)])


def values_of(state: ClusterState, release: Release) -> tuple[StoredValue, ...]:
    """Return the values that a release ran with. A snapshot keeps them, because the undo log expires."""
    follow = state.follows.get(release.stack)
    values = _of_release(state, follow, release.number).values() if follow else ()
    return tuple(one for one in values if one.value is not None)


def _rolled_back(
    state: ClusterState, follow: Follow, number: int, saved: Iterable[StoredValue], *, by_hand: bool
) -> Follow:
    """Return the stack's `Follow` as it is once the stack runs with the values of release `number`.

    The values in `saved` override those of the release.
    """
    assert follow.settings is not None
    running = _by_key([*_of_release(state, follow, number).values(), *saved])
    stored = _stored(follow)
    waiting = {one.running.key: one for one in follow.undeployed}
    author = history.releases_of(state, follow.id)[-1].author
    undeployed = []
    for value in _differing(running, stored):
        entry = waiting.get(value.key) or Undeployed(running=value, author=author, has_failed=True)
        if by_hand and entry.has_failed:
            stored[value.key] = value
        else:  # Keep the stored value: if no deployment has tried it, it exists nowhere else.
            undeployed.append(replace(entry, running=value))
    return replace(follow, settings=_with_stored(follow.settings, stored), undeployed=tuple(undeployed))


def returned_by(state: ClusterState, target: Release, saved: Iterable[StoredValue] = ()) -> list[str]:
    """Return the names of the stored variables and files that a manual rollback to `target` restores."""
    follow = state.follows.get(target.stack)
    if follow is None or follow.settings is None:
        return []
    after = _rolled_back(state, follow, target.number, saved, by_hand=True)
    return [one.label for one in _differing(_stored(follow), _stored(after))]


def roll_back(state: ClusterState, release: Release, *, by_hand: bool) -> tuple[Release, list[Put]]:
    """Return the rollback with its undo log entry, and the change to the stored variables.

    The rollback's steps must be due. An automatic rollback leaves the stored variables as they are, because
    they may not be why the release failed.
    """
    follow = state.follows.get(release.stack)
    if follow is None or follow.settings is None or not release.restores:
        return release, []
    saved = release.data.values if release.data else ()
    after = _rolled_back(state, follow, release.restores, saved, by_hand=by_hand)
    release = replace(release, earlier_values=_differing(_running(follow), _running(after)))
    return release, [Put(after, "variables rolled back")] if after != follow else []


def roll_back_service(state: ClusterState, stack: str, name: str) -> list[Put]:
    """Return the changes to the stored variables after a person has rolled back one service.

    That rollback is the latest release. The values that the undone releases changed are restored too. While
    another service still runs with the changed values, they stay stored and are marked as failed, as after an
    automatic rollback.
    """
    follow = state.follows.get(stack)
    latest = history.latest(state, stack)
    if follow is None or follow.settings is None or latest is None or latest.steps:
        return []
    if (target := _returned_to(state, latest, name)) is None:
        return []
    changes = first_changes(state, stack, target.number).values()
    undone = [(value, release) for value, release in changes if name in release.changed]
    if not undone:
        return []
    old, new = history.specs_of(state, target), history.specs_of(state, latest)
    others = {one for _, release in undone for one in release.changed if one in old and one in new} - {name}
    servers = (one for one in others if not service_view(specs.text_of(new[one])).is_job)
    is_whole = all(old[one].container == new[one].container for one in servers)
    after = _rolled_back(state, follow, latest.number, (value for value, _ in undone), by_hand=is_whole)
    earlier = _by_key([*_differing(_running(follow), _running(after)), *latest.earlier_values])
    release = replace(latest, earlier_values=tuple(earlier.values()))
    return [Put(one, "variables rolled back") for one in (after, release)]


def _returned_to(state: ClusterState, latest: Release, name: str) -> Release | None:
    """Return the last earlier release with the service's present spec, or else with its container."""
    present = history.specs_of(state, latest).get(name)
    if present is None or name not in latest.changed:
        return None
    versions = history.versions_of(state, latest.stack, name)[:-1]
    same = [one for one, spec in versions if spec.id == present.id]
    alike = [one for one, spec in versions if spec.container == present.container]
    return next(reversed(same or alike), None)


def service_notes(before: ClusterState, state: ClusterState, stack: str) -> Iterator[str]:
    """Yield notes on what `roll_back_service` has done between two states. They show no variable's value."""
    old, new = before.follows.get(stack), state.follows.get(stack)
    if old is None or new is None:
        return
    if returned := _differing(_stored(old), _stored(new)):
        yield f"stored variables that go back too: {', '.join(one.label for one in returned)}"
    if failed := [
        one.running.label for one in new.undeployed if one.has_failed and one not in old.undeployed
    ]:
        yield (
            f"other services still run with the change of {', '.join(failed)}, so it stays stored, and the "
            f"next deployment uses it: roll those back too, or see 'swarmpy status {stack}'"
        )
