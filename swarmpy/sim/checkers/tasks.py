"""Task and node invariants: state transitions, placement, convergence and running containers."""

from collections import Counter
from collections.abc import Collection, Iterable, Iterator

from swarmpy.model.lifecycle import (
    DESIRED_STATES,
    TERMINAL,
    Availability,
    NodeState,
    TaskState,
    holds_resources,
    is_valid_transition,
)
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs.task import Reservations
from swarmpy.plan.allocator import addresses
from swarmpy.plan.constraints import node_matches
from swarmpy.plan.orchestrator.restart_policy import may_restart, occupants
from swarmpy.plan.orchestrator.slots import service_slots
from swarmpy.sim.checkers.base import Checker, CheckFailure, Transition
from swarmpy.sim.fakes.environment import Simulation
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

NODE_REPORT_CAUSE = "node reported"
"""Substring of a change's cause that marks it as a status report from a node."""


class TaskChecker(Checker):
    """Checks task transitions and placement, and that nodes and services converge."""

    def check_transition(self, transition: Transition) -> Iterator[CheckFailure]:
        """Check each changed task, and which component changed it."""
        yield from check_task_transitions(transition.old, transition.new)
        yield from check_owners(transition.old, transition.changes)

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Check that all nodes are ready and all services run their desired tasks."""
        return check_convergence(state, exempt)


class ContainerChecker(Checker):
    """Compares the cluster state with the containers on the simulated Engines."""

    def __init__(self, sim: Simulation) -> None:
        self._sim = sim

    def check_converged(self, state: ClusterState, exempt: frozenset[str]) -> Iterator[CheckFailure]:
        """Check that running tasks and running containers correspond one to one."""
        running = [
            (container.task_id, machine.name)
            for machine in self._sim.machines.values()
            for container in machine.dockerd.all_containers
            if container.state == "running" and container.task_id
        ]
        return check_containers(state, running)


def check_task_transitions(old: ClusterState, new: ClusterState) -> Iterator[CheckFailure]:
    """Check the version, task changes and service names in one committed batch."""
    if new.version <= old.version:
        yield "version-grows", f"version did not increase: {old.version} -> {new.version}"
    for key, task in new.tasks.rows.items():
        before = old.tasks.rows.get(key)
        if before is task:
            continue
        if before is not None:
            yield from _check_task_change(before, task)
        if before is None or before.status.state < TaskState.ASSIGNED <= task.status.state:
            yield from _check_assignment(new, task)
    names = Counter(service.name.lower() for service in new.services.rows.values())
    for name, count in names.items():
        if count > 1:
            yield "unique-name", f"{count} services are named {name}"


def check_owners(old: ClusterState, changes: Iterable[Change]) -> Iterator[CheckFailure]:
    """Check that task states are changed only by their owner.

    The leader owns a task's state until assignment, and the node afterwards. The leader may still mark a task
    orphaned or rejected.
    """
    for change in changes:
        if not isinstance(change, Put) or not isinstance(change.item, Task):
            continue
        before = old.tasks.get(change.item.id)
        after = change.item.status.state
        if before is None or after in (before.status.state, TaskState.ORPHANED, TaskState.REJECTED):
            continue
        owned = before.status.state >= TaskState.ASSIGNED
        if owned != (NODE_REPORT_CAUSE in change.cause):
            owner = "its node" if owned else "the leader"
            yield (
                "one-owner",
                f"task {change.item.name} was set to {after.api_name}, but {owner} owns its state: "
                f"{change.cause}",
            )


def _check_assignment(state: ClusterState, task: Task) -> Iterator[CheckFailure]:
    node = state.nodes.get(task.node_id)
    if node is not None and task.status.state is TaskState.ASSIGNED:
        yield from _check_placement(task, node)


def _check_task_change(before: Task, after: Task) -> Iterator[CheckFailure]:
    label = f"task {after.name}"
    if not is_valid_transition(before.status.state, after.status.state):
        yield (
            "state-forward",
            f"{label} made an invalid transition from {before.status.state.api_name} to "
            f"{after.status.state.api_name}",
        )
    if (before.service_id, before.slot) != (after.service_id, after.slot):
        yield "task-fixed", f"{label} changed its service or slot"
    if before.node_id and before.node_id != after.node_id:
        yield "task-fixed", f"{label} moved from node {before.node_id} to {after.node_id}"
    if before.is_resumable:  # its node was never told to stop it
        return
    if before.desired in DESIRED_STATES and DESIRED_STATES.index(after.desired) < DESIRED_STATES.index(
        before.desired
    ):
        yield (
            "desired-forward",
            (
                f"desired state of {label} went back from {before.desired.api_name} to "
                f"{after.desired.api_name}"
            ),
        )


def _check_placement(task: Task, node: Node) -> Iterator[CheckFailure]:
    if task.desired > TaskState.RUNNING:
        return
    if node.view.availability != "active":
        yield "not-on-drained", f"task {task.name} was placed on paused or drained node {node.hostname}"
    if not node_matches(task.view.placement.constraints, node):
        yield (
            "constraints-hold",
            f"task {task.name} was placed on node {node.hostname} in violation of its constraints",
        )
    state = node.status.state
    if state in (NodeState.DOWN, NodeState.DISCONNECTED):
        yield "not-on-lost", f"task {task.name} was placed on node {node.hostname}, which is {state.api_name}"


def check_convergence(state: ClusterState, exempt: Collection[str] = ()) -> Iterator[CheckFailure]:
    """Check the steady state of nodes and services. `exempt` holds the IDs of services that cannot converge.

    A service with a starting task that fails its health check is skipped too, because the cluster gives such
    a task more time than the simulation waits.
    """
    hung = {task.service_id for task in state.unhealthy_tasks() if task.status.state is TaskState.STARTING}
    for node in state.nodes:
        if node.status.state is not NodeState.READY:
            yield "node-ready", f"node {node.hostname} is {node.status.state.api_name}: {node.status.message}"
        busy = [
            task.name
            for task in state.tasks_on(node.id)
            if task.status.state not in TERMINAL and task.status.state >= TaskState.ASSIGNED
        ]
        if node.view.availability == Availability.DRAIN.api_name and busy:
            yield "drained-empty", f"drained node {node.hostname} still has task {busy[0]}"
    for service in state.services:
        if service.id in exempt or service.id in hung:
            continue
        yield from _check_service_converged(state, service)
    for key in state.removed_services_with_tasks():
        remaining = [task.name for task in state.tasks_of(key) if task.status.state not in TERMINAL]
        if remaining:
            yield "removed-is-gone", f"task {remaining[0]} of a removed service has not terminated"


def _check_service_converged(state: ClusterState, service: Service) -> Iterator[CheckFailure]:
    if not any(is_eligible(service, node) for node in state.nodes):
        return
    tasks = [task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING]
    mode = service.view.mode
    running = [task for task in tasks if task.status.state is TaskState.RUNNING]
    if mode.global_ is not None:  # tasks already on a paused node stay there
        paused_nodes = {node.id for node in state.nodes if node.view.availability == "pause"}
        tasks = [task for task in tasks if task.node_id not in paused_nodes]
        running = [task for task in running if task.node_id not in paused_nodes]
        wanted = sum(node.view.availability == "active" for node in state.nodes)
    else:
        replicas = mode.replicated.replicas if mode.replicated is not None else None
        wanted = 1 if replicas is None else replicas
    wanted -= _count_exhausted_slots(state, service)
    if len(running) != wanted or len(tasks) != wanted:
        states = ", ".join(f"{task.name}: {task.status.state.api_name} {task.status.err}" for task in tasks)
        yield "converges", f"service {service.name} has {len(running)} of {wanted} tasks running ({states})"
    old = [
        task.name
        for task in running
        if _is_outdated(service, task) and not _survived_failed_update(state, service, task)
    ]
    paused = service.update is not None and service.update.state in ("paused", "rollback_paused")
    if old and not paused:
        yield "converges", f"task {old[0]} still runs an old version of its service"


def _is_outdated(service: Service, task: Task) -> bool:
    """Return whether the task runs an earlier spec.

    A stack's rollback gives an earlier spec a new version, and keeps the tasks that still have it.
    """
    return task.spec_version != service.spec_version and task.view != service.view.task_template


def _survived_failed_update(state: ClusterState, service: Service, task: Task) -> bool:
    """Whether an old task remains because its replacements failed and may not be restarted."""
    slot = next(slot for slot in service_slots(state, service) if task in slot.tasks)
    return slot.newest.spec_version == service.spec_version and not may_restart(slot, slot.newest)


def is_eligible(service: Service, node: Node) -> bool:
    """Whether `node` accepts tasks of `service`, ignoring capacity."""
    constraints = service.view.task_template.placement.constraints
    return node.view.availability == "active" and node_matches(constraints, node)


def _count_exhausted_slots(state: ClusterState, service: Service) -> int:
    """Count the slots whose last task terminated and may not be restarted."""
    return sum(
        not slot.live and bool(occupants(slot))
        for slot in service_slots(state, service)
        if service.view.mode.global_ is None or _is_active(state, str(slot.slot_key))
    )


def _is_active(state: ClusterState, node_id: str) -> bool:
    node = state.nodes.get(node_id)
    return node is not None and node.view.availability == "active"


def check_resource_waits(state: ClusterState) -> tuple[frozenset[str], list[CheckFailure]]:
    """Return the IDs of services blocked by reservations, and failures for pending tasks that would fit."""
    exempt: set[str] = set()
    failures: list[CheckFailure] = []
    for task in state.unassigned_tasks():
        service = state.services.get(task.service_id)
        requested = task.view.resources.reservations
        if (
            service is None
            or task.desired > TaskState.RUNNING
            or not (requested.nano_cpus or requested.memory_bytes)
        ):
            continue
        if task.status.message == addresses.MESSAGE_PENDING_ALLOCATION:
            continue  # scheduling starts only after address allocation
        nodes = [state.nodes.get(task.node_id)] if task.node_id else list(state.nodes)
        candidates = [
            node.hostname
            for node in nodes
            if node and is_eligible(service, node) and _has_capacity(state, node, requested)
        ]
        if candidates:
            failures.append(
                (
                    "room-is-used",
                    f"task {task.name} is pending, but {candidates[0]} can satisfy its reservations",
                )
            )
        else:
            exempt.add(service.id)
    return frozenset(exempt), failures


def _has_capacity(state: ClusterState, node: Node, requested: Reservations) -> bool:
    reserved = [
        task.view.resources.reservations
        for task in state.tasks_on(node.id)
        if holds_resources(task.status.state)
    ]
    return (
        sum(item.nano_cpus for item in reserved) + requested.nano_cpus <= node.description.nano_cpus
        and sum(item.memory_bytes for item in reserved) + requested.memory_bytes
        <= node.description.memory_bytes
    )


def check_containers(state: ClusterState, running: Iterable[tuple[str, str]]) -> Iterator[CheckFailure]:
    """Check that the `running` (task ID, machine) pairs match the running tasks one to one."""
    wanted = {task.id: task for task in state.tasks if task.status.state is TaskState.RUNNING}
    wanted |= {task.id: task for task in state.unhealthy_tasks()}
    seen: Counter[str] = Counter()
    for task_id, machine in running:
        seen[task_id] += 1
        if task_id not in wanted:
            yield "no-stray", f"stray container of task {task_id} is running on {machine}"
    for task_id, task in sorted(wanted.items()):
        if seen[task_id] != 1:
            yield (
                "really-runs",
                f"task {task.name} is reported as running but has {seen[task_id]} running containers",
            )
