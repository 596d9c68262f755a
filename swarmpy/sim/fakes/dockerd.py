"""Simulated Docker Engine daemon: containers, images, events and failure modes.

Requests and responses are delayed, and a request is executed even if its client has died in the meantime. A
container's image determines what it does (see `Behaviour`).
"""

import asyncio
import math
import random
from collections.abc import Callable, Coroutine, Mapping
from dataclasses import dataclass
from hashlib import sha256
from typing import Any, Protocol

from swarmpy.ports import EngineError, EngineEvent, EngineUnavailableError, NameConflictError
from swarmpy.sim.fakes.calls import Hangable, resolve
from swarmpy.sim.fakes.containers import Application, Behaviour, Container, host_ports
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.sim.runtime.loop import SIMULATOR_CONTEXT, SimLoop
from swarmpy.sim.runtime.trace import Trace


class ContainerNetworking(Protocol):
    """The part of the Engine that connects containers to networks."""

    def prepare_start(
        self, container: Container, run: Callable[[], None]
    ) -> Coroutine[Any, Any, None] | None:
        """Return a coroutine that connects the container and calls `run`, or None if it has no networks."""

    def is_in_use(self, network: str) -> bool:
        """Whether a starting container uses the network."""

    def on_container_exit(self, container: Container) -> None:
        """Release the endpoints of a container that has exited."""

    def restart(self) -> None:
        """Finish pending cleanup after an Engine restart."""

    def power_cut(self) -> None:
        """Drop all state, as on power loss."""


@dataclass(slots=True)
class Exec:
    """An exec instance. A restarted daemon no longer knows it, which `incarnation` detects."""

    container_id: str
    command: tuple[str, ...]
    incarnation: int
    ends_at: float | None = None
    """None until it is started."""


class Dockerd(Hangable):
    """One machine's Engine. It and its containers outlive the agent's process."""

    def __init__(self, loop: SimLoop, name: str, seed: str, clock: SimClock, trace: Trace) -> None:
        super().__init__()
        self.loop = loop
        self.name = name
        self.rng = random.Random(seed)  # noqa: S311  must be deterministic
        self.clock = clock
        self.trace = trace
        self.up = True
        self.event_loss_rate = 0.0
        """Probability that an event is dropped."""
        self.live_restore = True
        self.latency = (0.001, 0.01)
        self.start_time = (0.05, 0.3)
        self.pull_time = (0.1, 1.0)
        self.start_failure_rate = 0.0
        """Probability that a container fails to start."""
        self.images: set[str] = set()
        self.behaviours: dict[str, Behaviour] = {}
        self.containers: dict[str, Container] = {}
        self.execs: dict[str, Exec] = {}
        self.on_volume_removed: Callable[[str], object] = lambda _: None
        """Called for each volume that is removed with its container."""
        self.networks: dict[str, str] = {}
        """Cluster network ID by name, for networks that use the swarmpy driver."""
        self.starts: list[tuple[float, str, Mapping[str, str]]] = []
        """Every container start, as (virtual time, container ID, labels)."""
        self.on_start: Callable[[Container], None] | None = None
        """Called when a container starts."""
        self.networking: ContainerNetworking | None = None
        """Connects containers to networks. If None, only the network names are recorded."""
        self.on_signal: Callable[[Container], None] | None = None
        """Called just before a container is signaled to stop."""
        self.on_loss: Callable[[Container], None] | None = None
        """Called when a container is lost with its host."""
        self.cpus = 4
        self.memory = 8 << 30
        self._listeners: dict[int, asyncio.Queue[EngineEvent | None]] = {}
        self._last_id = 0
        self.incarnation = 0
        """Number of daemon crashes. Requests to an earlier incarnation are never executed."""
        self._pending_requests: dict[int, asyncio.Future[Any]] = {}

    # ------------------------------------------------------------ requests

    async def request[T](self, action: Callable[[], T], low: float = 0.0, high: float = 0.0) -> T:
        """Run `action` in the daemon, taking `low` to `high` seconds on top of the request latency."""
        future: asyncio.Future[T] = self.loop.create_future()
        duration = self.rng.uniform(low, high) if high else 0.0
        self._last_id += 1
        number = self._last_id
        if self.up:
            self._pending_requests[number] = future
        self.schedule(self._one_way_delay(), self._start, action, future, duration, self.incarnation)
        try:
            return await future
        finally:
            self._pending_requests.pop(number, None)

    def _one_way_delay(self) -> float:
        return self.rng.uniform(*self.latency) / 2

    def schedule(self, delay: float, action: Callable[..., None], *args: Any) -> None:
        """Schedule `action` in the daemon, outside any simulated process."""
        self.loop.call_at(self.loop.now + delay, action, *args, context=SIMULATOR_CONTEXT)

    def _start[T](
        self, action: Callable[[], T], future: asyncio.Future[T], duration: float, incarnation: int
    ) -> None:
        if incarnation != self.incarnation:
            return
        if duration:
            self.schedule(duration, self._start, action, future, 0.0, incarnation)
            return
        if self.hanging:
            self._blocked_calls.append(lambda: self._start(action, future, 0.0, incarnation))
            return
        result: Any = None
        error: Exception | None = None
        try:
            if not self.up:
                raise self.unavailable_error()
            result = action()
        except EngineError as raised:
            error = raised
        if asyncio.iscoroutine(result):
            self.loop.spawn(None, self._finish_request(result, future))
            return
        self.schedule(self._one_way_delay(), resolve, future, result, error)

    async def _finish_request(self, work: Coroutine[Any, Any, Any], future: asyncio.Future[Any]) -> None:
        result: Any = None
        error: Exception | None = None
        try:
            result = await work
        except EngineError as raised:
            error = raised
        self.schedule(self._one_way_delay(), resolve, future, result, error)

    def unavailable_error(self) -> EngineUnavailableError:
        """Return the error for a client that cannot reach the daemon."""
        return EngineUnavailableError(f"the container engine on {self.name} is not responding")

    # ------------------------------------------------------------ faults

    def crash(self) -> None:
        """Kill the daemon and break all its connections. Containers survive only with live-restore."""
        self.up = False
        self.incarnation += 1
        pending = self._pending_requests
        self._pending_requests = {}
        for number in sorted(pending):
            resolve(pending[number], None, self.unavailable_error())
        self.trace.emit(self.name, "engine crashed")
        if not self.live_restore:
            for container in self._sorted_containers():
                if container.state == "running":
                    self.exit_container(container, 137, quiet=True)
        listeners = self._listeners
        self._listeners = {}
        for queue in listeners.values():
            queue.put_nowait(None)
        for container in self._sorted_containers():
            container.notify_watchers()

    def restart(self) -> None:
        """Start the daemon again."""
        self.up = True
        self.trace.emit(self.name, "engine restarted")
        if self.networking is not None:
            self.networking.restart()

    def power_cut(self) -> None:
        """Stop all containers and drop pending requests, without emitting events."""
        self.incarnation += 1
        self._pending_requests = {}
        for container in self._sorted_containers():
            if container.state == "running":
                self.exit_container(container, 255, quiet=True)
        self._listeners = {}
        self._blocked_calls = []
        self.hanging = False
        if self.networking is not None:
            self.networking.power_cut()

    def heal(self) -> None:
        """Clear all injected faults."""
        self.event_loss_rate = self.start_failure_rate = 0.0
        self.pull_time = (0.1, 1.0)
        if self.hanging:
            self.unhang()
        if not self.up:
            self.restart()

    @property
    def all_containers(self) -> list[Container]:
        """All containers, sorted by ID."""
        return self._sorted_containers()

    def _sorted_containers(self) -> list[Container]:
        return [self.containers[key] for key in sorted(self.containers)]

    # ------------------------------------------------------------ containers

    def behaviour(self, image: str) -> Behaviour:
        """Return the behavior of containers of `image`."""
        return self.behaviours.get(image) or Behaviour.for_image(image)

    def create(self, name: str, config: Mapping[str, Any]) -> str:
        """POST /containers/create."""
        if any(other.name == name for other in self.containers.values()):
            raise NameConflictError(f'Conflict. The container name "/{name}" is already in use')
        image = str(config.get("Image", ""))
        if image not in self.images:
            raise EngineError(f"No such image: {image}", missing=True)
        self._last_id += 1
        key = f"{self.rng.getrandbits(48):012x}{self._last_id:052x}"
        labels = {str(k): str(v) for k, v in (config.get("Labels") or {}).items()}
        endpoints = (config.get("NetworkingConfig") or {}).get("EndpointsConfig") or {}
        for network in endpoints:
            if network not in self.networks:
                raise EngineError(f"network {network} not found", missing=True)
        container = self.containers[key] = Container(key, name, labels, image, dict(config))
        container.exposed_ports = self.behaviour(image).exposed_ports
        declared = {*(config.get("Volumes") or ()), *self.behaviour(image).volumes}
        paths = sorted(declared - {mount.get("Target") for mount in container.mounts})
        container.volumes = {path: sha256(f"{key}{path}".encode()).hexdigest() for path in paths}
        for network, endpoint in endpoints.items():
            container.connect(network, endpoint.get("DriverOpts") or {})
        self.emit_event("create", self.containers[key])
        return key

    def rename(self, key: str, name: str) -> None:
        """POST /containers/{id}/rename."""
        container = self.find(key)
        if any(other.name == name for other in self.containers.values()):
            raise EngineError(f'Conflict. The container name "/{name}" is already in use', conflict=True)
        self.trace.emit(self.name, f"container renamed: name={name} from={container.name}")
        container.name = name

    def remove_network(self, name: str) -> None:
        """DELETE /networks/{name}."""
        alive = [
            container
            for container in self.containers.values()
            if container.state == "running" and name in container.networks
        ]
        if alive or (self.networking is not None and self.networking.is_in_use(name)):
            raise EngineError(f"network {name} has active endpoints")
        self.networks.pop(name, None)

    def start(self, key: str) -> Coroutine[Any, Any, None] | None:
        """POST /containers/{id}/start. Return a coroutine if network setup remains to be done."""
        container = self.find(key)
        if container.state == "running":
            return None
        ports = self._check_startable(container)
        work = (
            self.networking.prepare_start(container, lambda: self._run(container, ports))
            if self.networking
            else None
        )
        if work is None:
            self._run(container, ports)
        return work

    def _check_startable(self, container: Container) -> tuple[tuple[str, int, int], ...]:
        """Return the container's host ports. Raises EngineError if it cannot start."""
        behaviour = self.behaviour(container.image)
        taken = {
            (p[0], p[2])
            for other in self._sorted_containers()
            if other.state == "running"
            for p in other.ports
        }
        ports = host_ports(container.config)
        conflicts = [port for port in ports if (port[0], port[2]) in taken]
        if (
            conflicts
            or not behaviour.startable
            or (self.start_failure_rate and self.rng.random() < self.start_failure_rate)
        ):
            reason = (
                f"port {conflicts[0][2]} is already allocated" if conflicts else "OCI runtime create failed"
            )
            container.error = reason
            container.exit_code = 128 if conflicts else 127
            raise EngineError(f"cannot start container {container.name}: {reason}")
        return ports

    def _run(self, container: Container, ports: tuple[tuple[str, int, int], ...]) -> None:
        behaviour = self.behaviour(container.image)
        container.mark_running(self.clock.now(), ports, self._new_pid())
        self._schedule_listening(container, behaviour)
        container.health = "starting" if behaviour.is_health_checked(container.config) else ""
        self.starts.append((self.loop.now, container.id, container.labels))
        self.trace.emit(self.name, f"container started: name={container.name}")
        if self.on_start is not None:
            self.on_start(container)
        self.emit_event("start", container)
        incarnation = container.incarnation
        for delay, stream, line in behaviour.output:
            if delay:
                self.schedule(delay, self._print, container, incarnation, stream, line)
            else:
                container.print(self.clock.now(), stream, line)
        if behaviour.leaves_lock and incarnation > 1:
            self.schedule(0.05, self._exit_on_schedule, container, incarnation)
        elif behaviour.runs_for is not None:
            self.schedule(
                self.rng.uniform(*behaviour.runs_for), self._exit_on_schedule, container, incarnation
            )
        if container.health and behaviour.application is not None:
            self.loop.spawn(None, self._monitor_health(container, behaviour.application))
        elif container.health:
            self.schedule(
                self.rng.uniform(*behaviour.first_check), self._run_healthcheck, container, incarnation
            )

    def _new_pid(self) -> int:
        taken = {other.pid for other in self.containers.values()}
        while (pid := self.rng.randint(1000, 60_000)) in taken:
            pass
        return pid

    def _schedule_listening(self, container: Container, behaviour: Behaviour) -> None:
        """Choose when the container starts listening. A separate RNG leaves other random choices
        unchanged.
        """
        now = container.start_time = self.loop.now
        rng = random.Random(f"{container.id} {container.incarnation} listens")  # noqa: S311  deterministic
        wait = math.inf if behaviour.listen_delay is None else rng.uniform(*behaviour.listen_delay)
        container.application = behaviour.application
        container.listens_at = now + (
            behaviour.application.start(container) if behaviour.application else wait
        )
        container.statuses = behaviour.statuses
        container.port_listens_at = {port: now + seconds for port, seconds in behaviour.port_delays.items()}

    def _exit_on_schedule(self, container: Container, incarnation: int) -> None:
        if container.incarnation == incarnation and container.state == "running":
            behaviour = self.behaviour(container.image)
            self.exit_container(container, behaviour.exit_code, oom=behaviour.oom)

    def _print(self, container: Container, incarnation: int, stream: str, line: str) -> None:
        if container.incarnation == incarnation and container.state == "running":
            container.print(self.clock.now(), stream, line)

    def _run_healthcheck(self, container: Container, incarnation: int) -> None:
        if container.incarnation != incarnation or container.state != "running":
            return
        self._set_health(container, "healthy" if self.behaviour(container.image).healthy else "unhealthy")

    async def _monitor_health(self, container: Container, application: Application) -> None:
        """Repeat the health check with Docker's timing and defaults. Checks take no time."""
        check = container.config.get("Healthcheck") or {}
        interval = (check.get("Interval") or 30e9) / 1e9
        start_interval = (check.get("StartInterval") or 5e9) / 1e9
        start_period_end = self.loop.now + (check.get("StartPeriod") or 0) / 1e9
        incarnation = container.incarnation
        failures = 0

        def is_in_start_period() -> bool:
            return container.health == "starting" and self.loop.now < start_period_end

        while True:
            await asyncio.sleep(start_interval if is_in_start_period() else interval)
            if container.incarnation != incarnation or container.state != "running":
                return
            if not self.up:
                continue
            if application.passes_check(container):
                failures = 0
                self._set_health(container, "healthy")
            elif not is_in_start_period():
                failures += 1
                if failures >= (check.get("Retries") or 3):
                    self._set_health(container, "unhealthy")

    def _set_health(self, container: Container, health: str) -> None:
        if health != container.health:
            container.health = health
            container.health_log = "fine" if health == "healthy" else "check failed"
            if container.application is not None:
                self.trace.emit(self.name, f"container is {health}: name={container.name}")
            self.emit_event("health_status", container)

    def exit_container(
        self, container: Container, code: int, *, quiet: bool = False, oom: bool = False
    ) -> None:
        """Record a container's exit. With `quiet`, it was lost with its host and no event is emitted."""
        if quiet and self.on_loss is not None:
            self.on_loss(container)
        container.mark_exited(self.clock.now(), code, oom)
        if self.networking is not None:
            self.networking.on_container_exit(container)
        self.trace.emit(self.name, f"container exited: name={container.name} code={code}")
        if not quiet:
            self.emit_event("die", container)

    def delete(self, key: str, *, keep_volumes: bool = False) -> None:
        """DELETE /containers/{id}?force=1."""
        container = self.containers.get(key)
        if container is None:
            return
        if container.state == "running":
            self.exit_container(container, 137)
        self.containers.pop(key, None)
        in_use = {name for other in self.containers.values() for name in other.written_volumes}
        for name in container.volumes.values():
            if not keep_volumes and name not in in_use:
                self.on_volume_removed(name)
        self.emit_event("destroy", container)

    def find(self, key: str) -> Container:
        """Return the container with ID or name `key`. Raises EngineError with `missing` set."""
        named = (container for container in self.containers.values() if container.name == key)
        container = self.containers.get(key) or next(named, None)
        if container is None:
            raise EngineError(f"No such container: {key}", missing=True)
        return container

    def complete_pull(self, image: str) -> None:
        """Finish pulling `image`. Raises EngineError if it is unreachable or does not exist."""
        registry = image.partition("/")[0]
        if not self.behaviour(image).reachable:
            reason = f'Get "https://{registry}/v2/": dial tcp: connect: connection refused'
            raise EngineError(f"cannot pull {image}: {reason}")
        if not self.behaviour(image).exists:
            raise EngineError(f"pull access denied for {image}: repository does not exist", missing=True)
        self.images.add(image)

    # ------------------------------------------------------------ events

    def emit_event(self, action: str, container: Container) -> None:
        """Send an event to all subscribers, unless it is randomly dropped."""
        if self.event_loss_rate and self.rng.random() < self.event_loss_rate:
            return
        event = EngineEvent(action, container.id, {**container.labels, "name": container.name})
        for number in sorted(self._listeners):
            self._listeners[number].put_nowait(event)

    def subscribe(self) -> tuple[int, asyncio.Queue[EngineEvent | None]]:
        """Add an event subscriber. Raises EngineUnavailableError."""
        if not self.up:
            raise self.unavailable_error()
        self._last_id += 1
        queue: asyncio.Queue[EngineEvent | None] = asyncio.Queue()
        self._listeners[self._last_id] = queue
        return self._last_id, queue

    def unsubscribe(self, number: int) -> None:
        """Remove an event subscriber."""
        self._listeners.pop(number, None)
