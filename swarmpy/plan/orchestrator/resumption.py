"""Resumption of tasks that nothing has replaced by the time their node returns.

The tasks of a down node are shut down in the cluster state, so their replacements are scheduled and their
services count as unavailable. A running one is also labelled as resumable, and its node is not told to stop
it. It loses the label for good once anything else takes its place or its data. If it still has the label when
the node returns, its pending replacement is deleted and it is desired to run again.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from swarmpy.model.lifecycle import Availability, TaskState
from swarmpy.model.objects import RESUMABLE_LABEL, Service, Task
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.nodes.status import availability, is_reachable, is_shutting_down, is_unresponsive
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.moves import has_outlived_update
from swarmpy.plan.orchestrator.slots import Slot, is_dirty, retire
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes import replicas, restores
from swarmpy.plan.volumes.homes import find_home
from swarmpy.plan.volumes.mounts import is_local, task_volumes, user_of, volume_mounts
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

Candidates = Iterable[tuple[Task, Slot]]
"""A service's resumable tasks, each with its slot."""


def retire_resumably(now: int, state: ClusterState, slot: Slot, task: Task) -> Task:
    """Like `retire`, but label the slot's only live task if it was running when its node fell silent."""
    retired = retire(task, now)
    node = state.nodes.get(task.node_id)
    was_running = task.desired is task.status.state is TaskState.RUNNING and not is_evicted(task)
    if node is None or not (is_unresponsive(node) and was_running and len(slot.live) == 1):
        return retired
    return replace(retired, labels={**task.labels, RESUMABLE_LABEL: node.description.boot_id})


def review(state: ClusterState, service: Service, candidates: Candidates) -> Plan:
    """Give up the tasks that can no longer be resumed, and resume those whose node has returned."""
    changes: list[Change] = []
    for task, slot in candidates:
        obstacle = _node_obstacle(state, task) or _slot_obstacle(state, service, slot, task)
        if reason := obstacle or _volume_obstacle(state, task):
            changes.append(_give_up(task, reason))
        elif is_reachable(state.nodes[task.node_id]):
            cause = f"task {task.name} resumed: its node returned before it was replaced"
            # The deletion comes first, so that no prefix of the plan leaves the slot with two live tasks.
            changes += [Delete("task", pending.id, cause) for pending in slot.live]
            changes.append(Put(replace(_without_label(task), desired=TaskState.RUNNING), cause))
    return Plan(tuple(changes))


def give_up_replaced(state: ClusterState, scheduled: Iterable[Change]) -> Iterator[Change]:
    """Give up the tasks whose replacements get a node by the scheduler's changes."""
    for change in scheduled:
        task = change.item if isinstance(change, Put) else None
        if isinstance(task, Task) and task.replaces and task.status.state is TaskState.ASSIGNED:
            old = state.tasks.get(task.replaces)
            if old is not None and old.is_resumable:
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
    if availability(node) is Availability.DRAIN:
        return "its node is drained"
    if node.description.boot_id != task.labels[RESUMABLE_LABEL]:
        return "its node has rebooted"
    if node.description.unconfirmed:
        return "it may have been replaced after the backup that the cluster was restored from"
    if not node_matches(task.view.placement.constraints, node):
        return "its node no longer meets the constraints"
    return ""


def _slot_obstacle(state: ClusterState, service: Service, slot: Slot, task: Task) -> str:
    """Return why the service no longer wants the task, or ""."""
    if any(other.replaces != task.id or other.status.state >= TaskState.ASSIGNED for other in slot.live):
        return "it has been replaced"
    if task.job and not slot.live:
        return "its job has given it up"
    if is_dirty(service, task, state.nodes[task.node_id]) and not has_outlived_update(service, task):
        return "its service was updated"
    return ""


def _volume_obstacle(state: ClusterState, task: Task) -> str:
    """Return why the task's volumes may no longer be the current ones, or be free for it, or ""."""
    if not volume_mounts(task.template):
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
