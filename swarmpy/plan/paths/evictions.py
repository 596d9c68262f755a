"""Moves a task across a broken overlay path when its site works on neither side; see `sides`."""

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Node, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan import pause
from swarmpy.plan.nodes.status import discouraged_services
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.enforcer import evict
from swarmpy.plan.rebalance import obstacles
from swarmpy.plan.scheduler import capacity
from swarmpy.plan.types import EMPTY_PLAN, Plan, earliest
from swarmpy.state.changes import Change
from swarmpy.state.cluster_state import ClusterState

SETTLE_TIME = 7 * SECOND
"""How long (ns) a verdict must stand. The nodes report the same fault up to a round of probes apart."""
BACKOFF = 60 * SECOND
"""The least time (ns) between two moves of a slot."""
REASON = "a broken network path cut its node off from the rest of its site"


def plan(now: int, state: ClusterState) -> Plan:
    """Evict one task of each service that should leave a node. The drainer replaces it."""
    if state.cluster is None or not state.cluster.replace_ejected:
        return EMPTY_PLAN
    changes: list[Change] = []
    deadlines = []
    for node in state.nodes.rows.values():
        verdict = node.description.path_verdict
        if verdict is None:
            continue
        for task in filter(None, (_task_to_move(state, node, key) for key in verdict.leaving)):
            due = verdict.since + SETTLE_TIME
            if moves.is_move(task):
                due = max(due, task.created_at + BACKOFF)
            if now < due:
                deadlines.append(due)
            else:
                move = evict(task, REASON, error=f"moved, because {REASON}")
                changes += pause.unless_paused(state, task, REASON, move)
    return Plan(tuple(changes), earliest(deadlines))


def _task_to_move(state: ClusterState, node: Node, service_id: str) -> Task | None:
    """Return the service's task on the node, if the working side has room for it and none on its way."""
    service = state.services.get(service_id)
    if service is None or obstacles.busy(state, service):
        return None
    side = {one.id: one for one in state.nodes if service_id not in discouraged_services(one)}
    live = [task for task in state.tasks_of(service_id) if task.desired <= TaskState.RUNNING]
    if any(task.node_id in side for task in live):
        return None
    for task in sorted(live, key=lambda one: one.id):
        if task.node_id == node.id and not obstacles.immovable(state, task):
            return task if capacity.estimate(state, task, 1, side.values(), lambda _: False).count else None
    return None
