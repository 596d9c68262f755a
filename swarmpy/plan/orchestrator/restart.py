"""The restart supervisor: a task that ended, or whose node is lost or drained, is replaced in its slot.

What belongs here: ending the old task and making the new one. What does not: whether the policy allows it
(restart_policy.py), when the new one may start (promotion.py), updates (update.py).
"""

from __future__ import annotations

from swarmpy.model.lifecycle import TERMINAL, NodeState, TaskState
from swarmpy.model.objects import Node, Service, Task
from swarmpy.plan.nodes import is_active, usable
from swarmpy.plan.orchestrator.enforcer import ERR_ENFORCED, is_enforced
from swarmpy.plan.orchestrator.modes.global_ import wants
from swarmpy.plan.orchestrator.restart_policy import last_of, may_restart
from swarmpy.plan.orchestrator.slots import Slot, new_task, retire, stopped
from swarmpy.plan.types import NOTHING, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import Snapshot


def of_slot(now: int, world: Snapshot, service: Service, slot: Slot) -> Plan:
    """One slot: broken tasks are shut down, and replaced where nothing else lives."""
    live = slot.live
    broken = [(task, why) for task in live if (why := why_broken(world, task))]
    early = [task.not_before for task, _ in broken if _ended_early(now, task)]
    if early:
        return Plan(wake_at=max(early))
    if not broken:
        return NOTHING
    none_lives = len(broken) == len(live)
    frozen = none_lives and isinstance(slot.place, str) and _frozen(world, service, slot.place)
    # On a frozen place the newest stays as it ended. Only that one: an update waits where there are two.
    over = broken[:-1] if frozen else broken
    changes: list[Change] = [Put(retire(task, now), f"task {task.name} is over: {why}") for task, why in over]
    # The slot's last task decides, as it does on whether the slot counts as filled (policy.occupants).
    if none_lives and not frozen and may_restart(slot, last_of(slot)):
        changes.append(_replacement(now, world, service, slot, *broken[-1]))
    return Plan(tuple(changes))


def _ended_early(now: int, task: Task) -> bool:
    """A replacement that was rejected while it waited for its time (its image cannot be pulled, say) is
    itself replaced only when that time has come: the policy's delay bounds the loop."""
    return task.desired == TaskState.READY and task.not_before > now and task.status.state in TERMINAL


def why_broken(world: Snapshot, task: Task) -> str:
    """Why the task cannot go on where it is ("" if it can): it has ended, or its node is lost, drained or no
    longer fit for it."""
    if task.status.state in TERMINAL:
        detail = f" ({task.status.err})" if task.status.err else ""
        return f"it is {task.status.state.word}{detail}"
    if is_enforced(task):
        return ERR_ENFORCED
    node = world.nodes.get(task.node_id)
    if not task.node_id or usable(node):
        return ""
    if node is None:
        return "its node was removed"
    return f"node {node.hostname} is {'down' if node.status.state == NodeState.DOWN else 'drained'}"


def _frozen(world: Snapshot, service: Service, node_id: str) -> bool:
    """A paused node keeps what it has and gets nothing new, not even a replacement."""
    node = world.nodes.get(node_id)
    return not (wants(service, node) and is_active(node))


def _replacement(now: int, world: Snapshot, service: Service, slot: Slot, old: Task, why: str) -> Put:
    delay = restart_delay(world.nodes.get(old.node_id), old)
    waits = delay or not all(stopped(world, task) for task in (*slot.tasks, *slot.leaving))
    task = new_task(
        now, world, service, slot, why="restart", desired=TaskState.READY if waits else TaskState.RUNNING,
        replaces=old.id, not_before=now + delay if delay else 0,
    )  # fmt: skip
    return Put(task, f"replaces task {old.name}: {why}")


def restart_delay(node: Node | None, old: Task) -> int:
    """How long, in ns, the replacement of the task waits before it may start.

    As in Swarm the policy's delay does not apply on a drained node. It does not apply either when the node
    is down or removed, where Swarm does apply it: the delay is there to slow a crash loop, and this task
    did not crash; waiting would only lengthen the outage.
    """
    return old.view.restart_policy.delay if node is not None and usable(node) else 0
