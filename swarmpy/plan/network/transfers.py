"""Whether a replaced task may keep running for its uploads and downloads, which must delay nothing else."""

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.network.tables import serving_tasks
from swarmpy.plan.nodes.status import is_emptying, is_usable
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.drain_delay import DRAIN_LABEL
from swarmpy.plan.orchestrator.slots import is_dirty
from swarmpy.plan.releases import history
from swarmpy.plan.scheduler import capacity
from swarmpy.plan.scheduler.pending import pending_reason
from swarmpy.plan.volumes.mounts import mounts_volume, task_volumes
from swarmpy.state.cluster_state import ClusterState


def may_finish_transfers(state: ClusterState, task: Task) -> bool:
    """Return whether an update has replaced the task with one that serves, and nothing waits for its end."""
    service = state.services.get(task.service_id)
    node = state.nodes.get(task.node_id)
    if service is None or service.halted_by or not is_usable(node) or is_emptying(node):
        return False
    if DRAIN_LABEL in service.view.labels or _is_rolled_back(state, service):
        return False
    if not is_dirty(service, task, node) or not _has_serving_successor(state, service, task):
        return False
    volumes = (one for one in state.held_volumes() if one.node_id == task.node_id)
    if any(mounts_volume(state, task, volume) for volume in volumes):
        return False
    pending = (one for one in state.unassigned_tasks() if one.desired <= TaskState.RUNNING)
    kinds = {(one.service_id, one.spec_version, one.node_id): one for one in pending}
    return not any(_waits_for(state, other, task) for other in kinds.values())


def _is_rolled_back(state: ClusterState, service: Service) -> bool:
    if service.update is not None and service.update.state.startswith("rollback"):
        return True
    release = history.latest(state, history.stack_of(service))
    if release is None or not release.restores or service.update is None:
        return False
    return not release.ended_at or service.update.started_at <= release.ended_at


def _has_serving_successor(state: ClusterState, service: Service, task: Task) -> bool:
    """Return whether a newer task of the slot serves. A rebalance would wait for the old one to stop."""
    slot = [other for other in state.tasks_of(service.id) if other.slot_key == task.slot_key]
    serving = (state.tasks[key] for key in serving_tasks(state, slot))
    return any(new.created_at > task.created_at and not moves.is_rebalancing(service, new) for new in serving)


def _waits_for(state: ClusterState, pending: Task, task: Task) -> bool:
    """Return whether a task without a node may need the address, a volume, a port or the room of `task`."""
    if pending.status.err and pending_reason(pending) is None:  # the allocator has no address for it
        return True
    if pending.node_id not in ("", task.node_id):
        return False
    if task_volumes(state, pending, task.node_id).keys() & task_volumes(state, task, task.node_id).keys():
        return True
    nodes = [state.nodes[task.node_id]]
    fits_now = capacity.estimate(state, pending, 1, nodes, lambda _other: False)
    fits_later = capacity.estimate(state, pending, 1, nodes, lambda other: other.desired > TaskState.RUNNING)
    return fits_later.count > fits_now.count
