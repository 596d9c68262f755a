"""When a volume fails over although its primary's node is up: the evidence, and the successor's fitness.

A wrong verdict costs a restart and no data, because the fence is the same as for a lost node.
"""

from collections.abc import Iterator
from dataclasses import replace

from swarmpy.features.replication.plan import holds, placement
from swarmpy.features.replication.plan.situation import Decision, Situation
from swarmpy.model.conditions import DISK_FAILURE, printable
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, Task
from swarmpy.model.specs import SECOND, endpoint_view
from swarmpy.plan.network.draining import request_timeout
from swarmpy.plan.nodes.status import is_shutting_down
from swarmpy.plan.orchestrator.drain_delay import ACK_TIMEOUT, drain_delay
from swarmpy.plan.volume_lifecycle.moves import misfit, node_info
from swarmpy.plan.volumes import replicas
from swarmpy.plan.volumes.mounts import task_volumes, tasks_using

KILL_TIMEOUT = 5.0
"""Seconds that an Engine gets to kill a container, beyond the longest drain and the grace period."""
START_TIMEOUT = 30 * SECOND
"""How long (ns) a task waits for an Engine that does not answer."""
UNMOUNT_TIMEOUT = 60 * SECOND
WRITE_ERROR_INTERVAL = 300 * SECOND
"""The least time (ns) between failovers for write errors alone. A corrupt file system has them anywhere."""


def fence_sick_primary(it: Situation) -> Decision | None:
    """Have a healthy secondary take over from a node that cannot hand the volume over.

    The volumes of one task go together. The evidence is the volume's error until the promotion.
    """
    node = it.node(it.primary)
    other = replicas.successor(it.state, it.volume)
    if node is None or other is None or it.volume.step == "fencing" or it.volume.forced:
        return None
    if it.primary.current and not it.may_retry:
        return None
    group = [it]
    for name in placement.companions(it.state, it.volume.name):
        if (companion := replicas.active(it.state, name)) is None:
            return None
        if companion.node_id != other.node_id:
            group.append(replace(it, volume=companion))
    found = next(filter(None, (_evidence(one, node) for one in group if one.volume.node_id == node.id)), "")
    if not found or not all(_can_serve(one, it.state.nodes[other.node_id]) for one in group):
        return None
    fencing = it.failed(it.at_step("fencing"), found)
    return Decision(fencing, f"the copy on node {other.node_name} is to take over: {found}")


def _evidence(it: Situation, node: Node) -> str:
    if it.volume.step == "fencing":
        return it.volume.error
    return _storage_fault(it, node) or _stuck_handover(it, node)


def _storage_fault(it: Situation, node: Node) -> str:
    """Return how the volume's storage has failed, or "".

    A failed disk is not enough while the volume works. Nor is a write that hangs: it may wait for the peer.
    """
    disk = node.description.condition(DISK_FAILURE)
    report = it.report(it.primary)
    if disk and not it.primary.current:
        return f"its copy failed, and {disk.detail}"
    if disk and report and report.write_hangs:
        return f"a test write on the volume hung, and {disk.detail}"
    is_due = not it.volume.failed_at or it.now >= it.volume.failed_at + WRITE_ERROR_INTERVAL
    if report and report.write_error and (disk or is_due):
        return f"a test write on the volume failed: {printable(report.write_error)}"
    return ""


def _stuck_handover(it: Situation, node: Node) -> str:
    """Return what the node has failed to do for a task that waits for the volume, or ""."""
    if node.status.state is not NodeState.READY:
        return ""
    users = [task for task in tasks_using(it.state, it.volume.name, node.id) if not task.is_fenced]
    found = _late_release(it, node, users) or _failed_start(it, node, users)
    return found if found and any(_waiting_tasks(it, users)) else ""


def _late_release(it: Situation, node: Node, users: list[Task]) -> str:
    for task in users:
        if _is_overdue(it, node, task):
            return f"a task of {task.service_name} did not stop within its grace period"
    is_unmounting = it.volume.phase == "replicated" and it.volume.step == "finishing"
    if is_unmounting and _has_lasted(it, node, it.volume.since, UNMOUNT_TIMEOUT):
        return f"it was not unmounted within {UNMOUNT_TIMEOUT // SECOND} s"
    return ""


def _failed_start(it: Situation, node: Node, users: list[Task]) -> str:
    """Return why the node starts no task on an unused volume, or "". An Engine gets time to restart."""
    states = {task.status.state for task in users}
    if not node.description.problem or is_shutting_down(node) or TaskState.RUNNING in states:
        return ""
    since = min((task.created_at for task in _waiting_tasks(it, users)), default=it.now)
    is_late = _has_lasted(it, node, since, START_TIMEOUT) and holds.is_free(it)
    if node.description.condition(DISK_FAILURE) or (is_late and TaskState.STARTING not in states):
        return f"its task could not start: {printable(node.description.problem)}"
    return ""


def _waiting_tasks(it: Situation, users: list[Task]) -> Iterator[Task]:
    """Yield the volume's tasks that should run, and do not yet."""
    for task in (*users, *it.state.unassigned_tasks()):
        is_due = task.desired <= TaskState.RUNNING and task.status.state < TaskState.RUNNING
        if (
            is_due
            and not task.only_pulls
            and it.volume.name in task_volumes(it.state, task, it.volume.node_id)
        ):
            yield task


def _is_overdue(it: Situation, node: Node, task: Task) -> bool:
    """Return whether the task should have stopped by now, even after the longest drain."""
    if task.desired <= TaskState.RUNNING or task.kept or task.only_pulls:
        return False
    service = it.state.services.get(task.service_id)
    seconds = ACK_TIMEOUT + drain_delay(service.view.labels if service else {})
    if endpoint_view(task.endpoint).routed:
        seconds += request_timeout(it.state, task)
    seconds += task.view.container.stop_time / SECOND + KILL_TIMEOUT
    return _has_lasted(it, node, task.updated_at, int(seconds * SECOND))


def _has_lasted(it: Situation, node: Node, since: int, duration: int) -> bool:
    """Count only the time for which the node has been connected, and so could have been asked."""
    return it.now >= max(since, node.status.since) + duration


def _can_serve(it: Situation, node: Node) -> bool:
    """Return whether the node has a current copy on a working disk, and the volume's tasks fit there."""
    other = replicas.successor(it.state, it.volume)
    if other is None or other.node_id != node.id:
        return False
    if it.volume.step == "fencing":
        return True
    report = it.report(other)
    if report is None or report.unusable or report.suspect_disk or node.description.problem:
        return False
    info = node_info(it.state, node, [])
    return not any(misfit(it.state, task, info) for task in placement.tasks_of(it.state, it.volume.name))
