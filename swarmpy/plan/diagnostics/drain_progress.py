"""Progress of a node update: the tasks that have yet to leave the node, and their replacements."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Node, Task
from swarmpy.plan.diagnostics.explain import task_report
from swarmpy.plan.diagnostics.failures import describe_cause, is_failure
from swarmpy.plan.nodes.status import is_usable
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, service_slots
from swarmpy.plan.volumes.mounts import is_moving, moving_volume
from swarmpy.plan.volumes.notes import describe_move
from swarmpy.state.snapshot import ClusterState

MAX_MOVE_RETRIES = 2
"""Retries of a volume move that a client waits for. The leader goes on trying."""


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
    """Why a volume has repeatedly failed to move."""


def departures(state: ClusterState, node: Node) -> list[Departure]:
    """Return the slots that are leaving the node, and those that left and are not running elsewhere yet.

    The node's volumes that are being moved follow them.
    """
    leaving = [
        task for task in state.tasks_on(node.id)
        if task.desired > TaskState.RUNNING or is_evicted(task) or not is_usable(node)
    ]  # fmt: skip
    slots: dict[tuple[str, SlotKey], Slot] = {
        (service_id, slot.slot_key): slot
        for service_id in {task.service_id for task in leaving}
        if (service := state.services.get(service_id)) is not None
        for slot in service_slots(state, service)
    }
    found: dict[str, Departure] = {}
    # A task that is still on the node takes precedence over its slot's history.
    for task in sorted(leaving, key=lambda item: holds_resources(item.status.state)):
        slot = slots.get((task.service_id, task.slot_key))
        elsewhere = [other for other in slot.live if other.node_id != node.id] if slot else []
        departure = _departure(state, slot, task, elsewhere[-1] if elsewhere else None)
        was_moved = task.status.state == TaskState.SHUTDOWN or is_evicted(task)
        if not departure.left or (was_moved and departure.replacement not in ("", "running")):
            found[departure.name] = departure
    return [*(found[name] for name in sorted(found)), *_volume_departures(state, node)]


def _volume_departures(state: ClusterState, node: Node) -> Iterator[Departure]:
    for volume in filter(is_moving, state.volumes_on(node.id)):
        assert volume.move is not None
        is_stuck = volume.move.phase == "failed" and len(volume.move.failed_on) >= MAX_MOVE_RETRIES
        error = volume.move.error if is_stuck else ""
        yield Departure(f"volume {volume.name}", False, "", describe_move(state, volume), error=error)


def _departure(state: ClusterState, slot: Slot | None, task: Task, replacement: Task | None) -> Departure:
    left = not holds_resources(task.status.state)
    name = f"{task.service_name}.{task.slot}" if isinstance(task.slot_key, int) else task.service_name
    detail = "stopped" if left else "stopping" if task.desired > TaskState.RUNNING else "running"
    if slot is None or replacement is None:
        waiting = (
            "running while its volume is copied" if moving_volume(state, task) else "waiting for its turn"
        )
        return Departure(name, left, "", waiting if detail == "running" else detail)
    status, target = replacement.status, state.nodes.get(replacement.node_id)
    if target is None:
        problem = f"has nowhere to go: {status.err or 'not scheduled yet'}"
        detail += f"; its replacement {'waits for its volume' if moving_volume(state, task) else problem}"
        return Departure(name, left, status.state.api_name, detail)
    detail += f"; its replacement is {status.state.api_name} on node {target.hostname}"
    waits = task_report(state, slot, replacement).waits
    if (previous := state.tasks.get(replacement.replaces)) is not None and is_failure(previous):
        waits += (f"the previous attempt ended with {describe_cause(previous)}",)
    return Departure(name, left, status.state.api_name, detail, waits)
