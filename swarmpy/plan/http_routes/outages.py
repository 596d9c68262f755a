"""Routes that no task serves, and the one command to run about it."""

from dataclasses import dataclass

from swarmpy.model import status_text
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.text import first_few
from swarmpy.plan.http_routes.tables import task_ports
from swarmpy.plan.lookup.routes import cluster_routes
from swarmpy.plan.orchestrator.failures import is_current_failure, log_task
from swarmpy.plan.orchestrator.resumption import is_unsupervised
from swarmpy.plan.orchestrator.update_failures import (
    PAUSED,
    data_advice,
    downgrade_note,
    return_advice,
    rollback_command,
)
from swarmpy.plan.releases import history
from swarmpy.plan.volumes import checkpoints
from swarmpy.state.cluster_state import ClusterState

MAX_ADDRESSES = 3
"""The number of addresses that a message names."""


@dataclass(frozen=True, slots=True)
class Outage:
    """What does not answer, such as "nothing serves shop.test", and what to do, such as "run 'COMMAND'"."""

    summary: str
    advice: str


def serving_ports(state: ClusterState, service: Service) -> dict[int, list[int]]:
    """Return the port of each task that serves a route, by the route's `port`."""
    own = state.tasks_of(service.id)
    tasks = [one for one in own if one.status.state == one.desired == TaskState.RUNNING]
    tasks = tasks or [one for one in own if is_unsupervised(state, one)]
    overrides = [dict(task_ports(service, task)) for task in tasks]
    wanted = {route.port for route in service.view.routes}
    return {port: list(filter(None, (one.get(port, port) for one in overrides))) for port in wanted}


def find_outage(state: ClusterState, service: Service) -> Outage | None:
    """Return the outage of the service's routes, if there is one."""
    ports = serving_ports(state, service)
    unserved = [route for route in service.view.routes if route.needs_tasks and not ports[route.port]]
    in_effect = (
        {route for owner, route in cluster_routes(state) if owner.id == service.id} if unserved else ()
    )
    addresses = sorted({route.address.removesuffix("/") for route in unserved if route in in_effect})
    if not addresses:
        return None
    return Outage(f"nothing serves {first_few(addresses, MAX_ADDRESSES)}", _advice(state, service))


def _advice(state: ClusterState, service: Service) -> str:
    """Advise the command that ends the outage if one is known, and else the one that shows its cause."""
    update = service.update
    if not service.view.is_global and not service.view.replicas:
        return f"run 'swarmpy service scale {service.name}=1'"
    checkpoint = checkpoints.awaiting_repair(state, service)
    if checkpoint is not None and checkpoint.image == checkpoints.image_of(service.spec):
        return (
            f"if this version cannot read the migrated data, {checkpoints.restore_advice(state, checkpoint)}"
        )
    if (
        update is not None
        and update.state == PAUSED
        and not update.by_user
        and _can_roll_back(state, service)
    ):
        if note := downgrade_note(state, service, service.previous_spec):
            return note + data_advice(state, service)
        advice = f"run '{rollback_command(state, service)}'"
        if status_text.update_reason(update.message) != "may-have-migrated":
            return advice
        return f"if the previous version can still read its data, {advice}{return_advice(state, service)}"
    if any(log_task(task) and is_current_failure(service, task) for task in state.tasks_of(service.id)):
        return f"run 'swarmpy service logs {service.name}' to see why"
    return f"run 'swarmpy service ps --no-trunc {service.name}' to see why"


def _can_roll_back(state: ClusterState, service: Service) -> bool:
    if not (stack := history.stack_of(service)):
        return bool(service.previous_spec)
    latest = history.latest(state, stack)
    if latest is None or latest.restores:  # a rollback is what has just failed
        return False
    return history.last_successful(state, stack, latest.number) is not None
