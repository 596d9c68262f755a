"""Polls what the host uses apart from swarmpy, and limits how often changes reach the leader."""

import asyncio
import logging
from collections.abc import Callable, Collection, Iterable, Iterator

from swarmpy.agent.poll_interval import Throttle
from swarmpy.model.network.host_usage import HostAddress, HostPort, HostRoute, HostUsage
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.network import host_usage
from swarmpy.ports import ContainerPorts, Engine, EngineError, HostSocket, NetworkError, Sockets
from swarmpy.streams.timers import coalesced

logger = logging.getLogger(__name__)

POLL_INTERVAL = 3.0
"""Seconds between polls. A poll takes a few milliseconds; slower ones are spaced further apart."""
REPORT_BURST, REPORT_INTERVAL = 5, 30.0
"""Changes that are reported at once, and the seconds per change after those. Each is a Raft log write.

Changes that add a port are counted apart from the others, so that a node's first bridges, addresses and
routes do not hold back a new listener.
"""
ENGINE_TIMEOUT = 2.0
ENGINE_POLLS = 3
"""Polls that list the containers after their sockets changed. A container binds ports before it is listed."""
ENGINE_DAEMON, ENGINE_PROXY = "dockerd", "docker-proxy"
ENGINE_PROGRAMS = (ENGINE_DAEMON, ENGINE_PROXY)
"""The programs that hold the host ports of containers."""
MAX_START_TIME = 30.0
"""Seconds for which a new socket of dockerd is assumed to belong to a container that is still starting."""


class _ReportLimit:
    """A token bucket of reports."""

    def __init__(self) -> None:
        self._full_at = float("-inf")

    def take(self, now: float) -> bool:
        """Take a token, and return whether there was one."""
        if self._full_at - now > (REPORT_BURST - 1) * REPORT_INTERVAL:
            return False
        self._full_at = max(self._full_at, now) + REPORT_INTERVAL
        return True


class HostMonitor:
    """Maintains `reported`, the host's usage for the node description, and calls `on_change` if it changes.

    `vxlan_ports` returns the UDP ports on which the kernel listens for swarmpy.
    """

    def __init__(
        self,
        sockets: Sockets,
        engine: Engine,
        vxlan_ports: Callable[[], Collection[int]],
        on_change: Callable[[], None],
    ) -> None:
        self._sockets = sockets
        self._engine = engine
        self._vxlan_ports = vxlan_ports
        self._on_change = on_change
        self.reported = HostUsage()
        self.polled = asyncio.Event()
        """Set once the first poll has ended."""
        self._lock = asyncio.Lock()
        self._current = HostUsage()
        self._inputs: object = None
        """What `_current` was computed from."""
        self._network: tuple[list[HostAddress], list[HostRoute]] = ([], [])
        self._containers: list[ContainerPorts] = []
        self._container_sockets: frozenset[HostSocket] = frozenset()
        self._engine_polls_due = 0
        self._settles_at: dict[HostSocket, float] | None = None
        """When each of dockerd's sockets is no longer new; None before the first poll."""
        self._poll_throttle = Throttle(idle_factor=10.0, max_delay=30.0)
        self._network_throttle = Throttle(idle_factor=1000.0, max_delay=60.0)
        self._new_port_limit = _ReportLimit()
        self._other_limit = _ReportLimit()
        self._last_error = ""

    async def run(self) -> None:
        """Poll until cancelled."""
        clock = asyncio.get_running_loop().time
        while True:
            started = clock()
            await self._poll(fresh=False)
            if self.polled.is_set():  # the first poll also loads a library
                self._poll_throttle.record_run(started, clock())
            self.polled.set()
            await asyncio.sleep(coalesced(max(POLL_INTERVAL, self._poll_throttle.delay(clock()))))

    async def read(self) -> HostUsage:
        """Read everything now and return it, even if it cannot be reported yet."""
        await self._poll(fresh=True)
        return self._current

    async def _poll(self, *, fresh: bool) -> None:
        async with self._lock:
            try:
                await self._update(fresh=fresh)
            except (OSError, NetworkError) as error:
                if str(error) != self._last_error:
                    logger.warning("cannot read the host's ports and routes: error=%s", error)
                self._last_error = str(error)
                return
        self._last_error = ""
        if self._current == self.reported:
            return
        adds_port = not set(self._current.ports) <= set(self.reported.ports)
        limit = self._new_port_limit if adds_port else self._other_limit
        if limit.take(asyncio.get_running_loop().time()):
            self.reported = self._current
            self._on_change()

    async def _update(self, *, fresh: bool) -> None:
        clock = asyncio.get_running_loop().time
        if fresh or not self._network_throttle.delay(clock()):
            started = clock()
            self._network = await self._sockets.host_network()
            self._network_throttle.record_run(started, clock())
        found = await self._sockets.host_sockets()
        vxlan = self._vxlan_ports()
        sockets = frozenset(
            item for item in found if item.program or item.protocol != "udp" or item.port not in vxlan
        )
        undecided = self._new_daemon_sockets(sockets, clock())
        await self._update_containers(sockets, fresh=fresh or bool(undecided))
        sockets -= undecided
        inputs = (sockets, self._containers, self._network)
        if inputs != self._inputs:
            self._inputs = inputs
            self._current = host_usage.summarize(_foreign_ports(sockets, self._containers), *self._network)

    def _new_daemon_sockets(self, sockets: Iterable[HostSocket], now: float) -> set[HostSocket]:
        """Return dockerd's new sockets, which cannot yet be told from the ports of a starting task."""
        known = self._settles_at
        self._settles_at = {
            item: now if known is None else known.get(item, now + MAX_START_TIME)
            for item in sockets
            if item.program == ENGINE_DAEMON
        }
        return {item for item, settles_at in self._settles_at.items() if now < settles_at}

    async def _update_containers(self, sockets: Iterable[HostSocket], *, fresh: bool) -> None:
        """List the containers if their sockets changed recently, so that an idle node spares the Engine."""
        current = frozenset(item for item in sockets if item.container_id or item.program in ENGINE_PROGRAMS)
        if current != self._container_sockets:
            self._container_sockets = current
            self._engine_polls_due = ENGINE_POLLS
        if not current:
            self._containers = []
        elif fresh or self._engine_polls_due:
            try:
                async with asyncio.timeout(ENGINE_TIMEOUT):
                    self._containers = await self._engine.container_ports()
            except (EngineError, TimeoutError) as error:
                logger.debug("cannot list containers' ports: error=%s", error)
            else:
                self._engine_polls_due = max(0, self._engine_polls_due - 1)


def _foreign_ports(sockets: Iterable[HostSocket], containers: list[ContainerPorts]) -> Iterator[HostPort]:
    """Yield the ports of programs and standalone containers, leaving out those of tasks."""
    by_id = {container.id: container for container in containers}
    published = {(protocol, port) for container in containers for protocol, _, port in container.ports}
    for container in containers:
        if TASK_LABEL in container.labels:
            continue
        for protocol, address, port in container.ports:
            yield HostPort(port, port, protocol, address, f"container {container.name}")
    for item in sockets:
        holder = by_id.get(item.container_id)  # a container on the host network
        for_container = item.program == ENGINE_PROXY or (
            item.program in ENGINE_PROGRAMS and (item.protocol, item.port) in published
        )
        if not for_container and (holder is None or TASK_LABEL not in holder.labels):
            owner = f"container {holder.name}" if holder else item.program and f"program {item.program}"
            yield HostPort(item.port, item.port, item.protocol, item.address, owner)
