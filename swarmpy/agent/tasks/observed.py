"""What the worker takes from the Engine's report.

What belongs here: the part of an observed container that planning looks at, and where containers' network
namespaces are. What does not: asking for it (worker.py), judging it (plan/agent/tasks/reconcile).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass

from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.agent.tasks.model import Container, Create
from swarmpy.ports import ContainerSeen


@dataclass(frozen=True, slots=True)
class Sandbox:
    """A running container's namespace, and the Engine's endpoints in it."""

    path: str
    endpoints: tuple[str, ...]


def seen(container: ContainerSeen) -> Container:
    """The part of an observed container that planning looks at."""
    return Container(
        id=container.id,
        state=container.state,
        labels=container.labels,
        pid=container.pid,
        exit_code=container.exit_code,
        error=container.error,
        oom_killed=container.oom_killed,
        health=container.health,
        started_at=container.started_at,
        ports=container.ports,
        networks=tuple(name for name, _ in container.networks),
    )


def made(container_id: str, action: Create) -> Container:
    """What a look will show of a container that was just made."""
    labels = action.config.get("Labels")
    assert isinstance(labels, Mapping)
    return Container(
        container_id, "created", labels, networks=tuple(one.network for one in action.connections)
    )


def sandboxes(
    found: Iterable[ContainerSeen],
    key: Callable[[ContainerSeen], str] = lambda one: one.labels.get(TASK_LABEL, ""),
) -> dict[str, Sandbox]:
    """Namespaces of running containers, by task id unless another `key` is given."""
    return {
        key(one): Sandbox(one.sandbox if one.pid else "", tuple(end for _, end in one.networks if end))
        for one in found
        if one.state in ("running", "paused", "restarting")
    }
