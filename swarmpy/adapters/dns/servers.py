"""The `DnsServers` implementation: a zone per network, and shared, bounded upstream forwarding."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from swarmpy.adapters.dns import packets, resolver
from swarmpy.adapters.dns.handover import Binding
from swarmpy.adapters.dns.sockets import ListenSockets, bind_sockets, namespace_id
from swarmpy.adapters.dns.supervisor import StandbySupervisor
from swarmpy.adapters.dns.upstream import Forwarder, ResolvConf
from swarmpy.adapters.dns.zone import DnsLimits, Zone
from swarmpy.model.network.dataplane import DnsAnswer, DnsQuery
from swarmpy.ports.network import NetworkError, ResolveFunc

DRAIN_TIMEOUT = 1.0
"""Seconds allowed at shutdown for answering queries that were already read."""
Location = tuple[tuple[int, int], tuple[str, ...]]
"""A namespace's identity, and the addresses in it."""


@dataclass(frozen=True, slots=True)
class _ServedZone:
    zone: Zone
    location: Location


class NetworkDnsServers:
    """The DNS servers of this node's networks; implements `DnsServers`.

    `resolve` must not block, and may be supplied later with `set_resolver`. `supervisor` manages the standby
    server that takes over when this process stops.
    """

    def __init__(
        self,
        resolve: ResolveFunc | None = None,
        *,
        resolv_conf: str | Path = "/etc/resolv.conf",
        port: int = 53,
        upstream: Forwarder | None = None,
        limits: DnsLimits | None = None,
        supervisor: StandbySupervisor | None = None,
    ) -> None:
        self._resolve = resolve
        self._port = port
        self._supervisor = supervisor
        self._resolv_conf = ResolvConf(resolv_conf)
        self._upstream = upstream or Forwarder()
        self._limits = limits or DnsLimits()
        self._served: dict[str, _ServedZone] = {}
        self._pending: Counter[tuple[str, str]] = Counter()
        self._draining: set[asyncio.Task[None]] = set()
        self._lock = asyncio.Lock()

    def set_resolver(self, resolve: ResolveFunc) -> None:
        """Replace the resolver function and clear the caches."""
        self._resolve = resolve
        self.invalidate_cache()

    async def serve(self, network_id: str, namespace: str, addresses: Sequence[str]) -> None:
        """Serve the network on `addresses` in `namespace`, replacing its previous location if that differs.

        Raise `NetworkError` on failure, leaving the network unserved.
        """
        async with self._lock:
            try:
                location = (namespace_id(namespace), tuple(addresses))
            except NetworkError:
                await self._close(network_id)
                raise
            current = self._served.get(network_id)
            if current is not None and current.location == location:
                return
            if current is not None:
                await self._close(network_id)
            self._open(
                network_id, location, await self._acquire_sockets(Binding(network_id, *location), namespace)
            )

    async def _acquire_sockets(self, binding: Binding, namespace: str) -> list[ListenSockets]:
        """Take the sockets from the standby server, or bind new ones and have it hold copies."""
        await asyncio.to_thread(packets.load)
        if self._supervisor is not None and (taken := await self._supervisor.take(binding)):
            return taken
        pairs = await bind_sockets(namespace, binding.addresses, self._port)
        if self._supervisor is not None:
            try:
                await self._supervisor.hold(binding, pairs)
            except asyncio.CancelledError:
                for pair in pairs:
                    pair.close()
                raise
        return pairs

    async def adopt(self, network_id: str, location: Location, pairs: Sequence[ListenSockets]) -> None:
        """Serve a network on existing sockets, taking ownership of them."""
        async with self._lock:
            self._open(network_id, location, pairs)

    async def release(self, network_id: str) -> None:
        """Stop reading a network's sockets so that another process can, and finish the pending queries."""
        async with self._lock:
            served = self._served.pop(network_id, None)
            if served is not None:
                served.zone.stop_reading()  # the event loop may poll before it starts the task
                task = asyncio.create_task(served.zone.drain(), name="dns zone drain")
                self._draining.add(task)
                task.add_done_callback(self._draining.discard)

    async def withdraw(self, network_id: str) -> None:
        """Stop serving a network. Its sockets keep the namespace alive until then."""
        async with self._lock:
            await self._close(network_id)

    def invalidate_cache(self) -> None:
        """Clear all cached replies."""
        for served in self._served.values():
            served.zone.cache.clear()

    async def stop(self) -> None:
        """Stop serving and hand over to the standby server."""
        async with self._lock:
            await self._close_all(self._supervisor.hand_over if self._supervisor else None)

    async def wipe(self) -> None:
        """Stop serving and shut down the standby server."""
        async with self._lock:
            await self._close_all(self._supervisor.shut_down if self._supervisor else None)

    def _lookup(self, query: DnsQuery) -> DnsAnswer:
        assert self._resolve is not None, "set_resolver must be called before serve"
        return self._resolve(query)

    def _open(self, network_id: str, location: Location, pairs: Sequence[ListenSockets]) -> None:
        zone = Zone(network_id, self._lookup, partial(self._forward, network_id), self._limits)
        self._served[network_id] = _ServedZone(zone, location)
        zone.open(pairs)

    async def _close_all(self, handoff: Callable[[], Awaitable[None]] | None) -> None:
        """Stop reading, run `handoff`, and close once pending queries finish or `DRAIN_TIMEOUT` passes."""
        zones = [served.zone for served in self._served.values()]
        self._served.clear()
        for zone in zones:
            zone.stop_reading()
        if handoff is not None:
            await handoff()
        leaving = [*self._draining, *(asyncio.ensure_future(zone.drain()) for zone in zones)]
        if leaving:
            await asyncio.wait(leaving, timeout=DRAIN_TIMEOUT)
        for task in leaving:
            task.cancel()
        await asyncio.gather(*leaving, return_exceptions=True)

    async def _close(self, network_id: str) -> None:
        if self._supervisor is not None:
            await self._supervisor.drop(network_id)
        served = self._served.pop(network_id, None)
        if served is not None:
            await served.zone.close()

    async def _forward(
        self, network_id: str, request: resolver.ForwardRequest, packet: bytes, client: str
    ) -> bytes | None:
        """Forward a query and return the upstream reply, or SERVFAIL."""
        servfail = request.query.id + resolver.servfail(request.query, request.limit).next()
        limits = self._pending_limits(network_id, request.upstream, client)
        if any(self._pending[key] >= limit for key, limit in limits.items()):
            return servfail
        self._pending.update(limits.keys())
        try:
            servers = request.upstream or self._resolv_conf.servers()
            reply = await self._upstream.forward(packet, request.query.raw_question, servers)
        finally:
            for key in limits:
                self._pending[key] -= 1
                if not self._pending[key]:
                    del self._pending[key]
        return servfail if reply is None else packets.fit_reply(reply, request.query, request.limit)

    def _pending_limits(
        self, network_id: str, service_servers: tuple[str, ...], client: str
    ) -> dict[tuple[str, str], int]:
        """Return the counters that a forwarded query is charged to, each with its concurrency limit.

        A service's own DNS servers may be unresponsive, so one set gets a quarter of the node's limit and all
        sets together three quarters. A network gets half, so that a container with many source addresses
        cannot starve other networks.
        """
        limit = self._limits.pending
        limits = {
            ("node", ""): limit,
            ("network", network_id): max(1, limit // 2),
            ("client", client): self._limits.pending_per_client,
        }
        if service_servers:
            quarter = max(1, limit // 4)
            limits |= {
                ("servers", " ".join(sorted(service_servers))): quarter,
                ("services", ""): limit - quarter,
            }
        return limits
