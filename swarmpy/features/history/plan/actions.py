"""Records who has replaced or removed data, or removed a stack. The changes alone would not tell."""

from collections.abc import Iterator
from datetime import UTC, datetime

from swarmpy.features.history.plan import subjects
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.ids import derive_id
from swarmpy.model.objects import Action
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.records import Event, Subject
from swarmpy.plan.declaration import Admitted
from swarmpy.plan.releases import history
from swarmpy.plan.volumes.mounts import node_name, record_of
from swarmpy.state.changes import Delete, Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

DATA = "data-changed"
MAX_KEPT = 50
"""The cluster state keeps an action only until the managers have had time to see it."""


def record(
    _now: int, state: ClusterState, command: c.AnyCommand, admitted: Admitted, caller: Caller | None
) -> Admitted:
    """Add an `Action` for each thing that a user's command does."""
    found = list(_described(state, command)) if caller or isinstance(command, c.ReportRestore) else []
    if not found:
        return admitted
    author = history.author_of(state, caller) if caller else ""
    added = [
        Put(Action(id=derive_id(state.version, text), text=text, author=author, stack=stack, node_id=node_id))
        for text, stack, node_id in found
    ]
    expired = sorted(state.actions, key=lambda item: item.version)[:-MAX_KEPT]
    return [*added, *(Delete("action", item.id) for item in expired), *admitted[0]], admitted[1]


def _described(state: ClusterState, command: c.AnyCommand) -> Iterator[tuple[str, str, str]]:
    match command:
        case c.RemoveService(service=key):
            stack = history.stack_of(state.services[key])
            if stack and len(history.service_names(state, stack)) == 1:
                yield "stack was removed", stack, ""
        case c.ForgetVolume(name=name, node_id=node_id) | c.RemoveReplicas(name=name, node_id=node_id):
            yield _of_volume(state, name, node_id, "was removed")
        case c.RecordVolume(name=name, node_id=node_id):
            volume = state.volume_on(name, node_id)
            yield _of_volume(state, name, node_id, "was imported" if volume and volume.hold else "was chosen")
        case c.RestoreVolumes(node_id=node_id, restores=restores):
            for name, restore in restores.items():
                taken = datetime.fromtimestamp(restore.taken_at // SECOND, UTC)
                yield _of_volume(state, name, node_id, f"had a restore requested, as of {taken:%FT%TZ}")
        case c.ReportRestore(volume=key, restore=restore) if restore.requested and restore.phase == "failed":
            deed = "was not restored: the request was refused, or has failed"
            yield _of_volume(state, state.volumes[key].name, state.volumes[key].node_id, deed)


def _of_volume(state: ClusterState, name: str, node_id: str, deed: str) -> tuple[str, str, str]:
    node_id = node_id or next((item.node_id for item in state.volumes_named(name)), "")
    volume = record_of(state, name, node_id)
    users = volume.users if volume else ()
    services = (state.service_named(user.service) for user in users)
    stacks = [history.stack_of(service) for service in services if service]
    stacks += sorted({item.stack for item in state.releases if name.startswith(f"{item.stack}_")})
    return f"volume {name} on {node_name(state, node_id)} {deed}", next(iter(stacks), ""), node_id


def action_events(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield the new actions. One that concerns no stack is an event of its node."""
    for action in filter(None, map(new.actions.get, sorted(changed_ids(old.actions, new.actions)))):
        node = Subject("node", action.node_id, node_name(new, action.node_id))
        yield Event(
            kind=DATA,
            subject=subjects.of_stack(action.stack) if action.stack else node,
            variant=action.id,
            at=action.created_at,
            end=action.created_at,
            text=action.text,
            details=(f"by {action.author}",) if action.author else (),
        )
