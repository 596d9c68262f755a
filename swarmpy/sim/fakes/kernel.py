"""A machine's simulated kernel as far as networks go, and the ports of the agent that lives on it.

It holds links (netstack.py), balancers (load_balancer.py) and containers' namespaces. All of that outlives the
agent's process and goes with the machine; name servers and the network driver are the process's own.
What does not belong here: how a container gets its networks (libnetwork.py), when the kernel fails (faults).
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Callable, Sequence
from typing import Any, TypeVar

from swarmpy.adapters.driver import NetworkDriver
from swarmpy.adapters.overlay.errors import wrap_errors
from swarmpy.adapters.overlay.naming import namespace_name
from swarmpy.model.dataplane import DnsAnswer, DnsQuery
from swarmpy.ports import EndpointHandler, NetworkError, NetworkPorts
from swarmpy.ports.network import ResolveFunc
from swarmpy.sim.fakes.firewall import SimFirewall, SimIpsec
from swarmpy.sim.fakes.load_balancer import Netfilter, SimBalancer, SimMesh
from swarmpy.sim.fakes.netstack import Namespace, Netstack
from swarmpy.sim.fakes.overlay import SimOverlay
from swarmpy.sim.fakes.prober import NullPathProber, SimProber, Underlay
from swarmpy.sim.runtime.loop import SIMULATOR_CONTEXT, Killed, Process, SimLoop
from swarmpy.sim.runtime.trace import Trace

T = TypeVar("T")

MTU = 1500
DRIVER_LATENCY = (0.0002, 0.002)
"""Seconds between a call of the Engine and the driver, each way."""


class DriverUnavailable(Exception):
    """Nobody serves the driver's socket, or who did died during the call."""


class Kernel:
    """One machine's. `unexpected` hears of what programs raise that they should not."""

    def __init__(
        self, loop: SimLoop, name: str, seed: str, trace: Trace, host: str,
        report_crash: Callable[[str, BaseException], None],
    ) -> None:  # fmt: skip
        self.loop, self.name, self.trace = loop, name, trace
        self._report_crash = report_crash
        self.stack = Netstack(loop, name, f"{seed} links", trace, {host: MTU})
        self.netfilter = Netfilter(loop, name, f"{seed} rules", trace, self.has_namespace)
        self.namespaces: dict[str, None] = {}
        """Containers' namespaces, by path."""
        self.dns_servers: dict[str, tuple[Namespace | None, tuple[str, ...]]] = {}
        """Where names are answered: the network's room as it was then, and the addresses."""
        self.resolve: ResolveFunc | None = None
        self.disturbed_at = 0.0
        """When something last befell it."""
        self.flushed_at = 0.0
        """When somebody last took rules away."""
        self.crash_after: int | None = None
        """The agent's process dies before so many more changes of links."""
        self.on_crash: Callable[[], None] | None = None
        """Called when that comes true."""
        self._driver: tuple[Process, SimDriver] | None = None
        self._waiters: dict[int, asyncio.Future[None]] = {}
        self._calls: dict[int, asyncio.Future[Any]] = {}
        self._last_id = 0

    # ------------------------------------------------------------ what the agent gets

    def ports(self, process: Process) -> NetworkPorts:
        """The ports of one life of the agent."""
        return NetworkPorts(
            overlay=SimOverlay(self.stack, self._before_step), sandboxes=SimSandboxes(self),
            balancer=SimBalancer(self.netfilter), mesh=SimMesh(self.netfilter),
            firewall=SimFirewall(self.netfilter), ipsec=SimIpsec(self.netfilter),
            dns=SimDnsServers(self), driver=SimDriver(self, process),
            prober=SimProber(Underlay(lambda _source, _target: False)), path_prober=NullPathProber(),
        )  # fmt: skip

    def _before_step(self, name: str) -> None:
        if self.crash_after is None or self.on_crash is None:
            return
        self.crash_after -= 1
        if self.crash_after > 0:
            return
        self.crash_after = None
        self.trace.emit(self.name, f"dies before the step {name}")
        self.on_crash()
        raise Killed

    # ------------------------------------------------------------ namespaces

    def has_namespace(self, path: str) -> bool:
        """Whether there is such a namespace."""
        return path in self.namespaces

    def add_namespace(self, path: str) -> None:
        """A container's namespace appears."""
        self.namespaces[path] = None
        waiting, self._waiters = self._waiters, {}
        for number in sorted(waiting):
            if not waiting[number].done():
                waiting[number].set_result(None)

    def remove_namespace(self, path: str) -> None:
        """It ends, with all that is in it."""
        self.namespaces.pop(path, None)
        self.stack.remove_sandbox(path)
        self.netfilter.sandboxes.pop(path, None)

    async def wait_for_namespace(self) -> None:
        """Return when a namespace appears."""
        self._last_id += 1
        waiter = self._waiters[self._last_id] = self.loop.create_future()
        await waiter

    # ------------------------------------------------------------ the driver

    def register_driver(self, process: Process, driver: SimDriver) -> None:
        """From now on the Engine finds this driver."""
        self._driver = (process, driver)

    def unregister_driver(self, driver: SimDriver) -> None:
        """It serves no longer."""
        if self._driver is not None and self._driver[1] is driver:
            self._driver = None

    async def call_driver(self, path: str, body: dict[str, Any]) -> dict[str, Any]:
        """The Engine's call to the driver. Raises DriverAway."""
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

    # ------------------------------------------------------------ what befalls it

    def on_process_exit(self) -> None:
        """The agent's process died: what it served is away."""
        self._driver, self.resolve, self.dns_servers = None, None, {}
        self.crash_after = None
        calls, self._calls = self._calls, {}
        for number in sorted(calls):
            if not calls[number].done():
                calls[number].set_exception(DriverUnavailable())

    def power_cut(self) -> None:
        """The machine goes down."""
        self.namespaces = {}
        self.stack.reboot()
        self.netfilter.power_cut()
        self.disturbed_at = self.loop.now

    def heal(self) -> None:
        """Behave well from now on."""
        self.stack.heal()
        self.netfilter.heal()
        self.crash_after = None

    @property
    def is_healthy(self) -> bool:
        """Whether nothing is the matter with it right now."""
        stack, rules = self.stack, self.netfilter
        return not (
            stack.hanging
            or rules.hanging
            or stack.failure_rate
            or rules.failure_rate
            or rules.partial_failure_rate
        )


class SimSandboxes:
    """ports.Sandboxes."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel

    async def wait_for(self, path: str, *, timeout: float) -> bool:
        """Return True once it exists."""
        try:
            async with asyncio.timeout(timeout):
                while not self._kernel.has_namespace(path):
                    await self._kernel.wait_for_namespace()
        except TimeoutError:
            return False
        return True


class SimDnsServers:
    """ports.Names: records who answers, and where."""

    def __init__(self, kernel: Kernel) -> None:
        self._kernel = kernel

    def set_resolver(self, resolve: ResolveFunc) -> None:
        """Answer with this."""
        self._kernel.resolve = resolve

    async def serve(self, network_id: str, namespace: str, addresses: Sequence[str]) -> None:
        """Serve there. Raises FabricError where the namespace is not there."""
        with wrap_errors("serve names", network_id):
            netns = await self._kernel.stack.syscall(
                lambda: self._kernel.stack.namespaces.get(namespace_name(network_id))
            )
        if netns is None:
            raise NetworkError(f"names cannot be served in {namespace}: No such file or directory")
        self._kernel.dns_servers[network_id] = (netns, tuple(addresses))

    async def withdraw(self, network_id: str) -> None:
        """Serve it no longer."""
        self._kernel.dns_servers.pop(network_id, None)

    def invalidate_cache(self) -> None:
        """Nothing is remembered here."""

    async def stop(self) -> None:
        """Serve nothing."""
        self._kernel.dns_servers = {}

    async def wipe(self) -> None:
        """Serve nothing; nobody stands in here."""
        self._kernel.dns_servers = {}

    def ask(self, query: DnsQuery) -> DnsAnswer | None:
        """The answer a container would get."""
        return self._kernel.resolve(query) if self._kernel.resolve else None


class SimDriver(NetworkDriver):
    """ports.Driver: the real one without its socket."""

    def __init__(self, kernel: Kernel, process: Process) -> None:
        super().__init__(f"/run/{kernel.name}.sock")
        self._kernel, self._process = kernel, process

    async def start(self, handler: EndpointHandler) -> None:
        """Serve."""
        self._handler = handler
        self._kernel.register_driver(self._process, self)

    async def stop(self) -> None:
        """Serve no longer."""
        self._kernel.unregister_driver(self)
        for task in sorted(self._tasks, key=lambda item: item.get_name()):
            task.cancel()
