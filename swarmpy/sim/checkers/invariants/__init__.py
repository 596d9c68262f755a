"""Invariants of every cluster state and of every transition between two states.

The simulator checks them at every step, as do the planners' tests. They are safety properties only; liveness
(a drained node empties, an update finishes) is checked elsewhere.
"""

from collections.abc import Callable, Iterator
from dataclasses import dataclass

from swarmpy.model.errors import ClusterError
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.lifecycle import (
    MESSAGE_ENFORCED,
    Availability,
    NodeState,
    TaskState,
    holds_resources,
    is_valid_transition,
)
from swarmpy.model.objects import Node, Service, Task
from swarmpy.plan.nodes.status import is_emptying
from swarmpy.plan.volumes.mounts import volume_mounts
from swarmpy.sim.checkers.invariants import network as net
from swarmpy.state.cluster_state import ClusterState, build_indexes


@dataclass(frozen=True, slots=True)
class Violation:
    """A violated invariant and the details of the violation."""

    name: str
    reason: str


Invariant = Callable[[ClusterState], Iterator[str]]
TransitionInvariant = Callable[[ClusterState, ClusterState], Iterator[str]]


def check(state: ClusterState) -> list[Violation]:
    """Return all violations in `state`. Unreadable specs are reported alone, since the other checks read
    them.
    """
    if any(_specs_readable(state)):
        return [Violation("specs-readable", detail) for detail in _specs_readable(state)]
    return [
        Violation(name, f"{detail} ({reason})")
        for name, reason, invariant in INVARIANTS
        for detail in invariant(state)
    ]


def check_transition(old: ClusterState, new: ClusterState) -> list[Violation]:
    """Return all violations in the transition from `old` to `new`, which may span several batches."""
    return [
        Violation(name, f"{detail} ({reason})")
        for name, reason, invariant in TRANSITION_INVARIANTS
        for detail in invariant(old, new)
    ]


# ---- state invariants


def _indexes_match_tables(state: ClusterState) -> Iterator[str]:
    expected = build_indexes({kind.table: state.table(kind) for kind in REGISTRY.values()})
    for (kind, name), index in expected.items():
        stored = state.indexes[kind, name]
        if {key: dict(bucket.items()) for key, bucket in stored.items()} != index:
            yield f"the index of {kind}s by {name} differs from their table"


def _names_unique(state: ClusterState) -> Iterator[str]:
    seen: dict[str, str] = {}
    for service in state.services:
        other = seen.setdefault(service.name.lower(), service.id)
        if other != service.id:
            yield f"services {other} and {service.id} are both named {service.name}"


def _versions_bounded(state: ClusterState) -> Iterator[str]:
    # A draft stamps its writes with the next version.
    for kind in REGISTRY.values():
        for item in state.table(kind):
            if item.version > state.version + 1:
                yield f"{item.id} has version {item.version}, but the cluster state is at {state.version}"


def _specs_readable(state: ClusterState) -> Iterator[str]:
    for item in (*state.services, *state.nodes, *state.networks):
        try:
            _ = item.view
        except ClusterError as error:
            yield f"{item.id}: {error.message}"


def _assigned_tasks_have_node(state: ClusterState) -> Iterator[str]:
    for task in state.tasks:
        assigned = task.status.state >= TaskState.ASSIGNED
        if (
            assigned
            and not task.node_id
            and task.status.state not in (TaskState.SHUTDOWN, TaskState.ORPHANED)
        ):
            yield f"task {task.id} is {task.status.state.api_name} but has no node"


def _slots_valid(state: ClusterState) -> Iterator[str]:
    for service in state.services:
        per_node = service.view.mode.api_name.startswith("global")
        for task in state.tasks_of(service.id):
            if not task.slot_key or isinstance(task.slot_key, str) != per_node:
                yield f"task {task.id} of service {service.name} has slot {task.slot}"


def _one_running_per_slot(state: ClusterState) -> Iterator[str]:
    for service in state.services:
        if _may_overlap(service):
            continue
        running: dict[int | str, list[Task]] = {}
        for task in state.tasks_of(service.id):
            node = state.nodes.get(task.node_id)
            reachable = node is not None and node.status.state != NodeState.DOWN
            if task.status.state == TaskState.RUNNING and task.desired == TaskState.RUNNING and reachable:
                running.setdefault(task.slot_key, []).append(task)
        for slot_key, tasks in running.items():
            if len(tasks) > 1:
                yield (
                    f"{service.name}.{slot_key} has {len(tasks)} running tasks: "
                    f"{', '.join(t.id for t in tasks)}"
                )


def _may_overlap(service: Service) -> bool:
    if service.rebalance is not None and not service.rebalance.completed_at:
        return True
    return "start-first" in (service.update_order, service.rollback_order)


def _reservations_fit(state: ClusterState) -> Iterator[str]:
    for node in state.nodes:
        description = node.description
        cpus = memory = 0
        names: list[tuple[str, str]] = []
        for task in state.tasks_on(node.id):
            if holds_resources(task.status.state):
                # The node has shrunk, and the task is being evicted or a pause has withheld that.
                if task.status.message != MESSAGE_ENFORCED and not task.withheld_repair:
                    reserved = task.view.resources.reservations
                    cpus = cpus + reserved.nano_cpus
                    memory = memory + reserved.memory_bytes
                names += [(item.kind, name) for item in task.generic for name in item.names]
        if len(set(names)) < len(names):
            yield f"node {node.hostname}: tasks share generic resources: {sorted(names)}"
        # Tasks that the enforcer is evicting are excluded above; any other overcommit is a violation.
        if (cpus > description.nano_cpus and description.nano_cpus) or (
            memory > description.memory_bytes and description.memory_bytes
        ):
            yield f"node {node.hostname}: {cpus} nano-CPUs and {memory} bytes are reserved"


def _history_bounded(state: ClusterState) -> Iterator[str]:
    limit = state.cluster.view.history_limit if state.cluster else 5
    if limit < 0:
        return
    for service in state.services:
        if service.runs is not None:  # a scheduled job has a history limit of its own
            continue
        # Restarts are counted from task history, so `max_attempts` tasks are kept per spec version, plus one
        # that separates two runs of the same version.
        attempts = {
            task.spec_version: task.view.restart_policy.max_attempts for task in state.tasks_of(service.id)
        }
        bound = (
            max(limit, sum(max_attempts + 1 for max_attempts in attempts.values() if max_attempts) or 1) + 1
        )
        ended: dict[int | str, int] = {}
        failing: dict[int | str, set[str]] = {}
        for task in state.tasks_of(service.id):
            if task.status.state > TaskState.RUNNING and TaskState.RUNNING < task.desired < TaskState.REMOVE:
                slot_key = task.slot_key
                ended[slot_key] = ended.get(slot_key, 0) + 1
                if task.status.state in (TaskState.FAILED, TaskState.REJECTED):
                    failing.setdefault(slot_key, set()).add(task.node_id)
        for slot_key, count in ended.items():
            # The last five failures on each node are kept for some minutes, so that the scheduler can avoid
            # it.
            if count > bound + 5 * len(failing.get(slot_key, ())):
                yield (
                    f"{service.name}.{slot_key} keeps {count} terminated tasks, at most {bound} are allowed"
                )


INVARIANTS: tuple[tuple[str, str, Invariant], ...] = (
    ("indexes", "planners rely on indexes matching their tables", _indexes_match_tables),
    ("names-unique", "a name must resolve to one service", _names_unique),
    ("versions-bounded", "an object cannot be newer than the cluster state", _versions_bounded),
    ("specs-readable", "planners read every spec in every pass", _specs_readable),
    ("placed-when-told", "a task beyond PENDING must be assigned to a node", _assigned_tasks_have_node),
    ("slots", "a task is identified by its slot, or by its node for a global service", _slots_valid),
    ("one-running", "two tasks of one slot would both serve and both write", _one_running_per_slot),
    ("reservations", "reservations must fit in the node's resources", _reservations_fit),
    ("history-bounded", "a crash loop must not fill the store", _history_bounded),
    ("addresses-unique", "tasks that share an address receive each other's traffic", net.addresses_unique),
    ("addresses-inside", "an address outside its subnet is unreachable", net.addresses_in_subnet),
    ("subnets-disjoint", "an address must belong to one network", net.subnets_disjoint),
    ("network-ids-unique", "frames must not leak between networks", net.ids_unique),
    ("guests-settled", "a container without a valid attachment is unreachable", net.standalones_attached),
    ("ports-unique", "a published port must route to one service", net.ports_unique),
)


# ---- transition invariants


def _changed_tasks(old: ClusterState, new: ClusterState) -> Iterator[tuple[Task, Task]]:
    for key, before in old.tasks.rows.items():
        after = new.tasks.get(key)
        if after is not None and after is not before:
            yield before, after


def _state_monotonic(old: ClusterState, new: ClusterState) -> Iterator[str]:
    for before, after in _changed_tasks(old, new):
        if not is_valid_transition(before.status.state, after.status.state):
            yield f"task {after.id} went from {before.status.state.api_name} to {after.status.state.api_name}"


def _desired_monotonic(old: ClusterState, new: ClusterState) -> Iterator[str]:
    for before, after in _changed_tasks(old, new):
        if after.desired < before.desired and not before.is_resumable:  # its node was never told to stop it
            yield (
                f"task {after.id} changed desired state from {before.desired.api_name} to "
                f"{after.desired.api_name}"
            )


def _task_immutable(old: ClusterState, new: ClusterState) -> Iterator[str]:
    for before, after in _changed_tasks(old, new):
        # A task gets mounts for the volumes that its container already has.
        template = after.template if after.status.reusable_volumes else before.template
        if (before.service_id, before.slot, template, before.spec_version, before.created_at) != (
            after.service_id,
            after.slot,
            after.template,
            after.spec_version,
            after.created_at,
        ):
            yield f"task {after.id} changed an immutable field"
        if before.node_id and after.node_id != before.node_id:
            yield f"task {after.id} moved from node {before.node_id} to {after.node_id or 'none'}"


def _time_monotonic(old: ClusterState, new: ClusterState) -> Iterator[str]:
    if new.at < old.at or new.version < old.version:
        yield f"from version {old.version} at {old.at} to version {new.version} at {new.at}"


def _newly_assigned(old: ClusterState, new: ClusterState) -> Iterator[tuple[Task, Node]]:
    """Yield the tasks that were assigned in this transition, with their nodes."""
    for key, after in new.tasks.rows.items():
        before = old.tasks.get(key)
        if after is before or after.status.state != TaskState.ASSIGNED:
            continue
        if before is None or before.status.state < TaskState.ASSIGNED:
            node = new.nodes.get(after.node_id)
            if node is not None:
                yield after, node


def _assigned_to_ready_node(old: ClusterState, new: ClusterState) -> Iterator[str]:
    for task, node in _newly_assigned(old, new):
        if node.status.state != NodeState.READY:
            yield f"task {task.id} was placed on node {node.hostname}, which is {node.status.state.api_name}"
        elif is_emptying(node) and volume_mounts(task.template):
            continue  # it returns to its data
        elif node.view.availability != Availability.ACTIVE.api_name:
            yield f"task {task.id} was placed on node {node.hostname}, which is {node.view.availability}"


def _restart_delay_respected(old: ClusterState, new: ClusterState) -> Iterator[str]:
    for key, after in new.tasks.rows.items():
        before = old.tasks.get(key)
        previous = before.desired if before is not None else TaskState.READY
        started = after is not before and previous == TaskState.READY and after.desired == TaskState.RUNNING
        if started and new.at < after.not_before:
            yield f"task {key} was started {after.not_before - new.at} ns before its restart delay ended"


TRANSITION_INVARIANTS: tuple[tuple[str, str, TransitionInvariant], ...] = (
    ("time-forward", "cluster time and versions never decrease", _time_monotonic),
    (
        "state-monotone",
        "only the listed transitions are valid, and terminal states are final",
        _state_monotonic,
    ),
    (
        "desired-monotone",
        "an agent may act on a desired state immediately, so it cannot be reverted",
        _desired_monotonic,
    ),
    (
        "task-fixed",
        "a task is one run of one slot on one node",
        _task_immutable,
    ),
    ("placed-on-ready", "only a ready, active node accepts new tasks", _assigned_to_ready_node),
    ("delay-obeyed", "the restart delay throttles crash loops", _restart_delay_respected),
    ("places-fixed", "changing a task's attachments would break its connections", net.attachments_immutable),
)
