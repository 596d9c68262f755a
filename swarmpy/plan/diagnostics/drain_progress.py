"""Progress of a node update: the tasks that have yet to leave the node, and their replacements."""

from collections.abc import Collection, Iterable, Iterator
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.reasons import DepartureReason
from swarmpy.model.specs import SECOND
from swarmpy.plan.diagnostics import node_waits
from swarmpy.plan.diagnostics.explain import task_report
from swarmpy.plan.lookup.needs import routed_in_front
from swarmpy.plan.network.gaps import gap_tasks
from swarmpy.plan.nodes.status import is_reachable, is_usable
from swarmpy.plan.orchestrator import drainer, moves
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.failures import describe_cause, failure_message, is_failure
from swarmpy.plan.orchestrator.probe_history import last_to_run
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, service_slots, with_state
from swarmpy.plan.orchestrator.update_index import PLACEMENT_TIMEOUT
from swarmpy.plan.volume_lifecycle.notes import describe_move
from swarmpy.plan.volumes import replica_notes, replicas
from swarmpy.plan.volumes.mounts import is_moving, moving_volume, node_name
from swarmpy.state.cluster_state import ClusterState

MAX_MOVE_RETRIES = 2
"""Retries of a volume move that a client waits for. The leader goes on trying."""
MAX_FAILING_TIME = 60 * SECOND
"""How long (ns) a client waits for a move whose replacements fail. By then, two nodes have been tried."""


@dataclass(frozen=True, slots=True)
class Departure:
    """A slot whose task is leaving the node or has left it."""

    name: str
    """SERVICE.SLOT, or SERVICE for a global service."""
    left: bool
    """Whether its task on the node has stopped."""
    replacement: str
    """The state of the task that takes over, or "" if there is none yet."""
    detail: str
    waits: tuple[str, ...] = ()
    """What keeps a replacement that has a node from running."""
    error: str = ""
    """Why the task stays on the node, or why a volume has repeatedly failed to move."""
    service: str = ""
    reason: DepartureReason = DepartureReason.OTHER
    """The code for `error`."""


class _Obstacle(NamedTuple):
    error: str = ""
    reason: DepartureReason = DepartureReason.OTHER


def departures(state: ClusterState, node: Node, now: int = 0) -> list[Departure]:
    """Return the slots that are leaving the node, and those that left and are not running elsewhere yet.

    The node's volumes that are being moved follow them. `now` is cluster time in ns.
    """
    leaving = [
        task
        for task in state.tasks_on(node.id)
        if task.desired > TaskState.RUNNING
        or is_evicted(task)
        or not is_usable(node)
        or moves.is_displaced(state, task)
    ]
    slots: dict[tuple[str, SlotKey], Slot] = {
        (service_id, slot.slot_key): slot
        for service_id in {task.service_id for task in leaving}
        if (service := state.services.get(service_id)) is not None
        for slot in service_slots(state, service)
    }
    found: dict[str, Departure] = {}
    # A task that is still on the node takes precedence over its slot's history.
    for task in sorted(leaving, key=lambda item: (holds_resources(item.status.state), not item.only_pulls)):
        slot = slots.get((task.service_id, task.slot_key))
        elsewhere = [other for other in slot.live if other.node_id != node.id] if slot else []
        departure = _departure(state, slot, task, elsewhere[-1] if elsewhere else None)
        if slot is not None and moves.is_displaced(state, task):
            error, reason = _why_it_stays(max(now, state.at), state, slot, task)
            departure = replace(departure, error=error, reason=reason)
        elif task.desired > TaskState.RUNNING:
            departure = _with_node_wait(departure, node_waits.of_task(max(now, state.at), state, task))
        was_moved = task.status.state == TaskState.SHUTDOWN or is_evicted(task)
        if not departure.left or (was_moved and departure.replacement not in ("", "running")):
            found[departure.name] = departure
    return [*(found[name] for name in sorted(found)), *_volume_departures(state, node)]


def unserved_slots(state: ClusterState, names: Iterable[str]) -> list[Departure]:
    """Return the slots of these replicated services that no task serves.

    A client that follows a drain needs them once the task that left the node has dropped out of the history.
    """
    found = []
    for service in filter(None, map(state.service_named, names)):
        if service.view.is_job:
            continue
        for slot in service_slots(state, service):
            last = slot.newest
            is_served = any(task.status.state is TaskState.RUNNING for task in slot.live)
            if not is_served and isinstance(slot.slot_key, int) and (slot.live or is_failure(last)):
                left = with_state(last, state.at, TaskState.SHUTDOWN, "")
                found.append(_departure(state, slot, left, slot.live[-1] if slot.live else last))
    return found


def vacated(state: ClusterState, node: Node, followed: Collection[str]) -> list[Service]:
    """Return the services that no task serves since theirs on the node was told to stop.

    One of the `followed` names also counts if its history no longer has a task that ran.
    """
    ids = {task.service_id for task in state.tasks_on(node.id)}
    ids |= {service.id for service in filter(None, map(state.service_named, followed))}
    found = []
    for service in filter(None, map(state.services.get, ids)):
        tasks = list(state.tasks_of(service.id))
        is_served = any(task.kept or task.desired is task.status.state is TaskState.RUNNING for task in tasks)
        if is_served or service.view.is_job or service.view.is_scaled_to_zero:
            continue
        last = last_to_run(tasks)
        if last is None:
            has_left = service.name in followed
        else:
            was_stopped = last.status.state in (TaskState.RUNNING, TaskState.SHUTDOWN) or is_evicted(last)
            has_left = was_stopped and last.node_id == node.id
        if has_left:
            found.append(service)
    return sorted(found, key=lambda service: service.name)


def is_stranded(state: ClusterState, service: Service) -> bool:
    """Return whether no task of the service is on its way to running on any node."""
    live = (task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
    return not any(TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING for task in live)


def held_services(state: ClusterState, services: Iterable[Service]) -> list[str]:
    """Return the names of the routed services whose requests wait for these `vacated` ones."""
    names = set()
    for service in services:
        if service.view.routes:
            names.add(service.name)
        if gap_tasks(state, service.id):
            names |= {routed.name for routed in routed_in_front(state, service)}
    return sorted(names)


def _with_node_wait(departure: Departure, wait: node_waits.NodeWait) -> Departure:
    """Add why the node does not stop the task."""
    if not wait.text:
        return departure
    departure = replace(departure, detail=f"{departure.detail}; the old task {wait.text}")
    if wait.is_stalled:
        return replace(departure, error=f"it {wait.text}", reason=DepartureReason.NODE_PROBLEM)
    return departure


def _why_it_stays(now: int, state: ClusterState, slot: Slot, task: Task) -> _Obstacle:
    """Return why the displaced task is not expected to leave without a person's help, if so."""
    service = state.services[task.service_id]
    new = slot.newest
    if replicas.served_beside(state, task):
        return _Obstacle(replica_notes.switchover_obstacle(state, task))
    if drainer.is_held_by_volume(state, service, task):
        return _Obstacle(
            "no other node can take its volume, and nothing else serves its routes",
            DepartureReason.SERVES_ROUTES,
        )
    if moves.is_bounded(service) or not (
        moves.is_unfinished_move(new) or drainer.has_run_out_of_attempts(slot)
    ):
        return _Obstacle()
    failed = new if is_failure(new) else state.tasks.get(new.replaces)
    has_lasted = now > int(new.labels[moves.STARTED_LABEL]) + MAX_FAILING_TIME
    if failed is not None and is_failure(failed) and (has_lasted or drainer.has_run_out_of_attempts(slot)):
        return _Obstacle(
            f"its replacement failed on node {node_name(state, failed.node_id)}: {failure_message(failed)}"
        )
    if new.desired > TaskState.RUNNING:
        return _Obstacle()
    if new.status.state < TaskState.ASSIGNED:
        is_due = now > new.created_at + PLACEMENT_TIMEOUT
        if is_due and moves.would_leave_routes_unserved(state, service):
            return _Obstacle(
                f"nothing else serves its routes, and its replacement has nowhere to go: {new.status.err}",
                DepartureReason.SERVES_ROUTES,
            )
    elif now > moves.deadline(service, new) + 2 * SECOND:  # the drainer acts within a second, if at all
        return _Obstacle(f"its replacement is not running: {'; '.join(task_report(state, slot, new).waits)}")
    return _Obstacle()


def _volume_departures(state: ClusterState, node: Node) -> Iterator[Departure]:
    if is_reachable(node) and not is_usable(node):
        for name, detail, error in replica_notes.departures(state, node.id):
            yield Departure(f"volume {name}", False, "", detail, error=error)
    for volume in filter(is_moving, state.volumes_on(node.id)):
        assert volume.move is not None
        is_stuck = volume.move.phase == "failed" and len(volume.move.failed_on) >= MAX_MOVE_RETRIES
        error = volume.move.error if is_stuck else ""
        yield Departure(f"volume {volume.name}", False, "", describe_move(state, volume), error=error)


def _departure(state: ClusterState, slot: Slot | None, task: Task, replacement: Task | None) -> Departure:
    left = not holds_resources(task.status.state)
    name = f"{task.service_name}.{task.slot}" if isinstance(task.slot_key, int) else task.service_name
    departure = partial(Departure, name, left, service=task.service_name)
    if left:
        detail = "stopped"
    elif task.desired > TaskState.RUNNING:
        detail = "stopping"
    else:
        detail = "running"
    if slot is None or replacement is None:
        waiting = (
            "running while its volume is copied" if moving_volume(state, task) else "waiting for its turn"
        )
        is_running = not left and task.desired <= TaskState.RUNNING
        return departure("", waiting if is_running else detail)
    status = replacement.status
    target = state.nodes.get(replacement.node_id)
    if target is None:
        problem = f"has nowhere to go: {status.err or 'not scheduled yet'}"
        detail += f"; its replacement {'waits for its volume' if moving_volume(state, task) else problem}"
        return departure(status.state.api_name, detail)
    detail += f"; its replacement is {status.state.api_name} on node {target.hostname}"
    waits = task_report(state, slot, replacement).waits
    if (previous := state.tasks.get(replacement.replaces)) is not None and is_failure(previous):
        waits += (f"the previous attempt ended with {describe_cause(previous)}",)
    return departure(status.state.api_name, detail, waits)
