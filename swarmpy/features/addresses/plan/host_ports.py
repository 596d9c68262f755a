"""Ports with `mode=host`, which answer on a floating address only while its holder has the task."""

from collections.abc import Iterator

from swarmpy.features.addresses.plan.members import members_of
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.problem_types import Facts, Problem
from swarmpy.plan.releases.history import stack_of
from swarmpy.plan.volumes.waits import listed
from swarmpy.state.cluster_state import ClusterState

_FIX = "if clients use that address, publish the port without mode=host, or make the service global"


def _gap(state: ClusterState, service: Service) -> str:
    """Say on which floating address the service's ports may not answer, or return ""."""
    ports = [
        str(one.published_port)
        for one in service.view.ports
        if one.publish_mode == "host" and one.published_port
    ]
    if not ports:
        return ""
    serving = {task.node_id for task in state.tasks_of(service.id) if task.desired == TaskState.RUNNING}
    for address in state.addresses:
        others = [node.hostname for node, _ in members_of(state, address) if node.id not in serving]
        if others and serving:
            where = f"{address.name} while that is on {listed(others)}"
            return f"port {listed(ports)} has mode=host, and does not answer on {where}"
    return ""


def notes(_now: int, state: ClusterState, service: Service) -> Iterator[str]:
    """Yield the line for `swarmpy explain`."""
    if gap := _gap(state, service):
        yield f"{gap}: {_FIX}"


def risks(facts: Facts) -> Iterator[Problem]:
    """Yield the services that a possible holder of a floating address does not run."""
    for service in facts.state.services:
        if gap := _gap(facts.state, service):
            yield Problem(
                kind="address-port",
                subject=service.id,
                name=service.name,
                severity="warning",
                label="Not on the floating address",
                detail=gap,
                fix=_FIX,
                link=f"services/{service.id}",
                stack=stack_of(service),
            )
