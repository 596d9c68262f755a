"""`ports.Sockets` for simulated containers."""

from __future__ import annotations

import asyncio
import random
from collections.abc import Iterable, Mapping

from swarmpy.sim.fakes.dockerd import Dockerd

POLL_LATENCY = (0.0001, 0.002)
"""Range of seconds that one poll takes."""


class SimSockets:
    """Reports the listening ports of a `Dockerd`'s containers, even while the daemon is down."""

    def __init__(self, daemon: Dockerd) -> None:
        self.daemon = daemon
        self.poll_count = 0
        self._rng = random.Random(f"{daemon.name} looks")  # noqa: S311  must be deterministic

    async def listening_ports(
        self, ports_by_pid: Mapping[int, frozenset[int]]
    ) -> Mapping[int, frozenset[int]]:
        """Return which of the given ports have a listener, by PID."""
        daemon = self.daemon
        self.poll_count += any(ports_by_pid.values())
        await asyncio.sleep(self._rng.uniform(*POLL_LATENCY))
        return {
            container.pid: frozenset(
                port for port in ports_by_pid[container.pid] if container.is_listening(port, daemon.loop.now)
            )
            for container in daemon.all_containers
            if container.state == "running" and container.pid in ports_by_pid
        }

    async def addresses(self, interfaces: Iterable[str]) -> Mapping[str, tuple[str, ...]]:
        """Return the addresses of `interfaces`. Only the loopback has any."""
        return {name: ("127.0.0.1", "::1") if name == "lo" else () for name in interfaces}
