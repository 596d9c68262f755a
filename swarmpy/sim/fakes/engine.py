"""`ports.Engine` client for the simulated daemon."""

import asyncio
import math
from collections.abc import AsyncIterator, Iterable, Mapping
from datetime import UTC, datetime
from typing import Any

from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.model.streams.usage import Counters
from swarmpy.ports import ContainerPorts, EngineError, EngineEvent, LogFrame, LogQuery, ObservedContainer
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.dockerd import Dockerd, Exec
from swarmpy.sim.runtime.loop import Process

GPUS_PER_MACHINE = 100
"""More than the number of tasks, so that no task waits for a GPU."""


class SimEngine:
    """`ports.Engine` implemented as a client of a `Dockerd`."""

    def __init__(self, daemon: Dockerd, process: Process | None = None) -> None:
        self.daemon = daemon
        self._process = process

    async def info(self) -> Mapping[str, Any]:
        """GET /info, limited to the fields that swarmpy uses."""
        daemon = self.daemon
        return await daemon.request(
            lambda: {
                "ID": daemon.name,
                "Name": daemon.name,
                "NCPU": daemon.cpus,
                "MemTotal": daemon.memory,
                "OSType": "linux",
                "Architecture": "x86_64",
                "ServerVersion": "28.0.0",
                "Labels": [],
                "Plugins": {"Volume": ["local"], "Network": ["bridge"], "Log": ["json-file"]},
                "LiveRestoreEnabled": daemon.live_restore,
                "GenericResources": [
                    {"NamedResourceSpec": {"Kind": "gpu", "Value": f"gpu{number}"}}
                    for number in range(GPUS_PER_MACHINE)
                ],
            }
        )

    async def version(self) -> Mapping[str, Any]:
        """GET /version."""
        return await self.daemon.request(lambda: {"Version": "28.0.0", "ApiVersion": "1.48", "Os": "linux"})

    async def containers(self, labels: Iterable[str]) -> list[ObservedContainer]:
        """List the containers that have all of `labels`."""
        wanted = [label.partition("=") for label in labels]

        def select() -> list[ObservedContainer]:
            return [
                container.summary()
                for container in self.daemon._sorted_containers()
                if all(
                    key in container.labels and (not separator or container.labels[key] == value)
                    for key, separator, value in wanted
                )
            ]

        return await self.daemon.request(select)

    async def container_ports(self) -> list[ContainerPorts]:
        """List the running containers with their published ports."""

        def select() -> list[ContainerPorts]:
            return [
                ContainerPorts(
                    item.id, item.name, item.labels, tuple((kind, "::", port) for kind, _, port in item.ports)
                )
                for item in self.daemon._sorted_containers()
                if item.state == "running"
            ]

        return await self.daemon.request(select)

    async def inspect(self, container_id: str) -> ObservedContainer:
        """Inspect a container."""
        return await self.daemon.request(lambda: self.daemon.find(container_id).inspect())

    async def usage(self, container_id: str) -> Counters | None:
        """Read a container's resource counters."""

        def read() -> Counters | None:
            container = self.daemon.containers.get(container_id)
            return container.counters(asyncio.get_running_loop().time()) if container else None

        return await self.daemon.request(read)

    async def check_health(self, container_id: str, duration: float) -> bool:
        """Run a container's health check, which takes no time."""

        def run() -> bool:
            container = self.daemon.find(container_id)
            if container.state != "running":
                return False
            application = container.application
            is_healthy = self.daemon.behaviour(container.image).healthy
            passes = application.passes_check(container) if application else is_healthy
            container.passed_early |= passes
            return passes

        return await self.daemon.request(run)

    async def create_hook(self, container_id: str, hook: Hook) -> str:
        """Prepare a command. Only `false` fails, and only `sleep SECONDS` takes time."""

        def create() -> str:
            self._check_running(container_id)
            key = f"exec{len(self.daemon.execs)}"
            self.daemon.execs[key] = Exec(container_id, hook.command, self.daemon.incarnation)
            return key

        return await self.daemon.request(create)

    async def run_hook(self, exec_id: str) -> tuple[int, str]:
        """Start the command unless it was started before, and wait for its end."""

        def start() -> tuple[int, float]:
            found = self.daemon.execs.get(exec_id)
            if found is None or found.incarnation != self.daemon.incarnation:
                raise EngineError(f"No such exec instance: {exec_id}", missing=True)
            if found.ends_at is None:
                self._check_running(found.container_id)
                seconds = float(found.command[1]) if found.command[0] == "sleep" else 0.0
                found.ends_at = self.daemon.loop.now + seconds
            return int(found.command == ("false",)), found.ends_at - self.daemon.loop.now

        code, remaining = await self.daemon.request(start)
        await asyncio.sleep(remaining)
        return code, ""

    def _check_running(self, container_id: str) -> None:
        if self.daemon.find(container_id).state != "running":
            raise EngineError(f"Container {container_id} is not running", conflict=True)

    async def has_image(self, image: str) -> bool:
        """Whether the image is present locally."""
        return await self.daemon.request(lambda: image in self.daemon.images)

    async def pull(self, image: str, auth: str = "") -> None:
        """Pull the image. Cancellation also aborts the pull in the daemon."""
        cancelled: list[bool] = []
        try:
            await self.daemon.request(
                lambda: None if cancelled else self.daemon.complete_pull(image), *self.daemon.pull_time
            )
        except asyncio.CancelledError:
            cancelled.append(True)
            raise

    async def create(self, name: str, config: Mapping[str, Any]) -> str:
        """Create a container."""
        return await self.daemon.request(lambda: self.daemon.create(name, config))

    async def ensure_network(
        self, name: str, network_id: str, config: Mapping[str, Any] | None = None
    ) -> None:
        """Create a network with the swarmpy driver, replacing a stale one of the same name."""

        def ensure() -> None:
            if self.daemon.networks.get(name, network_id) != network_id:
                try:
                    self.daemon.remove_network(name)  # left over from a removed network
                except EngineError as error:
                    raise EngineError(str(error), conflict=True) from None
            self.daemon.networks[name] = network_id

        await self.daemon.request(ensure)

    async def networks(self) -> Mapping[str, str]:
        """Return the cluster network IDs by Engine network name."""
        return await self.daemon.request(lambda: dict(self.daemon.networks))

    async def foreign_networks(self) -> set[str]:
        """Return the predefined networks. Nothing else creates one in a simulation."""
        return await self.daemon.request(lambda: {"bridge", "host", "none"})

    async def remove_network(self, name: str) -> None:
        """Remove a network."""
        await self.daemon.request(lambda: self.daemon.remove_network(name))

    async def connect(
        self, container_id: str, network: str, options: Mapping[str, str], aliases: tuple[str, ...] = ()
    ) -> None:
        """Connect a container to a network."""
        await self.daemon.request(lambda: self.daemon.find(container_id).connect(network, options))

    async def disconnect(self, container_id: str, network: str) -> None:
        """Disconnect a container from a network."""

        def detach() -> None:
            container = self.daemon.containers.get(container_id)
            if container is not None:
                container.networks.pop(network, None)

        await self.daemon.request(detach)

    async def connected_containers(self, *, without: str) -> list[ObservedContainer]:
        """List the containers on cluster networks that lack the label `without`."""
        daemon = self.daemon
        return await daemon.request(
            lambda: [
                container.inspect()
                for container in daemon._sorted_containers()
                if without not in container.labels
                and not daemon.networks.keys().isdisjoint(container.networks)
            ]
        )

    async def rename(self, container_id: str, name: str) -> None:
        """Give a container another name."""
        await self.daemon.request(lambda: self.daemon.rename(container_id, name))

    async def start(self, container_id: str) -> None:
        """Start a container."""
        await self.daemon.request(lambda: self.daemon.start(container_id), *self.daemon.start_time)

    async def stop(self, container_id: str, grace_seconds: float) -> None:
        """Signal a container to stop, and kill it after the grace period."""
        daemon = self.daemon

        def terminate() -> float:
            container = daemon.find(container_id)
            if container.state != "running":
                return 0.0
            if daemon.on_signal is not None:
                daemon.on_signal(container)
            behaviour = daemon.behaviour(container.image)
            needed = math.inf if container.is_deadlocked else daemon.rng.uniform(*behaviour.stop_time)
            code = behaviour.stop_code if needed <= grace_seconds else 137
            wait = min(needed, grace_seconds)
            daemon.schedule(wait, _finish_stop, daemon, container, container.incarnation, code)
            return wait

        wait = await daemon.request(terminate)
        await daemon.request(lambda: None, wait, wait)

    async def remove(self, container_id: str, *, keep_volumes: bool = False) -> None:
        """Force-remove a container."""
        await self.daemon.request(lambda: self.daemon.delete(container_id, keep_volumes=keep_volumes))

    async def events(self) -> AsyncIterator[EngineEvent]:
        """Stream new events."""
        number, queue = self.daemon.subscribe()
        try:
            while True:
                event = await queue.get()
                if event is None:
                    raise self.daemon.unavailable_error()
                yield event
        finally:
            self.daemon.unsubscribe(number)

    async def logs(self, container_id: str, query: LogQuery) -> AsyncIterator[LogFrame]:
        """Stream a container's output. With `query.follow`, continue until it stops."""
        daemon = self.daemon
        container = await daemon.request(lambda: daemon.find(container_id))
        incarnation = daemon.incarnation
        position = max(0, len(container.output) - query.tail) if query.tail >= 0 else 0
        while True:
            while position < len(container.output):
                at, stream, data = container.output[position]
                position += 1
                wanted = query.stdout if stream == "stdout" else query.stderr
                if wanted and query.since <= at < (query.until or math.inf):
                    yield LogFrame(stream, data, _format_timestamp(at) if query.timestamps else "")
            if not query.follow or container.state != "running":
                return
            await container.wait_changed()
            if daemon.incarnation != incarnation:
                raise daemon.unavailable_error()


def _format_timestamp(instant: int) -> str:
    """Format a log timestamp as Docker does."""
    seconds, nanos = divmod(instant, 1_000_000_000)
    prefix = datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%S")
    return f"{prefix}.{nanos:09d}Z"


def _finish_stop(daemon: Dockerd, container: Container, incarnation: int, code: int) -> None:
    if container.incarnation == incarnation and container.state == "running":
        daemon.exit_container(container, code)
