"""The stored variables of a followed stack: how they change, and where the services run with other values."""

import posixpath
import re
import shlex
from collections.abc import Iterable, Iterator, Sequence
from urllib.parse import quote

from msgspec.structs import replace

from swarmpy.features.git.plan import status
from swarmpy.features.stacks.plan.releases import variables as undo_log
from swarmpy.model.audit import Caller
from swarmpy.model.commands import AnyCommand, ChangeVariables, FollowStack
from swarmpy.model.credentials import names_credential
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, NotFound
from swarmpy.model.kinds import SERVICE
from swarmpy.model.objects import Build, EnvSettings, Follow, FollowSettings, Release
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.problem_types import MINUTE, Facts, Problem
from swarmpy.plan.releases import history
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

_NAME = re.compile(r"[\w.\[\]-]{1,250}")
"""Matches the variable names that an env file accepts."""


def dotenv_path(files: Sequence[str]) -> str:
    """Return the path in the repository of the project's `.env`, which is beside its first Compose file."""
    return posixpath.normpath(posixpath.join(posixpath.dirname(files[0]), ".env")) if files else ".env"


def stored(settings: FollowSettings, *, previews: bool) -> tuple[dict[str, str], EnvSettings]:
    """Return the variables of the stack or of its previews, and how they apply."""
    if previews:
        return settings.preview_variables, settings.preview_env or EnvSettings()
    return settings.variables, settings.env or EnvSettings()


def _store(
    settings: FollowSettings, values: dict[str, str], env: EnvSettings, *, previews: bool
) -> FollowSettings:
    unless_default = None if env == EnvSettings() else env
    if previews:
        return replace(settings, preview_variables=values, preview_env=unless_default)
    return replace(settings, variables=values, env=unless_default)


def credentials(settings: FollowSettings) -> frozenset[tuple[str, str]]:
    """Return the path and name of each credential that production stores.

    A secret's file counts as a credential, and has the name "".
    """
    entries = settings.entries(previews=False)
    return frozenset((path, name) for path, name, _ in entries if not name or names_credential(name))


def reads_dotenv(values: dict[str, str], env: EnvSettings, *, previews: bool) -> bool:
    """Return whether the committed `.env` is used for interpolation.

    A preview never uses it, because its values may refer to production.
    """
    if previews:
        return False
    return not values if env.reads_dotenv is None else env.reads_dotenv


def settings_of(state: ClusterState, stack: str) -> FollowSettings:
    """Return the settings that hold a stack's variables. Raises ClusterError if it has none of its own."""
    follow = state.follows.get(stack)
    if follow is not None and follow.parent:
        raise FailedPrecondition(
            f"stack {stack} is a preview, and all previews share their variables: give --previews and the "
            f"stack {follow.parent}"
        )
    if follow is None or follow.settings is None:
        raise NotFound(f"stack {stack[:100]} follows no repository: see 'swarmpy stack ls'")
    return follow.settings


def affected(state: ClusterState, stack: str, *, previews: bool) -> list[Follow]:
    """Return the stacks that use the variables: the stack itself, or its previews."""
    if previews:
        found = status.previews_of(state, stack)
        return [item for item in found if not item.removing and not status.is_stopped(state, item)]
    return [state.follows.get(stack) or Follow(id=stack)]


def running(state: ClusterState, follows: Iterable[Follow]) -> dict[str, dict[str, str]]:
    """Return the values that the stacks' services have, by variable and service."""
    found: dict[str, dict[str, str]] = {}
    for follow in follows:
        for service in owned(state, SERVICE, follow.id):
            for entry in service.requested.view.task_template.container.env:
                name, _, value = entry.partition("=")
                found.setdefault(name, {})[service.name] = value
    return found


def changed(settings: FollowSettings, change: ChangeVariables) -> FollowSettings:
    """Return the settings after `stack env set` or `unset`. Raises ClusterError."""
    values, env = stored(settings, previews=change.previews)
    if change.content or _checked_path(change.path) in env.secret_files:
        env = replace(env, secret_files=_changed_secret_files(env, change))
        return _store(settings, values, env, previews=change.previews)
    _check_place(settings, change)
    if path := _place(settings, change):
        env = replace(env, files=_changed_files(env.files, path, change))
        return _store(settings, values, env, previews=change.previews)
    if change.remove_file:
        raise InvalidArgument("the stack's variables serve as that file: name those to remove")
    new = _changed_values(values, change)
    env = replace(
        env,
        reads_dotenv=reads_dotenv(values, env, previews=change.previews),
        confirmed=tuple(sorted(new.keys() & {*env.confirmed, *change.values, *change.confirm})),
        removed=tuple(sorted({*env.removed, *change.remove} - new.keys())),
    )
    return _store(settings, new, env, previews=change.previews)


def _changed_secret_files(env: EnvSettings, change: ChangeVariables) -> dict[str, bytes]:
    path = _checked_path(change.path)
    if not path:
        raise InvalidArgument("a secret's file needs its --path from the repository's root")
    is_whole = bool(change.content) != change.remove_file
    if path in env.files or change.values or change.remove or change.confirm or not is_whole:
        unset = command_line("unset", change.stack, "--path", path, previews=change.previews)
        raise InvalidArgument(
            f"{path[:100]} is stored either as variables or as a secret's file: to switch, run `{unset}`"
        )
    if change.content:
        return env.secret_files | {path: change.content}
    return {other: data for other, data in env.secret_files.items() if other != path}


def _place(settings: FollowSettings, change: ChangeVariables) -> str:
    """Return the path of the stored file that a change is for, or "" for the variables themselves."""
    _, env = stored(settings, previews=change.previews)
    path = _checked_path(change.path)
    return path if path in env.files or path != dotenv_path(settings.files) else ""


def command_line(verb: str, stack: str, *flags: str, previews: bool) -> str:
    """Return a `stack env` command, up to the stack's name."""
    if previews:
        flags = ("--previews", *flags)
    return shlex.join(["swarmpy", "stack", "env", verb, *flags, stack])


def _repeated_for(change: ChangeVariables, path: str, name: str) -> str:
    """Return the command that makes the change of one variable in another place."""
    flags = ("--path", path) if path else ()
    if name in change.remove:
        return f"{command_line('unset', change.stack, *flags, previews=change.previews)} {name}"
    return f"{command_line('set', change.stack, *flags, previews=change.previews)} {name}=VALUE"


def _check_place(settings: FollowSettings, change: ChangeVariables) -> None:
    """Raise NotFound if a variable to remove is stored, but not where the change looks for it."""
    known = settings.entries(previews=change.previews)
    place = _place(settings, change)
    misplaced = set(change.remove) - {name for path, name, _ in known if path == place}
    for path, name, _ in known:
        if name in misplaced:
            where = f"in the file {path}" if path else "without a path"
            raise NotFound(f"{name} is stored {where}: run `{_repeated_for(change, path, name)}`")


def shortfalls(state: ClusterState, settings: FollowSettings, change: ChangeVariables) -> Iterator[str]:
    """Yield warnings where a change of variables has less effect than the user probably intends."""
    if change.previews and not settings.previews:
        yield f"previews are off: run 'swarmpy stack follow --previews PATTERN {change.stack}' to use this"
    if _place(settings, change):
        return
    in_use = running(state, affected(state, change.stack, previews=change.previews))
    names = {*change.values, *change.remove}
    for path, name, value in settings.entries(previews=change.previews):
        if not path or name not in names or change.values.get(name) == value:
            continue
        services = sorted(service for service, used in in_use.get(name, {}).items() if used == value)
        effect = f"still runs in {', '.join(services)}" if services else "stays"
        yield (
            f"the old value of {name} {effect}, because the stored file {path} has it: "
            f"run `{_repeated_for(change, path, name)}`"
        )


def _checked_path(given: str) -> str:
    if not given:
        return ""
    path = posixpath.normpath(given)
    if path.partition("/")[0] in ("", ".", "..") or not path.isprintable():
        raise InvalidArgument(
            f"invalid --path {given[:100]!r}: give the file's path from the repository's root"
        )
    return path


def _changed_files(
    files: dict[str, dict[str, str]], path: str, change: ChangeVariables
) -> dict[str, dict[str, str]]:
    if not change.remove_file:
        return files | {path: _changed_values(files.get(path, {}), change)}
    if path not in files:
        raise NotFound(f"no file is stored as {path[:100]}: see 'swarmpy stack env ls'")
    return {other: values for other, values in files.items() if other != path}


def _changed_values(values: dict[str, str], change: ChangeVariables) -> dict[str, str]:
    if not all(map(_NAME.fullmatch, (*change.values, *change.remove, *change.confirm))):
        # The name is not repeated: it may be a value in the wrong place.
        raise InvalidArgument("invalid variable name: use letters, digits, '_', '.' and '-'")
    for name, value in change.values.items():
        if "\0" in value:
            raise InvalidArgument(f"the value of {name} has a NUL character: encode it, as with base64")
    if unknown := sorted({*change.remove, *change.confirm} - values.keys()):
        raise NotFound(f"no variable is stored as {', '.join(unknown)}: see 'swarmpy stack env ls'")
    return {name: value for name, value in (values | change.values).items() if name not in change.remove}


def replaced(state: ClusterState, stack: str, settings: FollowSettings, *, previews: bool) -> FollowSettings:
    """Return `settings` with their `EnvSettings` updated, after `stack follow` has replaced all variables.

    A new value counts as confirmed, unless a service runs with a value that was never stored, such as the
    committed one.
    """
    follow = state.follows.get(stack) or Follow(id=stack)
    before, _ = stored(follow.settings or FollowSettings(), previews=previews)
    values, env = stored(settings, previews=previews)
    follows = affected(state, stack, previews=previews)
    in_use = running(state, follows)
    has_run = any(
        owned(state, SERVICE, one.id) or any(build.release for build in status.builds_of(state, one.id))
        for one in follows
    )
    confirmed = values.keys() & env.confirmed
    for name, value in values.items():
        is_new = before.get(name) != value or not has_run
        if is_new and set(in_use.get(name, {}).values()) <= {value, before.get(name)}:
            confirmed.add(name)
    removed = tuple(name for name in env.removed if name not in values)
    env = replace(env, reads_dotenv=None, confirmed=tuple(sorted(confirmed)), removed=removed)
    return _store(settings, values, env, previews=previews)


def with_record(
    now: int, state: ClusterState, command: AnyCommand, admitted: Admitted, caller: Caller | None
) -> Admitted:
    """Record who has changed the variables of a stack that has run, and the values that it runs with."""
    if not isinstance(command, ChangeVariables | FollowStack) or not gate_is_open(state):
        return admitted
    old = state.follows.get(command.stack)
    if old is None or old.settings is None or history.latest(state, old.id) is None:
        return admitted
    changes, result = admitted
    new = state.with_changes(changes, at=now).follows[old.id]
    recorded = undo_log.changed(old, new, history.author_of(state, caller))
    return admitted if recorded == new else ([*changes, Put(recorded, "variables changed")], result)


def with_changes(state: ClusterState, follow: Follow, build: Build, release: Release) -> Release:
    """Return a build's release with the earlier values of the variables that it changes.

    If the release deploys the running commit again, its authors are the users who changed the variables. A
    variable that was added for a new commit is not recorded as a change: a rollback must not remove it,
    because the next commit needs it too.
    """
    changes = follow.undeployed if release.steps else ()
    if build.commit != status.running_commit(state, follow):
        changes = tuple(one for one in changes if one.running.value is not None or one.has_failed)
    elif changes and not build.for_images:
        authors = {name for one in changes for name in one.author.split(", ") if name}
        release = replace(release, author=", ".join(sorted(authors)), message="")
    return replace(release, earlier_values=tuple(one.running for one in changes))


def failure_problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each stack that still stores values with which a deployment has failed."""
    for follow in facts.state.follows.rows.values():
        names = ", ".join(one.running.label for one in follow.undeployed if one.has_failed)
        if not names or not follow.branch or (latest := history.latest(facts.state, follow.id)) is None:
            continue
        yield Problem(
            kind="failed-variables",
            subject=follow.id,
            name=f"stack {follow.id}",
            severity="warning",
            label="Failed values are still stored",
            detail=f"a deployment failed with the change of {names[: status.MAX_DETAIL // 2]}, and the "
            "next one will use it again",
            fix="store other values, or revert the change with "
            f"'swarmpy stack rollback --to {latest.number} {follow.id}'",
            link=f"stacks/{quote(follow.id, safe='')}",
            stack=follow.id,
            delay=10 * MINUTE,
        )


def conflict_problems(facts: Facts) -> Iterator[Problem]:
    """Yield a problem for each stack whose services do not run with its stored, unconfirmed values."""
    for follow in facts.state.follows.rows.values():
        values, env = stored(follow.settings or FollowSettings(), previews=False)
        unconfirmed = sorted(values.keys() - env.confirmed)
        if not unconfirmed or not follow.branch:
            continue
        in_use = running(facts.state, [follow])
        names = [name for name in unconfirmed if set(in_use.get(name, {}).values()) - {values[name]}]
        if names:
            yield Problem(
                kind="variables",
                subject=follow.id,
                name=f"stack {follow.id}",
                severity="warning",
                label="Stored variables not in use",
                detail=f"services run with other values of {', '.join(names)}"[: status.MAX_DETAIL],
                fix="change a database's password in the database first, then run "
                f"'swarmpy stack env set --use-stored {follow.id}'",
                link=f"stacks/{quote(follow.id, safe='')}",
                stack=follow.id,
                delay=10 * MINUTE,
            )
