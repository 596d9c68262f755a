"""When a stack becomes a clone, and when it stops being one."""

from collections.abc import Iterator

from swarmpy.features.stacks.plan.copies.references import is_taken
from swarmpy.features.stacks.plan.releases import admission as releases
from swarmpy.features.stacks.plan.releases.execution import check_idle
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import AlreadyExists, FailedPrecondition, InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Clone, ComposeReading, Service
from swarmpy.model.specs import service_view
from swarmpy.plan.access.ownership import known_stacks
from swarmpy.plan.access.roles import calling_user, restricted
from swarmpy.plan.access.specs import check_stack
from swarmpy.plan.admission import choices
from swarmpy.plan.declaration import ROUTINE, AdmitStep, Admitted, Compound, Declaration, Permission
from swarmpy.plan.releases import history
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def check_new(state: ClusterState, source: str, target: str) -> None:
    """Raise ClusterError unless `target` can become a clone without sharing a name with anything."""
    check_idle(state, target)
    if source.lower() == target.lower():
        raise InvalidArgument("a stack cannot be its own clone: give the clone another name")
    for other in sorted(known_stacks(state) - {target}):
        if f"{target}_".lower().startswith(f"{other}_".lower()):
            raise InvalidArgument(
                f"stack {target} would share its names with stack {other}: use a name such as "
                f"{other}-{target[len(other) + 1 :] or 'copy'}"
            )
    if (clone := state.clones.get(target)) and history.service_names(state, target):
        advice = "add --overwrite to copy the data again" if clone.source == source else "choose another name"
        raise AlreadyExists(f"stack {target} is a clone of {clone.source} already: {advice}")
    if is_taken(state, target) or history.service_names(state, target):
        raise AlreadyExists(
            f"stack {target} exists, or something is named {target}_NAME, such as a volume of a removed "
            "stack: choose another name, or remove that with 'swarmpy stack rm' and 'swarmpy volume rm'"
        )


def existing(state: ClusterState, source: str, target: str) -> Clone:
    """Return the clone `target`. Raises FailedPrecondition unless it is a deployed clone of `source`."""
    clone = state.clones.get(target)
    if clone is None or clone.source != source:
        raise FailedPrecondition(
            f"stack {target} is not a clone of {source}, so nothing was changed: check the order of the "
            "names, or leave out --overwrite to make a new clone"
        )
    check_idle(state, target)
    if not history.service_names(state, target):
        raise FailedPrecondition(f"the clone {target} has no services: deploy it first")
    return clone


def _start(
    now: int, state: ClusterState, command: c.StartClone, caller: Caller | None, admit: AdmitStep
) -> Admitted:
    clone, release = command.clone, command.release
    if (user := restricted(calling_user(state, caller))) is not None:
        check_stack(user, clone.source, f"stack {clone.source}")
    changes: list[Change] = [Put(clone, f"clone of {clone.source}")]
    if release.data is not None and release.data.creates:
        check_new(state, clone.source, clone.id)
        changes += history.drop(state, clone.id, history.releases_of(state, clone.id), set())
        changes += choices.copied(state, clone.source, clone.id)
        if reading := state.compose_readings.get(clone.source):
            changes.append(Put(ComposeReading(id=clone.id, is_complete=reading.is_complete), "new clone"))
        elif clone.id in state.compose_readings:
            changes.append(Delete("compose-reading", clone.id, "new clone"))
    else:
        existing(state, clone.source, clone.id)
    start = c.StartRelease(release=release, follows=command.follows)
    started, result = releases.start(now, state.with_changes(changes, at=now), start, caller, admit)
    return [*changes, *started], result


def refuse_while_copying(
    _now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted, _caller: Caller | None
) -> Admitted:
    """Refuse to create a service in a clone that still awaits its data.

    If copying the data fails, the stack stops being a clone.
    """
    if isinstance(command, c.CreateService) and state.clones.rows:
        stack = service_view(command.spec).labels.get(NAMESPACE_LABEL, "")
        if stack in state.clones:
            check_idle(state, stack)
    return admitted


def forget_removed(
    now: int, state: ClusterState, _command: c.AnyCommand, admitted: Admitted, _caller: Caller | None
) -> Admitted:
    """Delete a clone's record once nothing is left of its stack.

    The record must stay until then, because any new service of the stack could mount the cloned data.
    """
    changes, result = admitted
    if not state.clones.rows or not any(isinstance(one, Delete) for one in changes):
        return admitted
    after = state.with_changes(changes, at=now)
    gone = (
        clone
        for clone in after.clones
        if not history.releases_of(after, clone.id) and not is_taken(after, clone.id)
    )
    return [*changes, *(Delete("clone", clone.id, "stack removed") for clone in gone)], result


def notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Tell `explain` why a clone's tasks may fail where the source's do not."""
    clone = state.clones.get(history.stack_of(service))
    if clone is not None and clone.is_isolated:
        yield (
            f"its stack is a clone of {clone.source}, so its tasks reach only each other: no internet, no "
            f"other stack and no node; `swarmpy stack clone --no-isolation {clone.source} {clone.id}` lifts "
            "that, and lets it use production's credentials"
        )


COMMANDS = (Declaration(c.StartClone, Compound(_start), Permission.OWN_STACK, audit=ROUTINE),)
