"""Admission of `swarmpy set`, and what becomes of choices when services and stacks come and go."""

import re
from collections.abc import Iterator

from swarmpy.model import choices as kinds
from swarmpy.model.commands import Result, SetChoices
from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.kinds import SERVICE
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Choices, Service
from swarmpy.plan.declaration import Admitted, Declaration, Permission
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.choices import Choice, applying, stack_of_name, unpacked
from swarmpy.plan.lookup.stacks import owned
from swarmpy.plan.volumes import scratch
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_VALUES = 100
"""The most choices that one service or stack can have."""
MAX_UNUSED_NAMES = 100
"""How many names without a service or stack can have choices.

Names are counted by their part before the first underscore.
"""
_NAME = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,127}")


def requested(command: SetChoices) -> list[Choice]:
    """Parse a command. Raises InvalidArgument."""
    if not _NAME.fullmatch(command.name):
        raise InvalidArgument(f"invalid name {command.name[:128]!r}: give the name of a service or stack")
    if not 0 < len(command.choices) <= MAX_VALUES:
        raise InvalidArgument(f"give 1 to {MAX_VALUES} choices, each as KIND[=VALUE]")
    try:
        parsed = [kinds.parse(text, needs_value=not command.remove) for text in command.choices]
    except ValueError as error:
        raise InvalidArgument(str(error)) from None
    return [Choice(kind, command.name, value) for kind, value in parsed]


def _set(_now: int, state: ClusterState, command: SetChoices) -> Admitted:
    given = requested(command)
    changes: list[Change] = []
    warnings: list[str] = []
    for scope in sorted({one.kind.scope for one in given}):
        key = f"{scope}/{command.name}"
        named = [one for one in given if one.kind.scope == scope]
        before = set(unpacked(state.choices.get(key)))
        after = _without(before, named) if command.remove else before.union(named)
        if not command.remove and not _exists(state, scope, command.name):
            _check_unused_name(state, scope, command.name)
            warnings.append(
                f"there is no {scope} {command.name}, so this has no effect until there is: if the name is "
                f"wrong, run '{named[0].removal}'"
            )
        elif scope == "service" and not command.remove:
            paths = [one.value for one in named if one.kind is kinds.SCRATCH]
            warnings += scratch.obstacles(state, command.name, paths)
            warnings += scratch.losses(state, command.name, paths)
        if len(after) > max(MAX_VALUES, len(before)):
            raise InvalidArgument(
                f"{command.name} would have over {MAX_VALUES} choices: end some that 'swarmpy set' lists"
            )
        if after != before:
            changes.append(_stored(key, after))
    return changes, Result(id=command.name, warnings=tuple(warnings))


def _without(stored: set[Choice], removed: list[Choice]) -> set[Choice]:
    """Return the `stored` choices without the `removed` ones. Raises NotFound.

    A removed choice without a value removes all choices of its kind.
    """
    left = set(stored)
    for one in removed:
        matching = {other for other in stored if other.kind is one.kind and one.value in ("", other.value)}
        if not matching:
            raise NotFound(
                f"{one.name} has no such choice of {one.kind.name}: 'swarmpy set' lists those that exist"
            )
        left -= matching
    return left


def _exists(state: ClusterState, scope: str, name: str) -> bool:
    if scope == "stack":
        return name in state.follows or bool(owned(state, SERVICE, name))
    found = state.service_named(name)
    return found is not None and found.name == name


def _check_unused_name(state: ClusterState, scope: str, name: str) -> None:
    """Check a name that gets choices although no service or stack of this scope has it.

    Refuse a stack's name for a service's choice, and the reverse. Also limit the number of unused names. The
    limit applies per prefix, so that one stack cannot use up another's share.
    """
    other = "stack" if scope == "service" else "service"
    if _exists(state, other, name):
        example = f"{name}_SERVICE" if scope == "service" else "that of its stack"
        raise InvalidArgument(f"{name} is a {other}, and this is a choice for a {scope}: use {example}")
    similar = (one for one in state.choices if one.name.partition("_")[0] == name.partition("_")[0])
    if (
        sum(one.name != name and not _exists(state, one.scope, one.name) for one in similar)
        >= MAX_UNUSED_NAMES
    ):
        raise InvalidArgument(
            f"{MAX_UNUSED_NAMES} unused names like {name} have choices: end some that 'swarmpy set' lists"
        )


def _stored(key: str, chosen: set[Choice]) -> Change:
    return Put(packed(key, chosen), "choices changed") if chosen else Delete("choice", key, "choices ended")


def packed(key: str, chosen: set[Choice]) -> Choices:
    """Return the stored object with the ID `key` and these choices."""
    values: dict[str, tuple[str, ...]] = {}
    for kind, value in sorted((one.kind.name, one.value) for one in chosen):
        values[kind] = (*values.get(kind, ()), value)
    return Choices(id=key, values=values)


def notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Say which choices apply to a service.

    A new service may inherit them from an earlier service of the same name.
    """
    for one in applying(state, "service", service.name):
        yield f"a setting applies ({one.summary}): '{one.removal}' ends it"


def added(state: ClusterState, chosen: list[Choice]) -> list[Change]:
    """Return the change that stores these choices of one service or stack, unless it has them."""
    key = f"{chosen[0].kind.scope}/{chosen[0].name}"
    stored = set(unpacked(state.choices.get(key)))
    return [] if stored.issuperset(chosen) else [_stored(key, stored.union(chosen))]


def of_stack(state: ClusterState, stack: str) -> list[Choices]:
    """Return the stored choices of a stack and of its services, including services that do not exist now."""

    def is_own(item: Choices) -> bool:
        if item.scope == "stack":
            return item.name == stack
        found = stack_of_name(state, item.name)
        is_free = item.name.startswith(f"{stack}_") and not state.service_named(item.name)
        return found == stack or (is_free and len(found) < len(stack))

    return list(filter(is_own, state.choices))


def after_update(state: ClusterState, new: Service) -> Admitted:
    """End the `scratch` choice for each path where an update changes what the choice was made for."""
    key = f"service/{new.name}"
    stored = set(unpacked(state.choices.get(key)))
    paths = scratch.replaced_paths(state, new.name, new.view.task_template.container)
    ended = [Choice(kinds.SCRATCH, new.name, path) for path in paths]
    if not (stored.intersection(ended) and gate_is_open(state)):
        return [], Result()
    warnings = (
        f"with this change, {one.value} counts as data again: if it is still scratch, run "
        f"'{one.kind.command(one.name, one.value)}'"
        for one in ended
    )
    return [_stored(key, stored.difference(ended))], Result(warnings=tuple(warnings))


def after_service_removal(state: ClusterState, service: Service) -> list[Delete]:
    """Delete a removed service's choices, unless the service is named STACK_NAME after its stack.

    The stack's next release may bring such a service back.
    """
    stack = service.view.labels.get(NAMESPACE_LABEL)
    key = f"service/{service.name}"
    if (stack and service.name.startswith(f"{stack}_")) or key not in state.choices:
        return []
    return [Delete("choice", key, "service removed")] if gate_is_open(state) else []


def after_stack_removal(state: ClusterState, stack: str) -> list[Delete]:
    """Delete a removed stack's choices.

    Until the feature gate opens, choices are derived by migrations and the Raft log has none, so nothing is
    deleted.
    """
    if not gate_is_open(state):
        return []
    return [Delete("choice", item.id, "stack removed") for item in of_stack(state, stack)]


def copied(state: ClusterState, source: str, clone: str) -> Iterator[Put]:
    """Add the choices of a stack to those of its new clone."""
    names = [one.name for one in owned(state, SERVICE, source) if one.name.startswith(f"{source}_")]
    for scope, name in (("stack", source), *(("service", name) for name in names)):
        key = f"{scope}/{clone}{name.removeprefix(source)}"
        inherited = {one for one in applying(state, scope, name) if one.kind.is_inherited}
        if inherited and gate_is_open(state):
            yield Put(packed(key, inherited.union(unpacked(state.choices.get(key)))), "new clone")


COMMANDS = (Declaration(SetChoices, _set, Permission.OWN_CHOICES, gated="stored choices"),)
