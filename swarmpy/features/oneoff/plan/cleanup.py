"""When a one-off task or a temporary service is removed without its client, and when volumes are released."""

from collections.abc import Iterator

from swarmpy.features.oneoff.plan.volumes import holds
from swarmpy.model.commands import AdvanceOneOff, ReleaseVolume, RemoveService
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.orchestrator.slots import is_stopped
from swarmpy.state.cluster_state import ClusterState

LEASE = 60 * SECOND
"""How long a task outlasts its client's last renewal."""
HELD_LEASE = 3600 * SECOND
"""How long a temporary service may wait for its dependencies.

This is long because the service has no task yet, so the client has no lease to renew.
"""


def has_work(state: ClusterState) -> bool:
    """Return whether anything is left of a one-off command."""
    return bool(state.one_off_tasks() or holds(state) or _temporary(state))


def _temporary(state: ClusterState) -> list[Service]:
    return list(state.indexes["service", "temporary"].get("", {}).values())


def is_spent(state: ClusterState, service: Service, ending: str = "") -> bool:
    """Return whether the service is temporary, and all its one-off tasks are being removed.

    The task with the ID `ending` is not counted.
    """
    own = (task for task in state.one_off_tasks() if task.source_id == service.id and task.id != ending)
    return service.view.is_temporary and all(task.desired == TaskState.REMOVE for task in own)


def due(
    now: int, state: ClusterState, elected_at: int
) -> Iterator[AdvanceOneOff | ReleaseVolume | RemoveService]:
    """Yield the commands that remove expired tasks and temporary services, and release their volumes.

    Clients cannot renew leases while there is no leader, so every lease restarts at `elected_at`.
    """
    for task in state.one_off_tasks():
        if task.one_off is None or task.desired == TaskState.REMOVE:
            continue
        if now >= max(task.one_off.until, elected_at + LEASE) or interruption(state, task):
            yield AdvanceOneOff(id=task.id, service=task.source_id, step="remove")
    for service in _temporary(state):
        lease = HELD_LEASE if service.held else LEASE
        if now >= max(service.updated_at, elected_at) + lease and is_spent(state, service):
            yield RemoveService(service=service.id)
    for holder, volume in holds(state):
        if not _needs_hold(state, state.tasks.get(holder)):
            yield ReleaseVolume(names=(volume.name,), node_id=volume.node_id, holder=holder)


def interruption(state: ClusterState, task: Task) -> str:
    """Return why the command cannot go on, or ""."""
    if task.source_id not in state.services:
        return "its service was removed"
    if task.node_id and task.status.state not in TERMINAL and not is_usable(state.nodes.get(task.node_id)):
        return "its node is down or drained"
    if task.desired == TaskState.SHUTDOWN:
        return "another operation has taken its volume"
    return "it lost its client or its node" if task.desired == TaskState.REMOVE else ""


def _needs_hold(state: ClusterState, task: Task | None) -> bool:
    """Return whether a one-off task still needs its hold on a volume.

    A hold on a lost node would block the volume's recovery. If that node returns, its agent starts no writer
    before the removed task has stopped.
    """
    if task is None or task.status.state in TERMINAL:
        return False
    return task.desired <= TaskState.RUNNING or not is_stopped(state, task)
