"""The history of a followed stack's stored variables, kept as an undo log.

`Release.earlier_values` has what the release before it ran with, where the two differ. `Follow.undeployed`
has what the latest release runs with, where another value is stored.
"""

from collections.abc import Iterable, Mapping

from msgspec.structs import replace

from swarmpy.model.objects import EnvSettings, Follow, FollowSettings, Release, StoredValue, Undeployed
from swarmpy.plan.releases import history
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
    """Return `new`, whose variables `author` has changed, with the values that the stack still runs with."""
    touched = _by_key(_differing(_stored(old), _stored(new)))
    untouched = {one.running.key: one for one in old.undeployed if one.running.key not in touched}
    undeployed = (
        untouched.get(one.key) or Undeployed(running=one, author=author)
        for one in _differing(_running(old), _stored(new))
    )
    return replace(new, undeployed=tuple(undeployed))


def first_changes(state: ClusterState, stack: str, number: int) -> dict[Key, tuple[StoredValue, Release]]:
    """Return the values of a release that later ones have changed, each with the first that did."""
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
    """Return the stack's object once it runs with the values of a release, and those `saved` with it."""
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
        else:  # a value that no deployment has tried exists nowhere else
            undeployed.append(replace(entry, running=value))
    return replace(follow, settings=_with_stored(follow.settings, stored), undeployed=tuple(undeployed))


def returned_by(state: ClusterState, target: Release, saved: Iterable[StoredValue] = ()) -> list[str]:
    """Name the stored variables and files that a rollback by hand to `target` returns."""
    follow = state.follows.get(target.stack)
    if follow is None or follow.settings is None:
        return []
    after = _rolled_back(state, follow, target.number, saved, by_hand=True)
    return [one.label for one in _differing(_stored(follow), _stored(after))]


def roll_back(state: ClusterState, release: Release, *, by_hand: bool) -> tuple[Release, list[Put]]:
    """Return a rollback whose steps are due with its undo log, and the change of the stored variables.

    An automatic rollback leaves them as they are, because they may not be why the release has failed.
    """
    follow = state.follows.get(release.stack)
    if follow is None or follow.settings is None or not release.restores:
        return release, []
    saved = release.data.values if release.data else ()
    after = _rolled_back(state, follow, release.restores, saved, by_hand=by_hand)
    release = replace(release, earlier_values=_differing(_running(follow), _running(after)))
    return release, [Put(after, "variables rolled back")] if after != follow else []
