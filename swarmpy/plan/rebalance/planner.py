"""The rebalance plan: which tasks move to which nodes and in what order, and what stays and why."""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field

from swarmpy.model.commands import RebalanceServices
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import RebalanceMove, RebalanceStatus, Service, Task
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.orchestrator.slots import service_slots, spec_parts
from swarmpy.plan.rebalance import obstacles
from swarmpy.plan.rebalance.layout import Layout, Replicas, even_out
from swarmpy.plan.rebalance.progress import is_running, track
from swarmpy.plan.scheduler.filters import Requirements, has_capacity, placement_requirements
from swarmpy.state.cluster_state import ClusterState

MAX_MOVES = 2000
"""The most moves in one request, which must fit into a Raft entry."""


@dataclass(slots=True)
class ServicePlan:
    """The plan for one service.

    `skipped` says why none of its tasks moves, and `staying` says by slot why a single task does not.
    """

    service: Service
    skipped: str = ""
    staying: dict[int, str] = field(default_factory=dict)
    moves: list[RebalanceMove] = field(default_factory=list)


def plan_named(state: ClusterState, services: Sequence[Service]) -> list[ServicePlan]:
    """Plan for services that the user named. Raises ClusterError if one cannot be rebalanced, or not now."""
    for service in services:
        if reason := obstacles.wrong_mode(service):
            raise InvalidArgument(f"cannot rebalance {service.name}: {reason}; name replicated services only")
        if reason := obstacles.busy(state, service):
            raise FailedPrecondition(
                f"cannot rebalance {service.name}: {reason}; try again when 'swarmpy explain {service.name}' "
                "shows that it has converged"
            )
    return _plan(state, services, totals=False)


def plan_all(state: ClusterState) -> list[ServicePlan]:
    """Plan for all services, and even out the total number of tasks per node as well."""
    return _plan(state, list(state.services), totals=True)


def as_command(plans: Sequence[ServicePlan], request_id: str = "") -> RebalanceServices:
    """Return the command that starts the plans' moves."""
    statuses = {
        plan.service.id: RebalanceStatus(
            spec_version=plan.service.spec_version,
            replicas=plan.service.view.replicas,
            moves=tuple(plan.moves),
        )
        for plan in plans
        if plan.moves
    }
    return RebalanceServices(request_id=request_id, plans=statuses)


def held_back(state: ClusterState, service: Service) -> str:
    """Return which setting keeps the service's tasks in place although they are uneven, or ""."""
    if obstacles.wrong_mode(service) or not (reason := obstacles.tied_to_nodes(state, service)):
        return ""
    live = (task for task in state.tasks_of(service.id) if task.desired <= TaskState.RUNNING)
    tasks = [task for task in live if not obstacles.immovable(state, task)]
    uneven = len(tasks) > 1 and Replicas(Layout(state), requirements(state, service), tasks).improve()
    return reason if uneven else ""


def requirements(state: ClusterState, service: Service) -> Requirements:
    """Return what a new task of the service needs from its node."""
    return placement_requirements(summarize_networks(state), *spec_parts(service.spec))


def _plan(state: ClusterState, services: Sequence[Service], *, totals: bool) -> list[ServicePlan]:
    plans = {item.id: ServicePlan(item) for item in sorted(services, key=lambda item: item.name)}
    layout = _settled_layout(state)
    searched = [
        Replicas(layout, requirements(state, plan.service), movable)
        for plan in plans.values()
        if (movable := _movable_tasks(state, plan))
    ]
    even_out(layout, searched, totals=totals)
    waiting = [(task, target, item.required) for item in searched for task, target in _net_moves(item)]
    layout = _settled_layout(state)
    order = 0
    while waiting:  # order the moves so that each one fits once those before it are done
        blocked = []
        for task, target, required in waiting:
            if order == MAX_MOVES or not has_capacity(required, layout.infos[target], task.service_id):
                blocked.append((task, target, required))
                continue
            layout.move(task, task.node_id, target)
            order += 1
            plans[task.service_id].moves.append(
                RebalanceMove(order=order, slot=task.slot, task=task.id, source=task.node_id, target=target)
            )
        if len(blocked) == len(waiting):
            break
        waiting = blocked
    for task, target, _ in waiting:
        plans[task.service_id].staying[task.slot] = (
            f"one rebalance moves at most {MAX_MOVES} tasks; run it again"
            if order == MAX_MOVES
            else f"node {state.nodes[target].hostname} has no room until one of its own tasks stops"
        )
    return list(plans.values())


def _settled_layout(state: ClusterState) -> Layout:
    """Return the layout once stopping tasks have stopped and running rebalances have finished."""
    layout = Layout(state)
    for task in state.tasks:
        if task.desired > TaskState.RUNNING:
            layout.remove(task.id, task.node_id)
    for service in filter(is_running, state.services):
        for item in track(state, service):
            if item.old is not None and item.move.target in layout.infos:
                if item.new is not None:
                    layout.remove(item.new.id, item.new.node_id)
                layout.move(item.old, item.move.source, item.move.target)
    return layout


def _movable_tasks(state: ClusterState, plan: ServicePlan) -> list[Task]:
    """Return the service's tasks that may move, and record in `plan` why the others stay."""
    service = plan.service
    plan.skipped = (
        obstacles.wrong_mode(service)
        or obstacles.opted_out(service)
        or obstacles.tied_to_nodes(state, service)
        or obstacles.busy(state, service)
        or ("it is already being rebalanced" if is_running(service) else "")
    )
    if plan.skipped:
        return []
    movable = []
    for slot in service_slots(state, service):
        if not (live := slot.live):
            continue
        reason = "it is being replaced" if len(live) > 1 else obstacles.immovable(state, live[0])
        if reason:
            plan.staying[live[0].slot] = reason
        else:
            movable.append(live[0])
    return movable


def _net_moves(replicas: Replicas) -> Iterator[tuple[Task, str]]:
    """Yield (task, target) for the differences in the counts. Tasks that only swapped places stay."""
    placed = [(task, node_id) for node_id, tasks in replicas.movable.items() for task in tasks]
    surplus = Counter(task.node_id for task, _ in placed)
    surplus.subtract(node_id for _, node_id in placed)
    targets = sorted((-surplus).elements())
    for task, node_id in sorted(placed, key=lambda pair: pair[0].slot):
        if node_id != task.node_id and surplus[task.node_id] > 0:
            surplus[task.node_id] -= 1
            yield task, targets.pop()
