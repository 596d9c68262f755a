"""ports.PathProber: overlay and DNS probes sent from an overlay network's namespace."""

import asyncio
import os
import socket
import struct
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.adapters.nftables import conflicts
from swarmpy.adapters.nftables.engine_rules import EngineRules
from swarmpy.adapters.overlay.probe_packets import RETRY_INTERVAL, exchange
from swarmpy.model.network.dataplane import OverlayProbe
from swarmpy.ports import L2Endpoint, NetworkError


class KernelPathProber:
    """Implements ports.PathProber."""

    def __init__(self) -> None:
        self._engine_rules = EngineRules()

    async def probe_overlay(
        self, namespace: str, source: L2Endpoint, targets: Sequence[L2Endpoint], size: int, timeout: float
    ) -> frozenset[L2Endpoint]:
        """Return the targets that answer a ping of `size` bytes sent over the namespace's VXLAN device."""
        probes = [OverlayProbe(namespace, source, target, size) for target in targets]
        results = await self.send_probes(probes, timeout)
        return frozenset(probe.target for probe, is_answered in results.items() if is_answered)

    async def send_probes(
        self, probes: Sequence[OverlayProbe], timeout: float
    ) -> Mapping[OverlayProbe, bool]:
        """See ports.PathProber."""
        return await _run_probe(exchange, probes, timeout)

    async def probe_dns(
        self, namespace: str, addresses: Sequence[str], name: str, timeout: float
    ) -> frozenset[str]:
        """Return the DNS servers among `addresses` that answer a query for `name`."""
        return await _run_probe(_query_dns, namespace, tuple(addresses), name, timeout)

    async def lacks_engine_rules(self, *, fresh: bool) -> bool | None:
        """See ports.PathProber."""
        return await self._engine_rules.are_missing(fresh=fresh)

    async def mesh_blockers(self) -> Sequence[str]:
        """Return the other firewall chains that block the routing mesh. See
        adapters/nftables/conflicts.py.
        """
        try:
            return await asyncio.to_thread(conflicts.find_blocking_chains)
        except NetworkError, OSError:
            return ()


async def _run_probe[T](func: Callable[..., T], *args: object) -> T:
    try:
        return await asyncio.to_thread(func, *args)
    except OSError as error:
        raise NetworkError(f"cannot probe the network: {error.strerror or error}") from None


def _query_dns(namespace: str, addresses: tuple[str, ...], name: str, timeout: float) -> frozenset[str]:
    probe_id = os.urandom(2)
    labels = b"".join(bytes([len(item)]) + item for item in name.encode().split(b".") if item)
    query = probe_id + struct.pack("!HHHHH", 0x0100, 1, 0, 0, 0) + labels + struct.pack("!BHH", 0, 1, 1)
    responded: set[str] = set()
    for address in addresses:
        family = socket.AF_INET6 if ":" in address else socket.AF_INET
        with run_in_netns(namespace, socket.socket, family, socket.SOCK_DGRAM) as sock:
            sock.settimeout(RETRY_INTERVAL)
            deadline = time.monotonic() + timeout
            while address not in responded and time.monotonic() < deadline:
                with suppress(OSError):
                    sock.connect((address, 53))
                    sock.send(query)
                    if sock.recv(4096).startswith(probe_id):
                        responded.add(address)
                        break
                    continue
                time.sleep(RETRY_INTERVAL / 10)  # the error may be immediate: avoid a busy loop
    return frozenset(responded)
