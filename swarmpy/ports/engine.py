"""The interface to the local Docker Engine."""

from collections.abc import AsyncIterator, Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

import msgspec

from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.model.specs import LogDriver
from swarmpy.model.streams.usage import Counters
from swarmpy.plan.agent.tasks.container import task_of
from swarmpy.ports.system import Instant


class EngineError(Exception):
    """An Engine request failed. The message is user-facing; `missing` means the object does not exist."""

    def __init__(self, message: str, *, missing: bool = False, conflict: bool = False) -> None:
        super().__init__(message)
        self.missing = missing
        self.conflict = conflict


class NameConflictError(EngineError):
    """A container with that name exists or is being created."""

    def __init__(self, message: str) -> None:
        super().__init__(message, conflict=True)


class DownloadError(EngineError):
    """A pull failed although the registry has the image, so a local image with that tag may be outdated."""


class RateLimitError(EngineError):
    """A pull failed because the registry's rate limit is reached, so it may succeed later."""


class EngineUnavailableError(EngineError):
    """The Engine is not responding."""


@dataclass(frozen=True, slots=True)
class ObservedContainer:
    """A container as reported by the Engine.

    `state` is created, running, paused, restarting, removing, exited or dead. `health` is starting, healthy,
    unhealthy or "", and always "" unless the container is running.
    """

    id: str
    name: str
    labels: Mapping[str, str]
    state: str
    pid: int = 0
    exit_code: int = 0
    error: str = ""
    oom_killed: bool = False
    health: str = ""
    health_log: str = ""
    health_grace: int = 0
    """Nanoseconds from the container's start until it becomes unhealthy, if its health check never passes. It
    is 0 if the check has no start period.
    """
    started_at: Instant = 0
    finished_at: Instant = 0
    ports: tuple[tuple[str, int, int], ...] = ()
    """Published host ports: (protocol, target port, host port)."""
    sandbox: str = ""
    """Path of the container's network namespace while it is running."""
    networks: tuple[tuple[str, str], ...] = ()
    """(network name, endpoint ID) for each connected network. The ID is set only while running."""
    options: Mapping[str, Mapping[str, str]] = field(default_factory=dict)
    """Driver options by network name, for the networks that have any."""
    hostname: str = ""
    image: str = ""
    """The reference that it was created from."""
    written_volumes: tuple[str, ...] = ()
    """The names of the volumes that it mounts read-write."""
    image_volumes: tuple[str, ...] = ()
    """Paths of the volumes that its image declares and that none of its requested mounts replaces."""
    anonymous_volumes: tuple[tuple[str, str], ...] = ()
    """(path, name) of the volumes that the Engine made for it, and would remove with it."""
    covered_volumes: tuple[str, ...] = ()
    """Paths of the volumes that its image declares, and at which a volume was requested."""
    image_id: str = ""
    exposed_ports: tuple[int, ...] = ()
    """The container's exposed TCP ports, sorted."""
    log_driver: LogDriver = field(default_factory=LogDriver)
    """The container's log settings, including the Engine's defaults."""
    devices: frozenset[tuple[str, str]] = frozenset()
    """(path on the host, path in the container) of the devices that it was created with."""

    @property
    def task_id(self) -> str:
        """The ID of the task that has the container, or ""."""
        return task_of(self.name, self.labels)


@dataclass(frozen=True, slots=True)
class ContainerPorts:
    """A running container and the host ports that it publishes, as (protocol, address, port)."""

    id: str
    name: str
    labels: Mapping[str, str]
    ports: tuple[tuple[str, str, int], ...] = ()


@dataclass(frozen=True, slots=True)
class EngineEvent:
    """A container event, such as create, start, kill, die, health_status, destroy or oom.

    `labels` contains the container's labels, its `name`, and possibly other attributes.
    """

    action: str
    container_id: str
    labels: Mapping[str, str]

    @property
    def task_id(self) -> str:
        """The ID of the task that has the container, or ""."""
        return task_of(self.labels.get("name", ""), self.labels)


class LogFrame(msgspec.Struct, frozen=True, gc=False):
    """A chunk of a container's output. `stream` is stdout or stderr; `time` is set if requested."""

    stream: str
    data: bytes
    time: str = ""


@dataclass(frozen=True, slots=True)
class LogQuery:
    """Options of a log request. `tail` -1 means all lines; `since` is in ns, and 0 means from the start."""

    stdout: bool = True
    stderr: bool = True
    follow: bool = False
    tail: int = -1
    since: Instant = 0
    timestamps: bool = False
    until: Instant = 0
    """If set, the lines from this time on are left out. `tail` is applied before this limit, so it counts
    those lines too.
    """


class Engine(Protocol):
    """The local container engine."""

    async def info(self) -> Mapping[str, Any]:
        """Return the response to GET /info. Raises EngineUnavailableError."""

    async def version(self) -> Mapping[str, Any]:
        """Return the response to GET /version."""

    async def containers(self, labels: Iterable[str]) -> list[ObservedContainer]:
        """List all containers, running or not, that have every label (`k` or `k=v`).

        A container that never ran has only `id`, `name`, `labels`, `state` and `networks`, because inspecting
        it would block on a hung start.
        """

    async def container_ports(self) -> list[ContainerPorts]:
        """List all running containers with their published ports, without inspecting any."""

    async def inspect(self, container_id: str) -> ObservedContainer:
        """Inspect a container by ID or name. Raises EngineError(missing=True)."""

    async def usage(self, container_id: str) -> Counters | None:
        """Read a container's resource counters, or return None if it is missing or not running."""

    async def check_health(self, container_id: str, duration: float) -> bool:
        """Run a container's health check, and return whether it passed. The Engine does not count the result.

        The check is not run while another check is running, or if the Engine's own next check is due within
        about `duration` seconds.
        """

    async def create_hook(self, container_id: str, hook: Hook) -> str:
        """Prepare a command in a container, and return the ID of its exec instance.

        Raises EngineError(conflict=True) if the container is paused or does not run.
        """

    async def run_hook(self, exec_id: str) -> tuple[int, str]:
        """Start the command unless it was started before, and return its exit code and output.

        This waits until the command has ended. Only the call that starts the command gets output, and only
        the last part of it.

        Raises EngineError, with `conflict` as for `create_hook`, and with `missing` if the exit code is lost.
        The Engine loses it some minutes after the command has ended, when the Engine restarts, and if the
        command writes output after the call that started it has gone.
        """

    async def has_image(self, image: str) -> bool:
        """Return whether the image is available locally."""

    async def pull(self, image: str, auth: str = "") -> None:
        """Pull an image. `auth` is the X-Registry-Auth value, or "".

        Raises EngineError with the registry's message and the image name. Cancellation also aborts the pull
        in the Engine.
        """

    async def create(self, name: str, config: Mapping[str, Any]) -> str:
        """Create a container with `config` as the request body and return its ID. Raises
        NameConflictError.
        """

    async def ensure_network(
        self, name: str, network_id: str, config: Mapping[str, Any] | None = None
    ) -> None:
        """Ensure that a local network `name` exists with the label `io.swarmpy.network=ID`.

        It uses swarmpy's driver unless `config` overrides that. A stale swarmpy network with another ID is
        replaced. Raises EngineError if the name belongs to a network that is not swarmpy's or is in use.
        """

    async def networks(self) -> Mapping[str, str]:
        """Return the Engine's swarmpy networks as a map from name to cluster network ID."""

    async def foreign_networks(self) -> set[str]:
        """Return the names of the Engine's other networks."""

    async def remove_network(self, name: str) -> None:
        """Remove a swarmpy network if it exists. Raises EngineError while containers are connected to it."""

    async def connect(
        self, container_id: str, network: str, options: Mapping[str, str], aliases: tuple[str, ...] = ()
    ) -> None:
        """Connect a container that does not run to an additional network, with driver `options`."""

    async def disconnect(self, container_id: str, network: str) -> None:
        """Force-disconnect a container, running or not. A missing or unconnected container is ignored."""

    async def connected_containers(self, *, without: str) -> list[ObservedContainer]:
        """List all containers, running or not, that are on a swarmpy network and lack the label `without`.

        A container that the Engine cannot inspect is returned as it was last seen. If it has never been
        inspected, it has no options and no namespace.
        """

    async def rename(self, container_id: str, name: str) -> None:
        """Give a container another name. Raises EngineError if it is missing, or the name is taken."""

    async def start(self, container_id: str) -> None:
        """Start a container unless it is already running.

        Raises EngineError(missing=True), or EngineError with the Engine's message if it cannot run. That
        message also becomes the container's `error`.
        """

    async def stop(self, container_id: str, grace_seconds: float) -> None:
        """Stop a container and wait for it to exit, sending SIGKILL after `grace_seconds`.

        Does nothing if it is already stopped. Raises EngineError(missing=True).
        """

    async def remove(self, container_id: str, *, keep_volumes: bool = False) -> None:
        """Force-remove a container if it exists and, without `keep_volumes`, its anonymous volumes."""

    def events(self) -> AsyncIterator[EngineEvent]:
        """Stream new container events. Ends or raises EngineUnavailableError if the Engine stops."""

    def logs(self, container_id: str, query: LogQuery) -> AsyncIterator[LogFrame]:
        """Stream a container's output, one frame per line. With `follow`, ends when the container stops.

        Raises EngineError(missing=True), or EngineUnavailableError if the Engine stops.
        """
