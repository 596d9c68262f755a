"""The progress of a rebalance. While it runs, this is derived from the tasks and not stored."""

from dataclasses import dataclass

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import RebalanceMove, Service, Task
from swarmpy.plan.orchestrator import moves
from swarmpy.state.cluster_state import ClusterState

RUNNING, COMPLETED, FAILED, CANCELLED = "running", "completed", "failed", "cancelled"


@dataclass(frozen=True, slots=True)
class MoveProgress:
    """A move of a running rebalance, the task that it moves while that is live, and its replacement."""

    move: RebalanceMove
    old: Task | None
    new: Task | None

    @property
    def done(self) -> bool:
        """Whether the replacement runs, or has taken over and ended since."""
        if self.new is None:
            return False
        return self.new.status.state == TaskState.RUNNING or (self.old is None and self.new.ran_for > 0)


def is_running(service: Service | None) -> bool:
    """Return whether the service is being rebalanced."""
    return service is not None and service.rebalance is not None and service.rebalance.state == RUNNING


def track(state: ClusterState, service: Service) -> list[MoveProgress]:
    """Return the progress of each move of the service's running rebalance."""
    tasks = state.tasks_of(service.id)
    live = {task.id: task for task in tasks if task.desired <= TaskState.RUNNING}
    created = {task.replaces: task for task in tasks if moves.is_rebalancing(service, task)}
    planned = service.rebalance.moves if service.rebalance else ()
    return [MoveProgress(move, live.get(move.task), created.get(move.task)) for move in planned]


def move_states(state: ClusterState, service: Service) -> list[tuple[RebalanceMove, str]]:
    """Return the moves of the service's last rebalance, each waiting, starting, moved or abandoned."""
    if is_running(service):
        states = []
        for item in track(state, service):
            if item.done:
                states.append((item.move, "moved"))
            else:
                states.append((item.move, "starting" if item.new else "waiting"))
        return states
    planned = service.rebalance.moves if service.rebalance else ()
    return [(move, "moved" if move.done else "abandoned") for move in planned]
