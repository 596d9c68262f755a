"""Port-based readiness for tasks without a health check.

Such a task would otherwise get traffic as soon as its process exists, and connections would be refused until
it listens. A task that has routes or publishes TCP ports therefore stays in STARTING until every target port
has a listener in its network namespace. After a timeout it becomes RUNNING regardless, as it would in Docker,
unless a route's port is closed: such a task fails, so that it never replaces one that serves. A routed
task must then also answer; see `answers`. A task that another service waits for also gets time to open a
port that its image exposes, as a database does only after it has initialized.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Protocol

from swarmpy.model import databases, status_text
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.objects import Task
from swarmpy.model.route_probes import WAIT_LABEL
from swarmpy.model.specs import SECOND, endpoint_view
from swarmpy.model.syntax.durations import parse_duration
lazy from swarmpy.model.labels.routes import Route, routes_of

LABEL = WAIT_LABEL
"""Service label with the readiness timeout, as a duration such as 30s. 0s disables the wait."""
DEFAULT_WAIT = 10.0
"""The timeout in seconds for services without the label."""
ROUTE_WAIT = 300.0
"""The same while a route's port is closed. It is long because the task then fails."""
AWAITED_WAIT = 30.0
"""The same while another service waits for the task, and it has opened no port."""
MAX_WAIT = 3600.0
CLOCK_TOLERANCE = 0.01
"""Remaining waits below this many seconds count as elapsed, because timers and clocks differ slightly."""


@dataclass(frozen=True, slots=True)
class SocketState:
    """The observed state of a running container's sockets."""

    ports: frozenset[int] = frozenset()
    """The awaited TCP ports that have a listener."""
    elapsed: float = 0.0
    """Seconds since this agent first saw the process."""
    unreadable: bool = False
    """Whether the namespace cannot be inspected, in which case the wait is skipped."""


NOT_POLLED = SocketState()


@dataclass(frozen=True, slots=True)
class AwaitPorts:
    """Poll until all TCP `ports` have a listener or `timeout` seconds pass, then plan again.

    `pid` identifies the network namespace.
    """

    key: str
    container_id: str
    pid: int
    ports: frozenset[int]
    timeout: float
    needs_all: bool = True
    """If false, one of the ports is enough."""
    routed: bool = False


@dataclass(frozen=True, slots=True)
class AwaitCheck:
    """Run a container's health check until it passes, once it listens on one of `ports` if there are any."""

    key: str
    container_id: str
    pid: int
    ports: frozenset[int]


def parse_wait(text: str) -> float | None:
    """Parse a timeout into seconds. Return None if it is invalid or out of range."""
    try:
        seconds = parse_duration(text) / SECOND
    except ValueError:
        return None
    return seconds if 0 <= seconds <= MAX_WAIT else None


def wait_timeout(labels: Mapping[str, str], *, routed: bool = False) -> float:
    """Return the service's readiness timeout in seconds, or the default if absent or invalid."""
    seconds = parse_wait(labels.get(LABEL, ""))
    if seconds is not None:
        return seconds
    return ROUTE_WAIT if routed else DEFAULT_WAIT


def awaited_ports(endpoint: str) -> frozenset[int]:
    """Return the target ports of all TCP ports that the endpoint publishes."""
    return frozenset(
        port.target_port for port in endpoint_view(endpoint).ports if (port.protocol or "tcp") == "tcp"
    )


def served_routes(assigned: AssignedTask) -> list[Route]:
    """Return the routes that lead to the task."""
    if not endpoint_view(assigned.endpoint).routed:
        return []
    return [
        route for route in routes_of(assigned.service_labels) if not (route.redirect or route.maintenance)
    ]


def _route_ports(assigned: AssignedTask, exposed: Sequence[int]) -> frozenset[int]:
    return frozenset(route.port or (exposed[0] if exposed else 0) for route in served_routes(assigned)) - {0}


def _task_ports(assigned: AssignedTask, exposed: Sequence[int]) -> frozenset[int]:
    return awaited_ports(assigned.endpoint) | _route_ports(assigned, exposed)


class StartedContainer(Protocol):
    """A container with a live process. Implemented by `model.Container`."""

    @property
    def id(self) -> str:
        """The container ID."""

    @property
    def pid(self) -> int:
        """The PID of its init process."""

    @property
    def health(self) -> str:
        """The health status, or "" without a health check."""

    @property
    def sockets(self) -> SocketState:
        """The observed state of its sockets."""

    @property
    def exposed_ports(self) -> tuple[int, ...]:
        """The TCP ports that it exposes."""


def route_error(assigned: AssignedTask, one: StartedContainer) -> str:
    """Return why a starting task cannot serve its routes, or "" if it can or still may."""
    for route in served_routes(assigned):
        if error := route.port_error(one.exposed_ports):
            return error
    closed = overdue_route_ports(assigned, one)
    if not closed:
        return ""
    return (
        f"{_timeout_message(assigned, closed, routed=True)}: the task must listen on its route's port, on "
        f"0.0.0.0; if it needs longer, add a health check or raise the label {LABEL}"
    )


def overdue_route_ports(assigned: AssignedTask, one: StartedContainer) -> frozenset[int]:
    """Return the ports of its routes that a task has not opened in time."""
    closed, remaining = missing_ports(assigned, one.health, one.sockets, one.exposed_ports)
    return frozenset() if remaining else closed & _route_ports(assigned, one.exposed_ports)


def check_ready(assigned: AssignedTask, one: StartedContainer) -> AwaitPorts | str:
    """Return the ports to wait for, a warning if the wait timed out, or "" if the container is ready."""
    if first := _await_first_port(assigned, one):
        return first
    closed, remaining = missing_ports(assigned, one.health, one.sockets, one.exposed_ports)
    if not closed:
        return ""
    ports = _task_ports(assigned, one.exposed_ports)
    if not remaining:
        return _timeout_message(assigned, closed)
    return AwaitPorts(assigned.id, one.id, one.pid, ports, remaining, routed=bool(served_routes(assigned)))


def _await_first_port(assigned: AssignedTask, one: StartedContainer) -> AwaitPorts | None:
    if not assigned.awaited or assigned.job or one.health or one.sockets.unreadable:
        return None
    ports = _task_ports(assigned, one.exposed_ports) or frozenset(one.exposed_ports)
    timeout = parse_wait(assigned.service_labels.get(LABEL, ""))
    remaining = (AWAITED_WAIT if timeout is None else timeout) - one.sockets.elapsed
    if not ports or ports & one.sockets.ports or remaining <= CLOCK_TOLERANCE:
        return None
    routed = bool(served_routes(assigned))
    return AwaitPorts(assigned.id, one.id, one.pid, ports, remaining, needs_all=False, routed=routed)


def early_check(assigned: AssignedTask, one: StartedContainer, listeners: int) -> tuple[AwaitCheck, ...]:
    """Return the check that spares a task the wait for the Engine's first one.

    PostgreSQL and MySQL first run a temporary server on a Unix socket, which passes the usual check. So the
    task must listen on one of its ports, or have as many `listeners` as the task that it replaces. The ports
    that clients use count first, because RabbitMQ opens its others, and passes its check, seconds earlier.
    """
    if one.health != "starting" or assigned.job or not one.pid:
        return ()
    known = frozenset(port for port in one.exposed_ports if databases.is_client_port(port))
    ports = known or _task_ports(assigned, one.exposed_ports) or frozenset(one.exposed_ports)
    if assigned.expected_listeners and listeners >= assigned.expected_listeners:
        ports = frozenset()
    return (AwaitCheck(assigned.id, one.id, one.pid, ports),)


def describe_wait(assigned: AssignedTask, one: StartedContainer) -> str:
    """Return which of its routes' ports a task has yet to open, or "". That wait can take minutes."""
    closed = _route_ports(assigned, one.exposed_ports) - one.sockets.ports
    return f"nothing listens on {format_ports(closed)} yet" if closed else ""


def reported_wait(task: Task) -> str:
    """Return what a starting task's agent says that it waits for, or ""."""
    is_starting = task.status.state is TaskState.STARTING and task.desired is TaskState.RUNNING
    return status_text.starting_note(task.status.message) if is_starting else ""


def missing_ports(
    assigned: AssignedTask, health: str, sockets: SocketState, exposed: Sequence[int] = ()
) -> tuple[frozenset[int], float]:
    """Return the ports that have no listener yet, and the seconds left to wait for them.

    A health check (`health` is not "") takes precedence and disables the wait.
    """
    routed = not _route_ports(assigned, exposed) <= sockets.ports
    timeout = wait_timeout(assigned.service_labels, routed=routed)
    if health or sockets.unreadable or not timeout:
        return frozenset(), 0.0
    return _task_ports(assigned, exposed) - sockets.ports, max(0.0, timeout - sockets.elapsed)


def format_ports(ports: Iterable[int]) -> str:
    """Format `ports` for use in a message."""
    numbers = [str(port) for port in sorted(ports)]
    return f"TCP port{'s' if len(numbers) > 1 else ''} {', '.join(numbers)}"


def _timeout_message(assigned: AssignedTask, ports: Iterable[int], *, routed: bool = False) -> str:
    timeout = wait_timeout(assigned.service_labels, routed=routed)
    return f"nothing listened on {format_ports(ports)} within {timeout:g} s"
