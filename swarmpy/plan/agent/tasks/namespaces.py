"""The node's decisions about containers that join the namespaces of another task's container.

The task that joins is the sharer, and the other is its owner. A sharer runs only while its owner's process
does. It starts after the owner and is stopped before it, because a VPN client that exits removes its routes
and its firewall. The node keeps this order without the leader.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from swarmpy.model.labels import dependencies
from swarmpy.model.labels.devices import request_of
from swarmpy.model.labels.namespaces import IPC, NETWORK, PID, Shared, shared_by
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.specs import template_view
from swarmpy.plan.agent.tasks import lifecycle_hooks
from swarmpy.plan.agent.tasks.model import Action, Container, LocalTask, Stop, WorkerState

JOINED_LABEL = "io.swarmpy.joined-container"
"""The label on a sharer's container that holds the ID of its owner's container."""
_MODES = {NETWORK: "NetworkMode", PID: "PidMode", IPC: "IpcMode"}


def _shared(task: AssignedTask) -> Shared:
    return shared_by(template_view(task.template).container.labels)


def _owner_container(node_state: WorkerState, local: LocalTask) -> Container | None:
    joins = local.assigned.joins
    return next((one for one in node_state.containers if joins and one.task_id == joins and one.alive), None)


def describe_wait(node_state: WorkerState, local: LocalTask) -> str:
    """Return why a task's container may not be created or started yet, or ""."""
    name = _shared(local.assigned).owner
    if not name:
        return ""
    owner = node_state.tasks.get(local.assigned.joins)
    container = _owner_container(node_state, local)
    is_up = container is not None and container.state == "running" and container.network_ready
    if owner is None or not is_up or owner.stop_reason or _runs_hooks(owner):
        return f"waiting for {name} to start"
    if (
        container
        and container.health not in ("", "healthy")
        and _needs_health(local.assigned, owner.assigned)
    ):
        return f"waiting for {name} to be healthy"
    return ""


def _runs_hooks(owner: LocalTask) -> bool:
    return owner.status.state < TaskState.RUNNING and bool(lifecycle_hooks.describe_wait(owner))


def _needs_health(task: AssignedTask, owner: AssignedTask) -> bool:
    """Return whether a sharer must wait for its owner to be healthy.

    It must if it declares that dependency, or joins the network of an owner that can change routes. Such an
    owner may be a VPN, whose health check shows that its tunnel is up. Any other owner is not awaited,
    because its health check may need the sharer.
    """
    if dependencies.from_labels(task.service_labels).get(owner.service_name.lower()) == dependencies.HEALTHY:
        return True
    spec = template_view(owner.template).container
    added = {name.upper().removeprefix("CAP_") for name in spec.capability_add}
    can_route = request_of(spec.labels).privileged or not added.isdisjoint({"NET_ADMIN", "ALL"})
    return can_route and NETWORK in _shared(task).namespaces


def with_owner(node_state: WorkerState, local: LocalTask, body: dict[str, Any]) -> dict[str, Any]:
    """Return a create request with the namespaces that the task joins."""
    if (owner := _owner_container(node_state, local)) is None:
        return body
    modes = {_MODES[name]: f"container:{owner.id}" for name in _shared(local.assigned).namespaces}
    return body | {
        "HostConfig": body["HostConfig"] | modes,
        "Labels": body["Labels"] | {JOINED_LABEL: owner.id},
    }


def joins_another(node_state: WorkerState, local: LocalTask, container: Container) -> bool:
    """Return whether a container that is yet to start was created for another container of its owner."""
    owner = _owner_container(node_state, local)
    return owner is not None and container.labels.get(JOINED_LABEL) != owner.id


def must_leave(now: int, node_state: WorkerState, local: LocalTask, container: Container | None) -> bool:
    """Return whether a sharer's task ends, because the namespaces that it joins are gone or about to go."""
    if not _shared(local.assigned).owner:
        return False
    if container is None or container.state == "created":
        return _has_ended(node_state, local.assigned.joins)
    joined = container.labels.get(JOINED_LABEL)
    owner = next((one for one in node_state.containers if one.id == joined), None)
    if 0 < container.started_at < node_state.booted_at:
        return False  # that is reported as a reboot
    if owner is None or not owner.alive or 0 < container.started_at < owner.started_at <= now:
        return True  # a container that starts again has new namespaces
    task = node_state.tasks.get(owner.task_id)
    return _has_ended(node_state, owner.task_id) or bool(task and task.stop_reason)


def _has_ended(node_state: WorkerState, task_id: str) -> bool:
    """Return whether the owner's task has ended or been told to.

    The leader knows of these cases too, so it gives the next sharer another task to join.
    """
    task = node_state.tasks.get(task_id)
    if task is None:
        return node_state.complete
    return task.unassigned or task.status.state in TERMINAL or task.assigned.desired >= TaskState.SHUTDOWN


def sharers_first(node_state: WorkerState, actions: Iterable[Action]) -> tuple[Action, ...]:
    """Return the actions without the stops of containers that a sharer still runs in, or is starting in."""
    actions = tuple(actions)
    if not any(isinstance(one, Stop) for one in actions):
        return actions
    busy = {one.labels[JOINED_LABEL] for one in node_state.containers if _is_active_sharer(node_state, one)}
    return tuple(one for one in actions if not (isinstance(one, Stop) and one.container_id in busy))


def _is_active_sharer(node_state: WorkerState, container: Container) -> bool:
    if JOINED_LABEL not in container.labels:
        return False
    local = node_state.tasks.get(container.task_id)
    if local is not None and not _shared(local.assigned).owner:
        return False  # the label comes from its image, so this is no sharer
    return container.alive or container.task_id in node_state.in_flight


def interdependent(tasks: Mapping[str, LocalTask], containers: Iterable[Container]) -> set[str]:
    """Return the IDs of the containers whose plan depends on another's."""
    sharers = (one for one in containers if JOINED_LABEL in one.labels)
    active = (one for one in sharers if one.alive or _is_unfinished(tasks.get(one.task_id)))
    return {key for one in active for key in (one.id, one.labels[JOINED_LABEL])}


def _is_unfinished(local: LocalTask | None) -> bool:
    return local is not None and local.status.state not in TERMINAL
