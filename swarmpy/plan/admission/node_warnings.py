"""Warnings for node updates that are admitted, but have consequences that the user may not expect."""

from collections.abc import Callable, Iterable, Iterator

from msgspec.structs import replace

from swarmpy.model.lifecycle import Availability, NodeState, Role, TaskState, holds_resources
from swarmpy.model.objects import Node, Task
from swarmpy.plan import constraints
from swarmpy.plan.nodes.status import availability, is_reachable
from swarmpy.plan.orchestrator import moves
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.scheduler import capacity
from swarmpy.plan.volume_lifecycle.notes import departure_warnings
from swarmpy.plan.volume_lifecycle.relocation import must_leave
from swarmpy.plan.volumes import replicas
from swarmpy.state.cluster_state import ClusterState

Check = Callable[[ClusterState, Node, Node], Iterable[str]]
"""Takes the state before the change, the stored node, and the new one with the role that it will get."""


def displaced_tasks(state: ClusterState, node: Node) -> list[Task]:
    """Return the live tasks that must leave the updated `node` for its availability, labels or role."""
    mode = availability(node)
    drained = mode == Availability.DRAIN
    return [
        task
        for task in state.tasks_on(node.id)
        if task.desired <= TaskState.RUNNING
        and holds_resources(task.status.state)
        and task.service_id in state.services
        and mode != Availability.PAUSE
        and (drained or not constraints.node_matches(task.view.placement.constraints, node))
    ]


def _nowhere_to_go(state: ClusterState, _old: Node, new: Node) -> Iterator[str]:
    """Warn about replicas that will stop without a replacement. Each service is estimated on its own."""
    by_service: dict[str, list[Task]] = {}
    for task in displaced_tasks(state, new):
        if isinstance(task.slot_key, int):
            by_service.setdefault(task.service_id, []).append(task)
    if not by_service:
        return
    nodes = [new if node.id == new.id else node for node in state.nodes]
    for tasks in sorted(by_service.values(), key=lambda items: items[0].service_name):
        service = state.services[tasks[0].service_id]
        if tasks[0].view.restart_policy.condition == "none":
            yield (
                f"service {service.name}: its tasks on node {new.hostname} will stop and will not be "
                "replaced, because its restart condition is none"
            )
            continue
        sample = new_task(state.at, state, service, tasks[0].slot_key, origin="estimate")
        room = capacity.estimate(
            state, sample, len(tasks), nodes, lambda task: task.desired > TaskState.RUNNING
        )
        if room.count < len(tasks):
            left = len(tasks) - room.count
            which = "its task" if len(tasks) == 1 else f"its {len(tasks)} tasks"
            which = f"{left} of {which}" if room.count else which
            elsewhere = (task for task in state.tasks_of(service.id) if task.node_id != new.id)
            is_last = not room.count and not any(task.status.state is TaskState.RUNNING for task in elsewhere)
            stays = is_last and service.view.routes and not moves.is_bounded(service)
            outcome = "keep serving its routes there" if stays else "stop, and stay pending"
            yield (
                f"service {service.name}: no other node can take {which} on node {new.hostname} "
                f"({room.reason}); {'it' if left == 1 else 'they'} will {outcome} "
                f"until a node fits: see 'swarmpy explain {service.name}'"
            )


def _is_drained_while_down(node: Node) -> bool:
    return not is_reachable(node) and availability(node) == Availability.DRAIN


def _volumes_left_behind(state: ClusterState, _old: Node, new: Node) -> list[str]:
    if _is_drained_while_down(new):
        return []
    return departure_warnings(state, new, displaced_tasks(state, new))


def _volumes_out_of_reach(state: ClusterState, old: Node, new: Node) -> Iterator[str]:
    """Say what the drain of a node that is down does to its data."""
    if _is_drained_while_down(old) or not _is_drained_while_down(new):
        return
    returned = replace(new, status=replace(new.status, state=NodeState.READY))
    for volume in state.volumes_on(new.id):
        is_used = any(user.slot and state.service_named(user.service) for user in volume.users)
        if is_used and replicas.active(state, volume.name) is None:
            outcome = "moves when that node is back" if must_leave(state, volume, returned) else "stays there"
            yield f"volume {volume.name} is out of reach on node {new.hostname}, and {outcome}"


CHECKS: tuple[Check, ...] = (_nowhere_to_go, _volumes_left_behind, _volumes_out_of_reach)


def node_warnings(state: ClusterState, old: Node, new: Node) -> tuple[str, ...]:
    """Return the warnings of all checks for a node that is updated."""
    new = replace(new, role=Role[new.view.role.upper()])
    return tuple(warning for check in CHECKS for warning in check(state, old, new))
