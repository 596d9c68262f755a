"""Handover from the tasks that were kept after a restore (see `admission.adoption`) to their replacements.

A kept task is released once its replacement runs. If the two must not run together, it is released once the
replacement's container has been created, and the replacement starts when it has stopped.
"""

from msgspec.structs import replace

from swarmpy.model.labels.devices import NOTHING, request_of
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import ADOPTED_LABEL, RELEASED, Service, Task
from swarmpy.plan.allocator.attachments import cluster_attachments
from swarmpy.plan.nodes.status import awaited_nodes, is_reachable, is_shutting_down
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import Slot, new_task
from swarmpy.plan.types import Plan, earliest
from swarmpy.plan.volumes import data
from swarmpy.plan.volumes.mounts import mounts_volume, task_volumes
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def hand_over(now: int, state: ClusterState, service: Service | None, slot_index: SlotIndex) -> Plan:
    """Start the prepared replacements of the service's kept tasks, and release the tasks that have one."""
    kept = sorted(slot_index.kept.values(), key=lambda task: (task.slot_key, task.id))
    if service is None:
        return Plan(tuple(_release(task, "its service was removed") for task in kept))
    slots = [slot_index.slots[slot_key] for slot_key in slot_index.filled]
    parallelism = service.view.update.parallelism or len(slots)
    turns = parallelism - sum(map(_is_interrupted, slots))
    # A node that has not reconnected sends traffic to the tasks that it knows, and to no replacement.
    waiting = bool(awaited_nodes(state))
    changes: dict[str, Change] = {}
    wake_times: list[int] = []
    for old in kept:
        live = slot_index.slots[old.slot_key].live
        new = live[-1] if live else None
        if reason := _must_stop(state, old, new):
            changes[old.id] = _release(old, reason)
        elif waiting and old.networks and slots:
            continue
        elif new is None:
            if _is_surplus(state, service, slots, old):
                changes[old.id] = _release(old, "the service has all its replicas without it")
        elif _serves(state, new):
            changes[old.id] = _release(old, f"task {new.name} is running")
        elif (new.desired, new.status.state) != (TaskState.READY, TaskState.READY):
            changes |= _prepared_first(now, state, service, slot_index.slots[old.slot_key])
        elif new.not_before > now:
            wake_times.append(new.not_before)
        elif _may_overlap(state, old, new):
            started = replace(new, desired=TaskState.RUNNING)
            changes[new.id] = Put(started, f"task {new.name} may start beside task {old.name}")
        elif turns > 0:
            turns -= 1
            changes[old.id] = _release(old, f"task {new.name} is prepared")
    return Plan(tuple(changes.values()), earliest(wake_times))


def _prepared_first(now: int, state: ClusterState, service: Service, slot: Slot) -> dict[str, Change]:
    """Exchange an unassigned replacement that is meant to start at once for one that waits for the handover.
    The scheduler would keep it from the kept task's volumes, so each would wait for the other.
    """
    new = slot.live[0]
    if len(slot.live) > 1 or new.desired is not TaskState.RUNNING or new.node_id:
        return {}
    ready = new_task(now, state, service, slot, origin="kept", desired=TaskState.READY, replaces=new.replaces)
    cause = "its slot has a kept task"
    return {new.id: Delete("task", new.id, cause), ready.id: Put(ready, cause)}


def _release(task: Task, reason: str) -> Put:
    return Put(replace(task, labels={ADOPTED_LABEL: RELEASED}), f"task {task.name} may stop: {reason}")


def _must_stop(state: ClusterState, old: Task, new: Task | None) -> str:
    """Return why the kept task cannot wait for its turn, or ""."""
    if is_shutting_down(state.nodes.get(old.node_id)):
        return "its host is shutting down"
    if (service := state.services.get(old.service_id)) is not None and service.halted_by:
        return "its stack's data is being rolled back"
    for volume in state.held_volumes():
        if volume.node_id == old.node_id and mounts_volume(state, old, volume):
            return f"volume {volume.name} is held"
    if (
        new is not None
        and new.desired is TaskState.RUNNING
        and _is_prepared(new)
        and not _may_overlap(state, old, new)
    ):
        return f"task {new.name} is starting"
    return ""


def _may_overlap(state: ClusterState, old: Task, new: Task) -> bool:
    """Return whether the tasks share nothing that only one may have: storage, a host's port or a device."""
    mounts = (*data.classify(state, old), *data.classify(state, new))
    return not (
        any(mount.is_reused for mount in mounts)
        or _has_host_port(new)
        or len(cluster_attachments(new.view.networks)) < len(new.view.networks)  # the host's network
        or any(not attachment.addresses for attachment in new.networks)
        or request_of(new.view.container.labels) != NOTHING
        or new.generic
    )


def _is_prepared(task: Task) -> bool:
    return TaskState.READY <= task.status.state <= TaskState.RUNNING


def _serves(state: ClusterState, task: Task) -> bool:
    node = state.nodes.get(task.node_id)
    confirmed = node is not None and is_reachable(node) and not node.description.unconfirmed
    return confirmed and task.status.state is TaskState.RUNNING


def _is_interrupted(slot: Slot) -> bool:
    """Return whether the slot counts against the parallelism: it has lost its task, and the next one has not
    come up. A replacement that crashes therefore leaves the other kept tasks running.
    """
    if slot.kept or any(task.status.state is TaskState.RUNNING for task in slot.live):
        return False
    # A slot that has found no node since the restore may never find one.
    unplaced = all(task.status.state is TaskState.PENDING for task in slot.live)
    return not unplaced or any(ADOPTED_LABEL in task.labels or exited_on_its_own(task) for task in slot.tasks)


def _is_surplus(state: ClusterState, service: Service, slots: list[Slot], old: Task) -> bool:
    """Return whether the service can do without a kept task whose slot it does not fill."""
    if service.awaits_start or len(slots) < (mode_of(service).replicas(service) or 0):
        return False
    return all(
        any(_serves(state, new) or _is_in_the_way(state, old, new) for new in slot.live)
        or (slot.kept and not any(map(_is_prepared, slot.live)))
        for slot in slots
    )


def _is_in_the_way(state: ClusterState, old: Task, new: Task) -> bool:
    """Return whether `new`, of another slot, is starting but needs a volume or a host port that `old` has."""
    if new.node_id != old.node_id or new.desired is not TaskState.RUNNING or not _is_prepared(new):
        return False
    shared = task_volumes(state, old, old.node_id).keys() & task_volumes(state, new, new.node_id)
    return bool(shared) or _has_host_port(new)


def _has_host_port(task: Task) -> bool:
    return any(port.publish_mode == "host" and port.published_port for port in task.endpoint_view.ports)
