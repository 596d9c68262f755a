"""Service modes: a common interface for replicated, global and job services.

Restarts, placement and task history are the same in all modes. A job is a service whose completed tasks keep
their slots and are not restarted; updating it discards all tasks and starts a new iteration.
"""

from abc import ABC, abstractmethod

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.nodes.eligibility import is_eligible
from swarmpy.plan.nodes.status import is_active
from swarmpy.plan.orchestrator.modes import replicated
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import retire
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState


class Mode(ABC):
    """Determines how many tasks a service has and how an update affects them."""

    per_node = False
    """Whether there is one task for each eligible node, instead of numbered slots."""
    rolling = True
    """Whether tasks run until they are stopped, and are replaced by a rolling update."""

    def discard_obsolete(self, now: int, service: Service, slot_index: SlotIndex) -> Plan:
        """Mark the tasks of a job's earlier iterations for removal. A scheduled job keeps them as history."""
        if self.rolling or service.runs is not None or slot_index.versions.keys() <= {service.spec_version}:
            return EMPTY_PLAN
        tasks = (task for slot_key in sorted(slot_index.slots) for task in slot_index.slots[slot_key].tasks)
        reason = f"job {service.name} started a new iteration"
        obsolete = (task for task in tasks if task.spec_version != service.spec_version)
        return Plan(tuple(Put(retire(task, now, TaskState.REMOVE), reason) for task in obsolete))

    def scale(
        self, now: int, state: ClusterState, service: Service, slot_index: SlotIndex, limit: int
    ) -> Plan:
        """Add or remove at most `limit` numbered slots."""
        return EMPTY_PLAN

    @abstractmethod
    def target_slots(self, state: ClusterState, service: Service) -> int:
        """Return how many slots must be running (for a job, complete) for the service to have converged."""

    def desired_tasks(self, service: Service, tasks: list[Task]) -> int:
        """Return DesiredTasks for `service ls`."""
        return sum(task.desired == TaskState.RUNNING for task in tasks)

    def replicas(self, service: Service) -> int | None:
        """Return the count that `service scale` sets, or None if the mode has none."""
        return None


class Replicated(Mode):
    """A fixed number of tasks."""

    def scale(
        self, now: int, state: ClusterState, service: Service, slot_index: SlotIndex, limit: int
    ) -> Plan:
        """Scale to one slot per replica."""
        return replicated.scale(now, state, service, slot_index, service.view.replicas, limit)

    def target_slots(self, state: ClusterState, service: Service) -> int:
        """Return the replica count."""
        return service.view.replicas

    def desired_tasks(self, service: Service, tasks: list[Task]) -> int:
        """Return the replica count."""
        return service.view.replicas

    def replicas(self, service: Service) -> int:
        """Return the replica count."""
        return service.view.replicas


class Global(Mode):
    """One task on every eligible node."""

    per_node = True

    def target_slots(self, state: ClusterState, service: Service) -> int:
        """Count the active eligible nodes, plus other nodes with a running or completed task."""
        occupied = {
            task.node_id
            for task in state.tasks_of(service.id)
            if (task.desired, task.status.state) == (TaskState.RUNNING, TaskState.RUNNING)
            or is_job_completion(service, task)
        }
        return len(
            occupied | {node.id for node in state.nodes if is_active(node) and is_eligible(service, node)}
        )


class ReplicatedJob(Mode):
    """Tasks that run until TotalCompletions of them have succeeded, MaxConcurrent at a time."""

    rolling = False

    def scale(
        self, now: int, state: ClusterState, service: Service, slot_index: SlotIndex, limit: int
    ) -> Plan:
        """Start more slots as earlier ones finish."""
        concurrent, total = service.view.mode.job_counts
        missing = total - len(slot_index.filled)
        if missing <= 0 or service.is_between_runs:
            return EMPTY_PLAN
        active = sum(bool(slot.live) for slot in slot_index.slots.values())
        target = len(slot_index.filled) + max(0, min(missing, concurrent - active))
        return replicated.scale(now, state, service, slot_index, target, limit, max_slot=total)

    def target_slots(self, state: ClusterState, service: Service) -> int:
        """Return TotalCompletions."""
        return self.replicas(service)

    def desired_tasks(self, service: Service, tasks: list[Task]) -> int:
        """Return MaxConcurrent, as in Swarm."""
        return service.view.mode.job_counts[0]

    def replicas(self, service: Service) -> int:
        """Return TotalCompletions."""
        return service.view.mode.job_counts[1]


class GlobalJob(Global):
    """One successful task on every eligible node, including nodes that join later."""

    rolling = False


MODES: dict[str, Mode] = {
    "replicated": Replicated(),
    "global": Global(),
    "replicated-job": ReplicatedJob(),
    "global-job": GlobalJob(),
}


def mode_of(service: Service) -> Mode:
    """Return the service's mode."""
    return MODES[service.view.mode.api_name]


def is_job_completion(service: Service, task: Task) -> bool:
    """Return whether the task succeeded in the job's current iteration."""
    return bool(task.job) and (task.status.state, task.spec_version) == (
        TaskState.COMPLETE,
        service.spec_version,
    )
