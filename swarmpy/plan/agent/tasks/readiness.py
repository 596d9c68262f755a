"""Waiting for a program to listen: why a started container is not running yet.

A container without a health check would be running, and in traffic, as soon as its process exists; the first
requests would be refused, because the program does not listen yet. So a task that publishes TCP ports stays
starting until something listens on each of their target ports in its container's network namespace, or until
the bound has passed; then it is running all the same, as with Docker.
What belongs here: the decision, and what is known of a container's sockets. What does not: looking at them
(agent/tasks/readiness, ports.Sockets).
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass
from typing import Protocol

from swarmpy.model.durations import parse_duration
from swarmpy.model.messages import AssignedTask
from swarmpy.model.specs import SECOND, endpoint_view

LABEL = "io.swarmpy.listen-wait"
"""Service label: how long a task that does not listen stays starting, as a duration such as 30s; 0s: not at
all."""
DEFAULT_WAIT = 10.0
"""Seconds, where the service does not say."""
MAX_WAIT = 3600.0


@dataclass(frozen=True, slots=True)
class SocketState:
    """What is known of a running container's sockets."""

    ports: frozenset[int] = frozenset()
    """TCP ports that something listens on; of those that were asked for."""
    elapsed: float = 0.0
    """Since this agent first saw its process."""
    unreadable: bool = False
    """Its namespace cannot be looked into: nobody waits for what nobody would see."""


NOT_POLLED = SocketState()


@dataclass(frozen=True, slots=True)
class AwaitPorts:
    """Look at the container's sockets until something listens on all these TCP ports, and for `seconds` at
    most; then plan again. `pid`: the process whose namespace it is."""

    key: str
    container_id: str
    pid: int
    ports: frozenset[int]
    timeout: float


def parse_wait(text: str) -> float | None:
    """A bound as it is written, in seconds; None for what is none."""
    try:
        seconds = parse_duration(text) / SECOND
    except ValueError:
        return None
    return seconds if 0 <= seconds <= MAX_WAIT else None


def wait_timeout(labels: Mapping[str, str]) -> float:
    """The bound that the service's labels ask for, in seconds; what cannot be read is the default."""
    seconds = parse_wait(labels.get(LABEL, ""))
    return DEFAULT_WAIT if seconds is None else seconds


def awaited_ports(endpoint: str) -> frozenset[int]:
    """The target ports, in the container, of all TCP ports that the endpoint publishes."""
    return frozenset(
        port.target_port for port in endpoint_view(endpoint).ports if (port.protocol or "tcp") == "tcp"
    )


class StartedContainer(Protocol):
    """A container whose process runs (engine.Container)."""

    @property
    def id(self) -> str:
        """The Engine's id of it."""

    @property
    def pid(self) -> int:
        """Its first process."""

    @property
    def health(self) -> str:
        """The word of its health check, "" where it has none."""

    @property
    def sockets(self) -> SocketState:
        """What is known of its sockets."""


def check_ready(assigned: AssignedTask, one: StartedContainer) -> AwaitPorts | str:
    """What a started container that is not running yet waits for; or, where nothing keeps it, what is to be
    said of that ("" where it listens, or nobody asked)."""
    closed, remaining = missing_ports(assigned, one.health, one.sockets)
    if not closed:
        return ""
    ports = awaited_ports(assigned.endpoint)
    return (
        AwaitPorts(assigned.id, one.id, one.pid, ports, remaining)
        if remaining
        else _timeout_message(assigned, closed)
    )


def missing_ports(assigned: AssignedTask, health: str, sockets: SocketState) -> tuple[frozenset[int], float]:
    """The ports on which nothing listens yet, and for how many more seconds that keeps the task from
    running. A health check (`health` is not "") says more than sockets do: then nothing is waited for."""
    timeout = wait_timeout(assigned.service_labels)
    if health or sockets.unreadable or not timeout:
        return frozenset(), 0.0
    return awaited_ports(assigned.endpoint) - sockets.ports, max(0.0, timeout - sockets.elapsed)


def format_ports(ports: Iterable[int]) -> str:
    """The ports in a sentence."""
    numbers = [str(port) for port in sorted(ports)]
    return f"TCP port{'s' if len(numbers) > 1 else ''} {', '.join(numbers)}"


def _timeout_message(assigned: AssignedTask, ports: Iterable[int]) -> str:
    """What is said once of a task that runs although it does not listen."""
    return f"nothing listened on {format_ports(ports)} within {wait_timeout(assigned.service_labels):g} s"
