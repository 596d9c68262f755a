"""Conversion of the Engine's container listing to planner input and sandboxes."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from swarmpy.model.ids import ID_LENGTH
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask, RunningTask
from swarmpy.model.objects import Attachment, TaskStatus
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.plan.agent.tasks.container import NODE_LABEL, TASK_NAME_LABEL
from swarmpy.plan.agent.tasks.model import Container, Create
from swarmpy.ports import ObservedContainer


@dataclass(frozen=True, slots=True)
class Sandbox:
    """A running container's network namespace path, Engine endpoint IDs and host-mode ports."""

    path: str
    endpoints: tuple[str, ...]
    ports: tuple[tuple[str, int, int], ...] = ()


def to_container(container: ObservedContainer) -> Container:
    """Return the planner's view of an observed container."""
    return Container(
        id=container.id,
        name=container.name,
        state=container.state,
        labels=container.labels,
        hostname=container.hostname,
        pid=container.pid,
        exit_code=container.exit_code,
        error=container.error,
        oom_killed=container.oom_killed,
        health=container.health,
        health_log=container.health_log if container.health == "unhealthy" else "",
        health_grace=container.health_grace,
        started_at=container.started_at,
        finished_at=container.finished_at,
        ports=container.ports,
        image_volumes=container.image_volumes,
        anonymous_volumes=container.anonymous_volumes,
        covered_volumes=container.covered_volumes,
        image_id=container.image_id,
        exposed_ports=container.exposed_ports,
        unlimited_logs=container.log_driver.is_unlimited,
        written_volumes=container.written_volumes,
        networks=tuple(name for name, _ in container.networks),
    )


def created_container(container_id: str, action: Create) -> Container:
    """Return a newly created container as the next listing will show it."""
    labels = action.config.get("Labels")
    assert isinstance(labels, Mapping)
    return Container(
        container_id,
        "created",
        labels,
        networks=tuple(connection.network for connection in action.connections),
    )


def running_sandboxes(
    containers: Iterable[ObservedContainer],
    key: Callable[[ObservedContainer], str] = lambda item: item.task_id,
) -> dict[str, Sandbox]:
    """Return the sandboxes of running containers, by task ID unless `key` is given."""
    return {
        key(container): Sandbox(
            container.sandbox if container.pid else "",
            tuple(endpoint_id for _, endpoint_id in container.networks if endpoint_id),
            container.ports,
        )
        for container in containers
        if container.state in ("running", "paused", "restarting")
    }


def running_task(container: ObservedContainer) -> RunningTask:
    """Reconstruct a running task from its container. The template and the endpoint spec are left empty."""
    labels = container.labels
    slot = labels.get(TASK_NAME_LABEL, "").rpartition(".")[0].rpartition(".")[2]
    networks = tuple(
        Attachment(
            network_id=options[OPTION_PREFIX + "network"],
            addresses=tuple(options.get(OPTION_PREFIX + "addresses", "").split(",")),
        )
        for options in container.options.values()
        if OPTION_PREFIX + "network" in options
    )
    task = AssignedTask(
        id=container.task_id,
        service_id=labels.get("com.docker.swarm.service.id", ""),
        service_name=labels.get("com.docker.swarm.service.name", ""),
        node_id=labels.get(NODE_LABEL, ""),
        slot=int(slot) if slot.isdecimal() and len(slot) < ID_LENGTH else 0,
        template="",
        endpoint="",
        desired=TaskState.RUNNING,
        networks=networks,
    )
    status = TaskStatus(state=TaskState.RUNNING, at=container.started_at, container_id=container.id)
    return RunningTask(task=task, status=status, image=container.image)
