"""Simulated containers, whose behavior is determined by their image name."""

import asyncio
import math
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from swarmpy.model.streams.usage import Counters
from swarmpy.plan.agent.tasks.container import task_of
from swarmpy.plan.devices import device_paths
from swarmpy.ports import ObservedContainer


class Application(Protocol):
    """The simulated program in an image's containers, for images whose answers depend on other events."""

    def start(self, container: Container) -> float:
        """Return the seconds until a container that has just started listens."""

    def status(self, container: Container) -> int:
        """Return the HTTP status with which a listening container answers now, or 0 if it hangs."""

    def passes_check(self, container: Container) -> bool:
        """Run the container's health check."""


@dataclass(frozen=True, slots=True)
class Behaviour:
    """How containers of an image behave. Times are in seconds; `runs_for=None` runs indefinitely."""

    exists: bool = True
    runs_for: tuple[float, float] | None = None
    exit_code: int = 0
    stop_time: tuple[float, float] = (0.01, 0.2)
    stop_code: int = 0
    has_healthcheck: bool = False
    healthy: bool = True
    first_check: tuple[float, float] = (0.1, 0.5)
    """Range of seconds from start until the Engine first checks its health."""
    oom: bool = False
    """Whether it exits by being OOM-killed."""
    output: tuple[tuple[float, str, str], ...] = ((0.0, "stdout", "hello from {name}"),)
    """Output lines, as (seconds after start, stream, line)."""
    reachable: bool = True
    """Whether the image's registry is reachable."""
    startable: bool = True
    leaves_lock: bool = False
    """Whether it exits at once in a container that has run before, as if it found a stale PID file."""
    listen_delay: tuple[float, float] | None = (0.0, 0.0)
    """Range of seconds from start until it listens, or None if it never does."""
    volumes: tuple[str, ...] = ()
    """The paths that the image declares with `VOLUME`."""
    exposed_ports: tuple[int, ...] = ()
    port_delays: Mapping[int, float] = field(default_factory=dict)
    """Per-port overrides of `listen_delay`, in seconds, by TCP port."""
    statuses: tuple[tuple[float, int], ...] = ((0.0, 200),)
    """How it answers HTTP requests, as (seconds after start, status). With 0, they hang."""
    application: Application | None = None
    """If set, it decides when a container listens and what it answers, and its health check is repeated."""

    @staticmethod
    def for_image(image: str) -> Behaviour:
        """Look up the image name in `BEHAVIOURS`. The default is a long-running server."""
        return BEHAVIOURS.get(image.partition("@")[0].rpartition("/")[2].partition(":")[0], DEFAULT_BEHAVIOUR)

    def is_health_checked(self, config: Mapping[str, Any]) -> bool:
        """Whether the Engine runs a health check on a container with `config`."""
        test = (config.get("Healthcheck") or {}).get("Test") or []
        return test[:1] != ["NONE"] if test else self.has_healthcheck


DEFAULT_BEHAVIOUR = Behaviour()
BEHAVIOURS = {
    "missing": Behaviour(exists=False),
    "crash": Behaviour(runs_for=(0.05, 0.5), exit_code=1),
    "job": Behaviour(runs_for=(0.5, 3.0), exit_code=0),
    "flaky": Behaviour(runs_for=(2.0, 30.0), exit_code=1),
    "fleeting": Behaviour(runs_for=(0.3, 4.0), exit_code=1),
    "locking": Behaviour(leaves_lock=True, exit_code=1),
    "stubborn": Behaviour(stop_time=(3.0, 30.0)),
    "sick": Behaviour(has_healthcheck=True, healthy=False),
    "probed": Behaviour(has_healthcheck=True),
    "hungry": Behaviour(runs_for=(0.1, 0.2), exit_code=137, oom=True),
    "talker": Behaviour(
        output=((0.0, "stdout", "out 1"), (0.0, "stderr", "err 1"), (0.5, "stdout", "out 2")),
    ),
    "postgis": Behaviour(volumes=("/var/lib/postgresql",)),
    "spooler": Behaviour(volumes=("/spool",)),
    "unreachable": Behaviour(reachable=False),
    "broken": Behaviour(startable=False),
    "slow": Behaviour(listen_delay=(0.5, 4.0)),
    "deaf": Behaviour(listen_delay=None),
    "importing": Behaviour(statuses=((0.0, 0), (30.0, 200))),
    "warming": Behaviour(statuses=((0.0, 502), (3.0, 200))),
    "erring": Behaviour(statuses=((0.0, 500),)),
    "hanging": Behaviour(statuses=((0.0, 0),)),
    "misconfigured": Behaviour(statuses=((0.0, 0),), runs_for=(0.5, 3.0), exit_code=3),
}


@dataclass(slots=True)
class Container:
    """A container in a `Dockerd`. `incarnation` counts its starts."""

    id: str
    name: str
    labels: Mapping[str, str]
    image: str
    config: Mapping[str, Any] = field(repr=False)
    state: str = "created"
    incarnation: int = 0
    pid: int = 0
    exit_code: int = 0
    error: str = ""
    oom_killed: bool = False
    health: str = ""
    health_log: str = ""
    passed_early: bool = False
    """Whether its health check has passed when the agent ran it, ahead of the Engine's own check."""
    started_at: int = 0
    finished_at: int = 0
    ports: tuple[tuple[str, int, int], ...] = ()
    networks: dict[str, Mapping[str, str]] = field(default_factory=dict)
    """Driver options by network."""
    output: list[tuple[int, str, bytes]] = field(default_factory=list, repr=False)
    """Output lines, as (time, stream, line)."""
    volumes: Mapping[str, str] = field(default_factory=dict)
    """The names of the volumes that the Engine created for it, by path."""
    exposed_ports: tuple[int, ...] = ()
    connections: int = 0
    """The number of connections that it has accepted from outside, in the scenarios that count them."""
    start_time: float = 0.0
    """Virtual time at which it started."""
    listens_at: float = math.inf
    """Virtual time from which it listens on TCP ports not overridden in `port_listens_at`."""
    port_listens_at: Mapping[int, float] = field(default_factory=dict)
    statuses: tuple[tuple[float, int], ...] = ()
    """See `Behaviour.statuses`."""
    application: Application | None = field(default=None, repr=False)
    is_deadlocked: bool = False
    """Whether its `application` hangs, and ignores the stop signal."""
    removed_by_hand: bool = False
    watchers: list[asyncio.Future[None]] = field(default_factory=list, repr=False)
    cores: float = 0.001
    """The CPU that it uses at present. See `set_load`."""
    memory_bytes: int = 1 << 20
    cpu_used: tuple[float, float] = (0.0, 0.0)
    """The virtual time at which `cores` last changed, and the CPU seconds used until then."""

    @property
    def task_id(self) -> str:
        """The ID of the task that has the container, or ""."""
        return task_of(self.name, self.labels)

    async def wait_changed(self) -> None:
        """Wait until the container prints or exits, or its Engine crashes."""
        watcher = asyncio.get_running_loop().create_future()
        self.watchers.append(watcher)
        await watcher

    def connect(self, network: str, options: Mapping[str, str]) -> None:
        """Attach the container to `network`."""
        self.networks[network] = dict(options)

    @property
    def sandbox(self) -> str:
        """Path of the current network namespace, or "" if not running."""
        return self.sandbox_of(self.incarnation) if self.state == "running" else ""

    def sandbox_of(self, incarnation: int) -> str:
        """Return the network namespace path for `incarnation`."""
        return f"/run/docker/netns/{self.id[:12]}-{incarnation}"

    def endpoint(self, network: str) -> str:
        """Return the current endpoint ID on `network`, or "" if not running."""
        return self.endpoint_of(self.incarnation, network) if self.state == "running" else ""

    def endpoint_of(self, incarnation: int, network: str) -> str:
        """Return the endpoint ID on `network` for `incarnation`."""
        return f"{self.id[:12]}-{incarnation}-{network}"

    def print(self, now: int, stream: str, line: str) -> None:
        """Append a line of output."""
        self.output.append((now, stream, f"{line.format(name=self.name)}\n".encode()))
        self.notify_watchers()

    def notify_watchers(self) -> None:
        """Wake all callers of `wait_changed`."""
        watchers = self.watchers
        self.watchers = []
        for watcher in watchers:
            if not watcher.done():
                watcher.set_result(None)

    def mark_running(self, now: int, ports: tuple[tuple[str, int, int], ...], pid: int) -> None:
        """Record that the container started."""
        self.state, self.incarnation, self.pid = "running", self.incarnation + 1, pid
        self.started_at = now
        self.finished_at = 0
        self.ports = ports
        self.error = ""
        self.exit_code = 0
        self.oom_killed = False

    def mark_exited(self, now: int, code: int, oom: bool) -> None:
        """Record that the container exited."""
        self.state = "exited"
        self.pid = 0
        self.exit_code = code
        self.oom_killed = oom
        self.finished_at = now
        self.ports = ()
        self.health = ""
        self.health_log = ""
        self.passed_early = False
        self.notify_watchers()

    def set_load(self, now: float, cores: float) -> None:
        """Use `cores` from virtual time `now` on."""
        self.cpu_used = (now, self._cpu_seconds(now))
        self.cores = cores

    def counters(self, now: float) -> Counters | None:
        """Return its resource counters at virtual time `now`, or None if it is not running."""
        if self.state != "running":
            return None
        cpu_time = int(self._cpu_seconds(now) * 1e9)
        return Counters(at=int(now * 1e9), cpu_time=cpu_time, memory_bytes=self.memory_bytes, pids=1)

    def _cpu_seconds(self, now: float) -> float:
        since, used = self.cpu_used
        return used + self.cores * (now - max(since, self.start_time))

    def is_listening(self, port: int, now: float) -> bool:
        """Whether the container accepts TCP connections on `port` at virtual time `now`."""
        return self.state == "running" and now >= self.port_listens_at.get(port, self.listens_at)

    def status_at(self, now: float) -> int:
        """Return the HTTP status with which it answers at virtual time `now`, or 0 if it does not."""
        if self.application is not None and self.state == "running":
            return self.application.status(self)
        due = (status for after, status in reversed(self.statuses) if now >= self.start_time + after)
        return next(due, 0) if self.state == "running" else 0

    @property
    def mounts(self) -> list[Mapping[str, Any]]:
        """Its mounts in the Engine's JSON, with the volumes that were created for it."""
        created = ({"Type": "volume", "Source": name, "Target": path} for path, name in self.volumes.items())
        return [*((self.config.get("HostConfig") or {}).get("Mounts") or ()), *created]

    @property
    def written_volumes(self) -> tuple[str, ...]:
        """The names of the volumes that it mounts read-write."""
        named = (mount for mount in self.mounts if mount.get("Type") == "volume" and mount.get("Source"))
        return tuple(mount["Source"] for mount in named if not mount.get("ReadOnly"))

    def inspect(self) -> ObservedContainer:
        """Return the container as the Engine's inspect endpoint reports it."""
        return ObservedContainer(
            id=self.id,
            name=self.name,
            labels=self.labels,
            state=self.state,
            pid=self.pid,
            exit_code=self.exit_code,
            error=self.error,
            oom_killed=self.oom_killed,
            health=self.health,
            health_log=self.health_log,
            started_at=self.started_at,
            finished_at=self.finished_at,
            ports=self.ports,
            sandbox=self.sandbox,
            image_volumes=tuple(self.volumes),
            anonymous_volumes=tuple(self.volumes.items()),
            hostname=str(self.config.get("Hostname") or self.id[:12]),
            image=self.image,
            exposed_ports=self.exposed_ports,
            written_volumes=self.written_volumes,
            devices=device_paths(self.config.get("HostConfig") or {}),
            options={name: dict(one) for name, one in sorted(self.networks.items()) if one},
            networks=tuple((name, self.endpoint(name)) for name in sorted(self.networks)),
        )

    def summary(self) -> ObservedContainer:
        """Return the container as the Engine's list endpoint reports it."""
        observed = self.inspect()
        return (
            observed
            if self.state != "created"
            else ObservedContainer(
                id=observed.id,
                name=observed.name,
                labels=observed.labels,
                state=observed.state,
                networks=observed.networks,
            )
        )


def host_ports(config: Mapping[str, Any]) -> tuple[tuple[str, int, int], ...]:
    """Return the fixed port bindings of a create request as (protocol, target port, host port)."""
    bindings = (config.get("HostConfig") or {}).get("PortBindings") or {}
    found = []
    for target in sorted(bindings):
        number, _, protocol = target.partition("/")
        found += [
            (protocol or "tcp", int(number), int(binding.get("HostPort") or 0))
            for binding in bindings[target] or ()
            if int(binding.get("HostPort") or 0)
        ]
    return tuple(sorted(found))
