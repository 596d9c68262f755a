"""`ports.Sockets` for simulated containers."""

import asyncio
import random
from collections.abc import Iterable, Mapping

from swarmpy.model.network.host_usage import HostAddress, HostRoute
from swarmpy.model.route_probes import NOT_ASKED, Answer, Probe
from swarmpy.model.streams.activity import Activity
from swarmpy.ports import HostSocket
from swarmpy.sim.fakes.dockerd import Dockerd

POLL_LATENCY = (0.0001, 0.002)
"""Range of seconds that one poll takes."""
ANSWER_POLL_INTERVAL = 0.1
CLOSED = Answer(error="the connection was closed")


class SimSockets:
    """Reports the listening ports of a `Dockerd`'s containers, even while the daemon is down."""

    def __init__(self, daemon: Dockerd) -> None:
        self.daemon = daemon
        self.poll_count = 0
        self.probes: list[Probe] = []
        self.host_programs: list[HostSocket] = []
        """The sockets of the host's own programs."""
        self._rng = random.Random(f"{daemon.name} looks")  # noqa: S311  must be deterministic

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        """Return which of the given ports have a listener, by PID."""
        daemon = self.daemon
        if any(ports_by_pid.values()):
            self.poll_count += 1
        await asyncio.sleep(self._rng.uniform(*POLL_LATENCY))
        return {
            container.pid: frozenset(
                port for port in ports_by_pid[container.pid] if container.is_listening(port, daemon.loop.now)
            )
            for container in daemon.all_containers
            if container.state == "running" and container.pid in ports_by_pid
        }

    async def count_listeners(self, pid: int) -> int | None:
        """Count a container's listeners: one for each port with its own listen delay, one for all others."""
        await asyncio.sleep(POLL_LATENCY[0])
        for container in self.daemon.all_containers:
            if container.state == "running" and container.pid == pid:
                times = (container.listens_at, *container.port_listens_at.values())
                return sum(self.daemon.loop.now >= at for at in times)
        return None

    async def is_server(self, pid: int, *, shares_network: bool) -> bool:
        """Return whether the container listens.

        `shares_network` is ignored, because every simulated container has its own listeners.
        """
        del shares_network
        return bool(await self.count_listeners(pid))

    async def activity(self, pid: int) -> Activity | None:
        """Return the container's CPU time. It uses no disk."""
        for container in self.daemon.all_containers:
            if container.pid == pid and (counters := container.counters(self.daemon.loop.now)):
                return Activity(counters.cpu_time / 1e9, 0)
        return None

    async def probe(self, pid: int, probe: Probe) -> Answer:
        """Return the container's status once it answers. Until then, the request waits in its queue."""
        if probe.passive:
            return NOT_ASKED
        loop = self.daemon.loop
        container = next((one for one in self.daemon.all_containers if one.pid == pid), None)
        self.probes.append(probe)
        await asyncio.sleep(POLL_LATENCY[0])
        if container is None or not container.is_listening(probe.port, loop.now):
            return Answer(error="connection refused")
        while container.pid == pid:
            if status := container.status_at(loop.now):
                return Answer(status)
            await asyncio.sleep(ANSWER_POLL_INTERVAL)
        return CLOSED

    async def addresses(self, interfaces: Iterable[str]) -> Mapping[str, tuple[str, ...]]:
        """Return the addresses of `interfaces`. Only the loopback has any."""
        return {name: ("127.0.0.1", "::1") if name == "lo" else () for name in interfaces}

    async def host_sockets(self) -> list[HostSocket]:
        """Return `host_programs` and the Engine's proxies for published ports."""
        proxies = (
            HostSocket(protocol, "::", port, "docker-proxy")
            for container in self.daemon.all_containers
            if container.state == "running"
            for protocol, _, port in container.ports
        )
        return [*self.host_programs, *proxies]

    async def host_network(self) -> tuple[list[HostAddress], list[HostRoute]]:
        """Return the loopback's addresses and no routes."""
        return [HostAddress("lo", "127.0.0.1"), HostAddress("lo", "::1")], []
