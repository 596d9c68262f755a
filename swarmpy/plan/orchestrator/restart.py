"""The restart supervisor: a task that ended, or whose node is lost or drained, is replaced in its slot.

What belongs here: ending the old task and making the new one. What does not: whether the policy allows it
(restart_policy.py), when the new one may start (promotion.py), updates (update.py).
"""

from __future__ import annotations

from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Node, Service, Task
from swarmpy.plan.nodes import is_active, is_usable
from swarmpy.plan.orchestrator.enforcer import ERR_EVICTED, is_evicted
from swarmpy.plan.orchestrator.modes.global_ import is_eligible
from swarmpy.plan.orchestrator.restart_policy import last_task, may_restart
from swarmpy.plan.orchestrator.slots import Slot, is_stopped, new_task, retire
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import ClusterState


def restart_slot(now: int, state: ClusterState, service: Service, slot: Slot) -> Plan:
    """One slot: broken tasks are shut down, and replaced where nothing else lives."""
    live = slot.live
    broken = [(task, reason) for task in live if (reason := replacement_reason(state, task))]
    delays = [task.not_before for task, _ in broken if _failed_during_delay(now, task)]
    if delays:
        return Plan(wake_at=max(delays))
    if not broken:
        return EMPTY_PLAN
    all_broken = len(broken) == len(live)
    frozen = all_broken and isinstance(slot.slot_key, str) and _is_frozen(state, service, slot.slot_key)
    # On a frozen place the newest stays as it ended. Only that one: an update waits where there are two.
    to_retire = broken[:-1] if frozen else broken
    changes: list[Change] = [
        Put(retire(task, now), f"task {task.name} is over: {cause}") for task, cause in to_retire
    ]
    # The slot's last task decides, as it does on whether the slot counts as filled (policy.occupants).
    if all_broken and not frozen and may_restart(slot, last_task(slot)):
        changes.append(_create_replacement(now, state, service, slot, *broken[-1]))
    return Plan(tuple(changes))


def _failed_during_delay(now: int, task: Task) -> bool:
    """A replacement that was rejected while it waited for its time (its image cannot be pulled, say) is
    itself replaced only when that time has come: the policy's delay bounds the loop."""
    return task.desired == TaskState.READY and task.not_before > now and task.status.state in TERMINAL


def replacement_reason(state: ClusterState, task: Task) -> str:
    """Why the task cannot go on where it is ("" if it can): it has ended, or its node is lost, drained or no
    longer fit for it."""
    if task.status.state in TERMINAL:
        detail = f" ({task.status.err})" if task.status.err else ""
        return f"it is {task.status.state.api_name}{detail}"
    if is_evicted(task):
        return ERR_EVICTED
    node = state.nodes.get(task.node_id)
    if not task.node_id or is_usable(node):
        return ""
    if node is None:
        return "its node was removed"
    return f"node {node.hostname} is {'down' if node.status.state == NodeState.DOWN else 'drained'}"


def _is_frozen(state: ClusterState, service: Service, node_id: str) -> bool:
    """A paused node keeps what it has and gets nothing new, not even a replacement."""
    node = state.nodes.get(node_id)
    return not (is_eligible(service, node) and is_active(node))


def _create_replacement(
    now: int, state: ClusterState, service: Service, slot: Slot, old: Task, reason: str
) -> Put:
    delay = restart_delay(state.nodes.get(old.node_id), old)
    must_wait = delay or not all(is_stopped(state, task) for task in (*slot.tasks, *slot.removing))
    task = new_task(
        now, state, service, slot, origin="restart", desired=TaskState.READY if must_wait else TaskState.RUNNING,
        replaces=old.id, not_before=now + delay if delay else 0,
    )  # fmt: skip
    return Put(task, f"replaces task {old.name}: {reason}")


def restart_delay(node: Node | None, old: Task) -> int:
    """How long, in ns, the replacement of the task waits before it may start.

    As in Swarm the policy's delay does not apply on a drained node. It does not apply either when the node
    is down or removed, where Swarm does apply it: the delay is there to slow a crash loop, and this task
    did not crash; waiting would only lengthen the outage.
    """
    return old.view.restart_policy.delay if node is not None and is_usable(node) else 0
