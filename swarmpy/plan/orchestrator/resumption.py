"""Resumption of tasks that nothing has replaced by the time their node returns.

The tasks of a down node are shut down in the cluster state, so their replacements are scheduled and their
services count as unavailable. A running task is also labelled as resumable, and its node is not told to stop
it. The task loses the label for good once anything else takes its place or its data. If it still has the
label when the node returns, its pending replacement is deleted and it is desired to run again. An update or a
drain that came in the meantime then replaces it like any other task.

A replacement takes the task's place as soon as the replacement has a node. If the service has no other task
that serves, that may be only once the replacement runs (see `_serves_until_replaced`).
"""

from collections.abc import Callable, Iterable, Iterator

from msgspec.structs import replace

from swarmpy.model.lifecycle import Availability, TaskState
from swarmpy.model.objects import RESUMABLE_LABEL, Node, Task
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.nodes.status import (
    availability,
    is_reachable,
    is_shutting_down,
    is_unresponsive,
    lacks_only_daemon,
)
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.slots import Slot, retire
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes import data, replicas, restores
from swarmpy.plan.volumes.homes import find_home
from swarmpy.plan.volumes.mounts import is_local, task_volumes, user_of
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

Candidates = Iterable[tuple[Task, Slot]]
"""A service's resumable tasks, each with its slot."""


def retire_resumably(now: int, state: ClusterState, slot: Slot, task: Task) -> Task:
    """Like `retire`, but label the task as resumable if it served the slot when its node became
    unresponsive.
    """
    retired = retire(task, now)
    node = state.nodes.get(task.node_id)
    running = [one for one in slot.live if one.desired is one.status.state is TaskState.RUNNING]
    if node is None or not is_unresponsive(node) or running[-1:] != [task]:
        return retired
    if len(slot.live) > 1 and task.view.restart_policy.condition == "none":
        return retired  # its update would not be attempted again
    return replace(retired, labels={**task.labels, RESUMABLE_LABEL: node.description.boot_id})


def is_unsupervised(state: ClusterState, task: Task) -> bool:
    """Return whether the task was left running on a machine that answers, although its daemon does not."""
    return task.is_resumable and lacks_only_daemon(state.nodes.get(task.node_id))


def may_stay(state: ClusterState, task: Task) -> bool:
    """Return whether the task may stay on its unresponsive node while repairs are paused.

    That holds if replacing it would be only a repair: the task still runs, no command sends it away, and no
    failover needs a successor.
    """
    if not is_unsupervised(state, task) or task.job or not task.slot:
        return False
    if is_evicted(task) or replicas.mounted_by(state, task):
        return False
    return task.view.restart_policy.condition != "none" and _is_welcome(task, state.nodes[task.node_id])


def review(state: ClusterState, candidates: Candidates) -> Plan:
    """Give up the tasks that can no longer be resumed, and resume those whose node has returned."""
    changes: list[Change] = []
    for task, slot in candidates:
        if (
            reason := _node_obstacle(state, task)
            or _slot_obstacle(state, slot, task)
            or _volume_obstacle(state, task)
        ):
            changes.append(_give_up(task, reason))
        elif is_reachable(state.nodes[task.node_id]):
            cause = f"task {task.name} resumed: its node returned before it was replaced"
            # The removal comes first, so that no prefix of the plan leaves the slot with two live tasks.
            changes += [_withdraw(state, replacement, cause) for replacement in slot.live]
            resumed = replace(_without_label(task), desired=TaskState.RUNNING, withheld_repair="")
            changes.append(Put(resumed, cause))
        elif task.withheld_repair and not may_stay(state, task):
            changes.append(Put(replace(task, withheld_repair=""), f"task {task.name} must be replaced"))
    return Plan(tuple(changes))


def _withdraw(state: ClusterState, replacement: Task, cause: str) -> Change:
    if replacement.status.state < TaskState.ASSIGNED:
        return Delete("task", replacement.id, cause)
    return Put(retire(replacement, state.at, TaskState.REMOVE), cause)


def _serves_until_replaced(state: ClusterState, task: Task) -> bool:
    """Return whether the task stays while its replacement starts.

    It does if it probably still serves, no other task of its service does, and the two would neither write to
    the same files nor have the same address.
    """
    node = state.nodes.get(task.node_id)
    if task.job or not task.slot or not (lacks_only_daemon(node) or is_reachable(node)):
        return False
    if task.view.has_fixed_address or any(item.is_reused for item in data.classify(state, task)):
        return False
    others = (state.task_map_of(task.service_id) or {}).values()
    return not any(other.is_healthy and not other.is_canary for other in others)


def give_up_replaced(
    state: ClusterState, slot_of: Callable[[Task], Slot | None], scheduled: Iterable[Change]
) -> Iterator[Change]:
    """Give up resuming each task whose replacement gets a node in the `scheduled` changes."""
    for change in scheduled:
        task = change.item if isinstance(change, Put) else None
        if isinstance(task, Task) and task.status.state is TaskState.ASSIGNED and (slot := slot_of(task)):
            for old in slot.tasks:
                if old.is_resumable and not _serves_until_replaced(state, old):
                    yield _give_up(old, "it has been replaced")


def _give_up(task: Task, reason: str) -> Put:
    return Put(_without_label(task), f"task {task.name} will not be resumed: {reason}")


def _without_label(task: Task) -> Task:
    return replace(task, labels={key: value for key, value in task.labels.items() if key != RESUMABLE_LABEL})


def _node_obstacle(state: ClusterState, task: Task) -> str:
    """Return why the task cannot go on running on its node, or ""."""
    node = state.nodes.get(task.node_id)
    if node is None or is_shutting_down(node) or not (is_reachable(node) or is_unresponsive(node)):
        return "its node has left or shut down"
    # Any other task is resumed, and then waits for its turn to move.
    if (task.job or not task.slot) and not _is_welcome(task, node):
        return "its node is drained, or no longer meets the constraints"
    if task.labels[RESUMABLE_LABEL] not in ("", node.description.boot_id):  # "" is an unknown boot
        return "its node has rebooted"
    if node.description.unconfirmed:
        return "it may have been replaced after the backup that the cluster was restored from"
    return ""


def _is_welcome(task: Task, node: Node) -> bool:
    is_drained = availability(node) is Availability.DRAIN
    return not is_drained and node_matches(task.view.placement.constraints, node)


def _slot_obstacle(state: ClusterState, slot: Slot, task: Task) -> str:
    """Return why the service no longer needs the task, or ""."""
    placed = {other.status.state for other in slot.live if other.status.state >= TaskState.ASSIGNED}
    if TaskState.RUNNING in placed or (placed and not _serves_until_replaced(state, task)):
        return "it has been replaced"
    if task.job and not slot.live:
        return "its job has given it up"
    return ""


def _volume_obstacle(state: ClusterState, task: Task) -> str:
    """Return why the task's volumes may no longer be the current ones, or be free for it, or ""."""
    if not task.view.container.mounts:
        return ""
    for replicated in replicas.mounted_by(state, task):
        if replicated.node_id != task.node_id or replicated.step:
            return f"volume {replicated.name} is failing over"
    if restoring := restores.awaited_volume(state, replace(task, node_id="") if task.slot else task):
        return f"volume {restoring.name} is being restored"
    for name in task_volumes(state, task, task.node_id):
        volume = state.volume_on(name, task.node_id)
        if volume is not None and volume.hold is not None:
            return f"volume {name} is held"
        is_given_up = volume is None or (is_local(volume) and user_of(task) not in volume.users)
        if task.volumes_recorded and is_given_up:
            return f"its copy of volume {name} is no longer the current one"
    home = find_home(state, task) if task.slot else None
    if home is not None and (home.node_id != task.node_id or home.elsewhere):
        return "its data is on another node"
    return ""
