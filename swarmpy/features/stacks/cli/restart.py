"""`swarmpy stack restart`: `service restart` for a stack's services, in their order of dependency."""

from graphlib import TopologicalSorter
from typing import Any

from swarmpy.cli.commands.service.restart import restart_all
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.features.stacks.cli.handlers import list_stack_objects
from swarmpy.model.labels import dependencies

_ENDED = ("complete", "shutdown", "failed", "rejected", "remove", "orphaned")

Service = dict[str, Any]


def restart(parsed: ParsedArgs) -> int:
    """Restart each service once those that it depends on have converged. A failure leaves the rest alone."""
    client = Client(parsed.host)
    stack = parsed.args[0]
    services = list_stack_objects(client, stack, "/services")
    if not services:
        raise CommandError(f"stack {stack} not found: see 'swarmpy stack ls'")
    tasks = list_stack_objects(client, stack, "/tasks")
    live = {task["ServiceID"] for task in tasks if task["Status"]["State"] not in _ENDED}
    jobs = _jobs(services)
    for service in services:
        if (name := service["Spec"]["Name"]).lower() not in jobs and service["ID"] not in live:
            warn(f"{name} has no task, and is left alone: 'swarmpy service restart {name}' runs it again")
    for stage in stages(services):
        due = [one for one in stage if one["ID"] in live and one["Spec"]["Name"].lower() not in jobs]
        if restart_all(client, due, detach=False, quiet=parsed.get_bool("quiet")):
            raise CommandError(f"the remaining services of stack {stack} were not restarted")
    return 0


def _labels(service: Service) -> dict[str, str]:
    return service["Spec"].get("Labels") or {}


def _jobs(services: list[Service]) -> set[str]:
    """Return the lower-case names of the jobs, and of the services whose completion another waits for."""
    modes = {one["Spec"]["Name"].lower(): one["Spec"].get("Mode") or {} for one in services}
    conditions = (item for one in services for item in dependencies.from_labels(_labels(one)).items())
    awaited = {name for name, condition in conditions if condition == dependencies.COMPLETED}
    return awaited | {name for name, mode in modes.items() if mode.keys() & {"ReplicatedJob", "GlobalJob"}}


def stages(services: list[Service]) -> list[list[Service]]:
    """Group the services so that each depends only on those of earlier groups. Raises CommandError."""
    named = {service["Spec"]["Name"].lower(): service for service in services}
    graph = {name: named.keys() & dependencies.required(_labels(one)) for name, one in named.items()}
    if cycle := dependencies.find_cycle(graph):
        raise CommandError(dependencies.cycle_message(cycle))
    sorter = TopologicalSorter(graph)
    sorter.prepare()
    found = []
    while ready := sorted(sorter.get_ready()):
        found.append([named[name] for name in ready])
        sorter.done(*ready)
    return found
