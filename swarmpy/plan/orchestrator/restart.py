"""Restart supervisor: replaces tasks that have terminated or whose node is down, shutting down or drained.

Running tasks that can be moved gracefully are left to `drainer`.
"""

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Node, Service, Task
from swarmpy.plan import pause
from swarmpy.plan.nodes.eligibility import is_eligible
from swarmpy.plan.nodes.status import is_active, is_reachable, is_shutting_down, is_usable
from swarmpy.plan.orchestrator import in_place, moves
from swarmpy.plan.orchestrator.enforcer import ERR_EVICTED, is_evicted
from swarmpy.plan.orchestrator.restart_policy import follows_owner, last_task, may_restart, memory_backoff
from swarmpy.plan.orchestrator.resumption import may_stay, retire_resumably
from swarmpy.plan.orchestrator.slots import Slot, is_stopped, new_task
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def restart_slot(now: int, state: ClusterState, service: Service, slot: Slot) -> Plan:
    """Shut down the slot's broken tasks, and create a replacement if no live task remains."""
    live = slot.live
    displaced = [task for task in live if moves.is_displaced(state, task)]
    broken = [
        (task, reason)
        for task in live
        if task not in displaced and (reason := replacement_reason(state, task))
    ]
    delays = [task.not_before for task, _ in broken if _failed_during_delay(now, task)]
    if delays:
        return Plan(wake_at=max(delays))
    if not broken:
        return EMPTY_PLAN
    all_broken = len(broken) == len(live)
    frozen = all_broken and isinstance(slot.slot_key, str) and _is_frozen(state, service, slot.slot_key)
    # A frozen slot keeps only its newest task live: two live tasks would block an update.
    to_retire = broken[:-1] if frozen else broken
    retired = [(retire_resumably(now, state, slot, task), cause) for task, cause in to_retire]
    changes: list[Change] = [Put(task, f"task {task.name} shut down: {cause}") for task, cause in retired]
    if pause.is_paused(state) and len(live) == 1 and retired and may_stay(state, retired[0][0]):
        [(task, cause)] = retired
        return Plan((*changes, *pause.unless_paused(state, task, f"{cause}, but its machine answers")))
    last_broken, _ = broken[-1]  # as in `occupants`, the slot's last task decides
    none_stays = len(broken) + len(displaced) == len(live)
    move_failed = none_stays and moves.is_unfinished_move(last_broken)
    if (all_broken or move_failed) and not frozen and may_restart(slot, last_task(slot)):
        changes.append(_create_replacement(now, state, service, slot, *broken[-1]))
    return Plan(tuple(changes))


def _failed_during_delay(now: int, task: Task) -> bool:
    """Return whether a replacement failed during its restart delay, for example on an image pull. It is
    replaced only after the delay, which rate-limits the restart loop.
    """
    return task.desired == TaskState.READY and task.not_before > now and task.status.state in TERMINAL


def replacement_reason(state: ClusterState, task: Task) -> str:
    """Return why the task must be replaced (terminated, evicted, node down, drained or removed), or ""."""
    if task.status.state in TERMINAL:
        detail = f" ({task.status.err})" if task.status.err else ""
        return f"its state is {task.status.state.api_name}{detail}"
    if is_evicted(task):
        return task.status.err or ERR_EVICTED
    node = state.nodes.get(task.node_id)
    if not task.node_id or is_usable(node):
        return ""
    if node is None:
        return "its node was removed"
    if not is_reachable(node):
        return f"node {node.hostname} is down"
    return f"node {node.hostname} is {'shutting down' if is_shutting_down(node) else 'drained'}"


def _is_frozen(state: ClusterState, service: Service, node_id: str) -> bool:
    """Return whether the node must get no new task, not even a replacement, for example because it is
    paused.
    """
    node = state.nodes.get(node_id)
    return not (is_eligible(service, node) and is_active(node))


def _create_replacement(
    now: int, state: ClusterState, service: Service, slot: Slot, old: Task, reason: str
) -> Put:
    delay = 0 if in_place.skips_delay(service, old) else restart_delay(state.nodes.get(old.node_id), old)
    delay = max(delay, memory_backoff(slot, old))
    displaced = next((task for task in slot.live if moves.is_displaced(state, task)), None)
    others = (task for task in (*slot.tasks, *slot.removing) if task is not displaced)
    must_wait = delay or not all(is_stopped(state, task) for task in others)
    must_wait = must_wait or (displaced is not None and service.update_order != "start-first")
    task = new_task(
        now,
        state,
        service,
        slot,
        origin="restart",
        desired=TaskState.READY if must_wait else TaskState.RUNNING,
        replaces=old.id,
        not_before=now + delay if delay else 0,
    )
    if moves.is_unfinished_move(old):
        task = moves.as_replacement(service, task, displaced, int(old.labels[moves.STARTED_LABEL]))
    return Put(task, f"replaces task {old.name}: {reason}")


def restart_delay(node: Node | None, old: Task) -> int:
    """Return the delay (ns) before the replacement for `old` may start.

    As in Swarm, there is no delay for a drained node. Unlike in Swarm, there is also none for a down or
    removed node: the delay exists to slow crash loops, and here it would only lengthen the outage.
    """
    if follows_owner(old):
        return 0
    return old.view.restart_policy.delay if node is not None and is_usable(node) else 0
