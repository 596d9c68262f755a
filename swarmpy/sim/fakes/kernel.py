"""A machine's simulated kernel networking, and the agent's ports to it.

Links, load balancers and container namespaces outlive the agent's process and are lost on power loss. DNS
servers and the network driver end with the process.
"""

import asyncio
import json
from collections.abc import Callable, Collection, Sequence
from typing import Any

from swarmpy.adapters.driver import NetworkDriver
from swarmpy.adapters.overlay.errors import wrap_errors
from swarmpy.adapters.overlay.naming import namespace_name
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery
from swarmpy.model.network.tables import PROBE_PORT
from swarmpy.ports import EndpointHandler, NetworkError, NetworkPorts
from swarmpy.ports.network import ResolveFunc
from swarmpy.sim.fakes.firewall import SimFirewall, SimIpsec
from swarmpy.sim.fakes.load_balancer import Netfilter, SimBalancer, SimMesh
from swarmpy.sim.fakes.netstack import Namespace, Netstack
from swarmpy.sim.fakes.overlay import SimOverlay
from swarmpy.sim.fakes.prober import SimPathProber, SimProber, Underlay
from swarmpy.sim.fakes.routes.proxy import SimProxy
from swarmpy.sim.runtime.loop import SIMULATOR_CONTEXT, Killed, Process, SimLoop
from swarmpy.sim.runtime.trace import Trace

MTU = 1500
DRIVER_LATENCY = (0.0002, 0.002)
"""Range of one-way latency between the Engine and the network driver, in seconds."""


class DriverUnavailable(Exception):
    """The network driver is not listening, or died during the call."""


class Kernel:
    """One machine's kernel. `report_crash` is called with unexpected exceptions from the driver."""

    def __init__(
        self,
        loop: SimLoop,
        name: str,
        seed: str,
        trace: Trace,
        host: str,
        report_crash: Callable[[str, BaseException], None],
    ) -> None:
        self.loop = loop
        self.name = name
        self.trace = trace
        self._report_crash = report_crash
        self.stack = Netstack(loop, name, f"{seed} links", trace, {host: MTU})
        self.netfilter = Netfilter(loop, name, f"{seed} rules", trace, self.has_namespace)
        self.namespaces: dict[str, None] = {}
        """Paths of container namespaces, as an ordered set."""
        self.dns_servers: dict[str, tuple[Namespace | None, tuple[str, ...]]] = {}
        """Maps a network ID to the namespace that its DNS server was bound in, and its addresses."""
        self.resolve: ResolveFunc | None = None
        self.disturbed_at = 0.0
        """Time of the last injected fault."""
        self.flushed_at = 0.0
        """Time at which rules were last flushed externally."""
        self.crash_after: int | None = None
        """Number of link changes until the agent's process is killed."""
        self.on_crash: Callable[[], None] | None = None
        """Called when `crash_after` reaches zero."""
        self._driver: tuple[Process, SimDriver] | None = None
        self._waiters: dict[int, asyncio.Future[None]] = {}
        self._calls: dict[int, asyncio.Future[Any]] = {}
        self._last_id = 0
        self.proxy = SimProxy()
        self.path_prober = SimPathProber()
        self.underlay: Underlay | None = None
        """Carries peer probes, in the scenarios that simulate them."""

    # ------------------------------------------------------------ agent ports

    def ports(self, process: Process) -> NetworkPorts:
        """Create the networking ports for one agent process."""
        return NetworkPorts(
            overlay=SimOverlay(self.stack, self._before_step),
            sandboxes=SimSandboxes(self),
            connections=SimConnections(),
            balancer=SimBalancer(self.netfilter),
            mesh=SimMesh(self.netfilter),
            firewall=SimFirewall(self.netfilter),
            ipsec=SimIpsec(self.netfilter),
            dns=SimDnsServers(self),
            driver=SimDriver(self, process),
            prober=SimProber(self.underlay or Underlay(lambda _source, _target: False)),
            path_prober=self.path_prober,
        )

    def _before_step(self, name: str) -> None:
        if self.crash_after is None or self.on_crash is None:
            return
        self.crash_after -= 1
        if self.crash_after > 0:
            return
        self.crash_after = None
        self.trace.emit(self.name, f"crash injected: before_step={name}")
        self.on_crash()
        raise Killed

    # ------------------------------------------------------------ namespaces

    def has_namespace(self, path: str) -> bool:
        """Whether the container namespace exists."""
        return path in self.namespaces

    def add_namespace(self, path: str) -> None:
        """Create a container namespace and wake the waiters."""
        self.namespaces[path] = None
        waiting = self._waiters
        self._waiters = {}
        for number in sorted(waiting):
            if not waiting[number].done():
                waiting[number].set_result(None)

    def remove_namespace(self, path: str) -> None:
        """Delete a container namespace with its links and rules."""
        self.namespaces.pop(path, None)
        self.stack.remove_sandbox(path)
        self.netfilter.sandboxes.pop(path, None)

    async def wait_for_namespace(self) -> None:
        """Wait until any namespace is created."""
        self._last_id += 1
        waiter = self._waiters[self._last_id] = self.loop.create_future()
        await waiter

    # ------------------------------------------------------------ network driver

    def register_driver(self, process: Process, driver: SimDriver) -> None:
        """Route the Engine's driver calls to `driver`."""
        self._driver = (process, driver)

    def unregister_driver(self, driver: SimDriver) -> None:
        """Stop routing calls to `driver`."""
        if self._driver is not None and self._driver[1] is driver:
            self._driver = None

    async def call_driver(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """Call the driver on behalf of the Engine. Raises DriverUnavailable."""
        await asyncio.sleep(self.stack.rng.uniform(*DRIVER_LATENCY))
        if self._driver is None:
            raise DriverUnavailable
        process, driver = self._driver
        self._last_id += 1
        number = self._last_id
        future: asyncio.Future[dict[str, Any]] = self.loop.create_future()
        self._calls[number] = future
        task = self.loop.spawn(process, driver.dispatch(path, json.dumps(body).encode()))
        task.add_done_callback(lambda done: self._on_driver_reply(number, done), context=SIMULATOR_CONTEXT)
        reply = await future
        await asyncio.sleep(self.stack.rng.uniform(*DRIVER_LATENCY))
        return reply

    def _on_driver_reply(self, number: int, done: asyncio.Future[Any]) -> None:
        future = self._calls.pop(number, None)
        if future is None or future.done():
            return
        error = None if done.cancelled() else done.exception()
        if done.cancelled() or isinstance(error, Killed):
            future.set_exception(DriverUnavailable())
        elif error is not None:
            self._report_crash(self.name, error)
            future.set_exception(DriverUnavailable())
        else:
            future.set_result(done.result())

    # ------------------------------------------------------------ faults

    def on_process_exit(self) -> None:
        """Drop the agent's probe port, driver and DNS servers, and fail pending driver calls."""
        if self.underlay is not None:
            for host in self.stack.underlay:
                self.underlay.listeners.pop((host, PROBE_PORT), None)
        self._driver = None
        self.resolve = None
        self.dns_servers = {}
        self.crash_after = None
        calls = self._calls
        self._calls = {}
        for number in sorted(calls):
            if not calls[number].done():
                calls[number].set_exception(DriverUnavailable())

    def power_cut(self) -> None:
        """Drop all kernel state."""
        self.namespaces = {}
        self.stack.reboot()
        self.netfilter.power_cut()
        self.disturbed_at = self.loop.now

    def heal(self) -> None:
        """Clear all injected faults."""
        self.stack.heal()
        self.netfilter.heal()
        self.crash_after = None

    @property
    def is_healthy(self) -> bool:
        """Whether no hang or failure is currently injected."""
        stack = self.stack
        rules = self.netfilter
        return not (
            stack.hanging
            or rules.hanging
            or stack.failure_rate
            or rules.failure_rate
            or rules.partial_failure_rate
        )


class SimSandboxes:
    """Simulated `ports.Sandboxes`."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel

    async def wait_for(self, path: str, *, timeout: float) -> bool:
        """Wait for the namespace at `path`. Return False on timeout."""
        try:
            async with asyncio.timeout(timeout):
                while not self._kernel.has_namespace(path):
                    await self._kernel.wait_for_namespace()
        except TimeoutError:
            return False
        return True


class SimConnections:
    """Simulated `ports.Connections`. Simulated containers keep no connection open."""

    async def abort(self, sandbox: str, addresses: Collection[str]) -> int:
        """Abort nothing, because there are no connections. Return 0, the number of aborted connections."""
        return 0


class SimDnsServers:
    """Simulated DNS servers. Only the resolver and the listen addresses are recorded."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel

    def set_resolver(self, resolve: ResolveFunc) -> None:
        """Set the function that answers queries."""
        self._kernel.resolve = resolve

    async def serve(self, network_id: str, namespace: str, addresses: Sequence[str]) -> None:
        """Serve DNS on `addresses`. Raises NetworkError if the namespace does not exist."""
        with wrap_errors("serve DNS", network_id):
            netns = await self._kernel.stack.syscall(
                lambda: self._kernel.stack.namespaces.get(namespace_name(network_id))
            )
        if netns is None:
            raise NetworkError(f"cannot serve DNS in {namespace}: No such file or directory")
        self._kernel.dns_servers[network_id] = (netns, tuple(addresses))

    async def withdraw(self, network_id: str) -> None:
        """Stop serving DNS for a network."""
        self._kernel.dns_servers.pop(network_id, None)

    def invalidate_cache(self) -> None:
        """Do nothing: there is no cache."""

    async def stop(self) -> None:
        """Stop all DNS servers."""
        self._kernel.dns_servers = {}

    async def wipe(self) -> None:
        """Stop all DNS servers. The standby DNS server is not simulated."""
        self._kernel.dns_servers = {}

    def ask(self, query: DnsQuery) -> DnsAnswer | None:
        """Return the answer that a container would get."""
        return self._kernel.resolve(query) if self._kernel.resolve else None


class SimDriver(NetworkDriver):
    """The real network driver, called directly instead of through its socket."""

    def __init__(self, kernel: Kernel, process: Process) -> None:
        super().__init__(f"/run/{kernel.name}.sock")
        self._kernel = kernel
        self._process = process

    async def start(self, handler: EndpointHandler) -> None:
        """Start accepting calls."""
        self._handler = handler
        self._kernel.register_driver(self._process, self)

    async def stop(self) -> None:
        """Stop accepting calls and cancel those in progress."""
        self._kernel.unregister_driver(self)
        for task in sorted(self._tasks, key=lambda item: item.get_name()):
            task.cancel()
