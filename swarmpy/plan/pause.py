"""The operator's pause of the automatic repairs that stop or move a running task.

A planner passes the changes of such a repair through `unless_paused`. It needs no wake-up time for the
pause: `expire` changes the cluster object at its end, and that makes every planner run again.
"""

from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def is_paused(state: ClusterState) -> bool:
    """Return whether repairs are paused."""
    return state.cluster is not None and state.cluster.repairs_paused_until > 0


def unless_paused(state: ClusterState, task: Task, reason: str, *repair: Change) -> list[Change]:
    """Return the changes of a `repair` that stops or moves `task`. During a pause, note the `reason` for it
    on the task instead, once, from where the timeline takes it. A task that was never started is not spared.
    """
    if not is_paused(state) or task.status.state < TaskState.STARTING:
        return list(repair)
    if task.withheld_repair:
        return []
    return [Put(replace(task, withheld_repair=reason), f"repair of task {task.name} withheld: {reason}")]


def expire(now: int, state: ClusterState) -> Plan:
    """End the pause when its time is up. The cluster comes last, because a long plan is applied in parts."""
    cluster = state.cluster
    if cluster is None or not is_paused(state):
        return EMPTY_PLAN
    if now < cluster.repairs_paused_until:
        return Plan(wake_at=cluster.repairs_paused_until)
    cause = "the pause of repairs ended"
    noted = sorted(task.id for task in state.tasks if task.withheld_repair)
    changes = [Put(replace(state.tasks[key], withheld_repair=""), cause) for key in noted]
    return Plan((*changes, Put(replace(cluster, repairs_paused_until=0), cause)))
