"""ports.Balancer with nftables. See balancer_rules.py for the rules, fingerprint.py for how changes by others are noticed.

What belongs here: which part of a table is written, in which order. What does not: the text.
"""

from __future__ import annotations

import asyncio
import ipaddress
import logging
import os
from collections.abc import Callable, Mapping
from dataclasses import replace
from weakref import WeakValueDictionary

from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.netns import apart, inside
from swarmpy.adapters.nftables import (
    balancer_rules,
    fingerprint,
    libnftables,
    mesh_rules,
    policy_routing,
    worker_thread,
)
from swarmpy.adapters.nftables.monitor import Kept
from swarmpy.ports import FabricError, MeshPort, MeshTable, Return, SandboxTable, VirtualService

_TABLE = balancer_rules.TABLE.split()[1]
_REMEMBERED = 4096
_SAMPLE = SandboxTable(
    services=(
        VirtualService("192.0.2.1", ("192.0.2.2", "192.0.2.3")),
        VirtualService("192.0.2.4", ()),
        VirtualService("2001:db8::1", ("2001:db8::2", "2001:db8::3")),
    ),
    ingress_address="192.0.2.5",
    returns=(Return(1, "02:00:00:00:00:01", "192.0.2.6", "2001:db8::6"),),
    ingress_address6="2001:db8::5",
)

_MESH = MeshTable(
    network_id="",
    addresses=("192.0.2.8", "2001:db8::8"),
    ports=tuple(
        MeshPort(protocol, 80, 80, ("192.0.2.5", "2001:db8::5"), snat=True)
        for protocol in mesh_rules.PROTOCOLS
    ),
    hosts=(("tcp", 80, ""), ("udp", 80, "192.0.2.11"), ("udp", 80, "2001:db8::b")),
)
logger = logging.getLogger(__name__)


class NftBalancer:
    """Virtual addresses by nftables, in the namespaces of those who use them. `run` carries out a transaction
    of nft commands in the thread's namespace."""

    name = "nftables"

    def __init__(self, run: Callable[[str], object] = libnftables.run) -> None:
        self._run = run
        self._turns: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._left: dict[str, fingerprint.Seal] = {}
        """Saves reading what nobody changed; the kernel is asked whether it still holds."""
        self._kept = Kept()

    async def probe(self) -> bool:
        """Whether the kernel can do it: every kind of rule is loaded, those of the routing mesh too, in a
        namespace made for that. What is missing is said in the log."""
        try:
            await asyncio.to_thread(apart, self._try)
        except FabricError as error:
            logger.warning("connections to services cannot be balanced with nftables here: %s", error)
            return False
        return True

    def _try(self) -> None:
        pair = mesh_rules.Pair("192.0.2.9", "192.0.2.10", "2001:db8::9", "2001:db8::a")
        way = balancer_rules.Way("ingress", _SAMPLE.ingress_address, "192.0.2.7", _SAMPLE.ingress_address6,
                         "2001:db8::7", "2001:db8::6")  # fmt: skip
        self._run(balancer_rules.whole(_SAMPLE, way, ""))
        self._run(mesh_rules.whole(_MESH, pair, "br0"))
        self._run(mesh_rules.host_whole(_MESH.hosts, pair, shut=True))

    async def observe(self, sandbox: str) -> str:
        """Fingerprint of what the kernel has."""
        if found := self._kept.recall(sandbox):
            return found
        async with self._turns.setdefault(sandbox, asyncio.Lock()):
            return await worker_thread.run(f"the balancer of {sandbox}", inside, sandbox, self._seen, sandbox)

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """Make the sandbox as the table says."""
        async with self._turns.setdefault(sandbox, asyncio.Lock()):
            what = f"the balancer of {sandbox}"
            return await worker_thread.run(what, inside, sandbox, self._apply, sandbox, table, before)

    async def clear(self, sandbox: str) -> None:
        """Remove everything of ours from the sandbox."""
        async with self._turns.setdefault(sandbox, asyncio.Lock()):
            if await asyncio.to_thread(os.path.exists, sandbox):
                await worker_thread.run(f"the balancer of {sandbox}", inside, sandbox, self._clear)
            self._left.pop(sandbox, None)

    def _apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        policy_routing.check(table.returns, balancer_rules.MAX_NUMBER)
        label, found = balancer_rules.digest(table), self._read(sandbox)
        if found.label == label and found.about == fingerprint.digest(policy_routing.about()):
            return label
        known, way = _known(found, before), policy_routing.way_of(table)
        about = fingerprint.digest(policy_routing.set_returns(table, way))
        back = _back(found, table, before, about)
        if known is None:
            self._run(balancer_rules.whole(table, way, sandbox))
        else:
            text = balancer_rules.change(table, way, sandbox, known, back=back)
            self._run(found.lifted(balancer_rules.TABLE) + text)
        _cut(table, known)
        if len(self._left) >= _REMEMBERED:
            self._left.clear()  # of sandboxes that ended without being cleared, mostly
        self._left[sandbox] = (
            fingerprint.write(_TABLE, balancer_rules.MAPS, label, about) if known is None
            else fingerprint.quick(_TABLE, balancer_rules.chains(table, way), label, about)
        )  # fmt: skip
        return label

    def _read(self, sandbox: str) -> fingerprint.Seal:
        return fingerprint.read(_TABLE, balancer_rules.MAPS, self._left.get(sandbox))

    def _seen(self, sandbox: str) -> str:
        now, found = self._kept.now(sandbox), self._read(sandbox)
        if found.quick:
            found = fingerprint.write(
                _TABLE, balancer_rules.MAPS, found.label, found.about, since=found.generation
            )
            self._left[sandbox] = found
        whole = found.label if found.about == fingerprint.digest(policy_routing.about()) else ""
        self._kept.keep(sandbox, now, whole)
        return whole

    def _clear(self) -> None:
        policy_routing.set_returns(SandboxTable(), None)
        if fingerprint.read(_TABLE, balancer_rules.MAPS).chains:
            self._run(f"delete table {balancer_rules.TABLE}\n")


def _known(
    found: fingerprint.Seal, before: SandboxTable | None
) -> Mapping[str, tuple[str, ...] | None] | None:
    """Backends by virtual address as the kernel has them. None where its rule set was changed by others."""
    if not found.label or balancer_rules.MARKING in found.chains:
        return None
    if before is not None and balancer_rules.digest(before) == found.label:
        return {one.vip: one.backends for one in before.services}
    return {vip: None for vip in map(balancer_rules.vip_of, found.chains) if vip}


def _back(found: fingerprint.Seal, table: SandboxTable, before: SandboxTable | None, about: str) -> bool:
    """Whether the rules of returns are to be written anew (or away). `about`: what is true around them."""
    if not table.returns and "back_zone" not in found.chains:
        return False
    if before is None or balancer_rules.digest(before) != found.label:
        return True
    if replace(before, services=()) != replace(table, services=()):
        return True
    return found.about != about


def _cut(table: SandboxTable, known: Mapping[str, tuple[str, ...] | None] | None) -> None:
    """End flows that are not where the table says, of services that are new or have lost backends."""
    wanted: dict[str, tuple[str, ...]] = {one.vip: one.backends for one in table.services}
    held = known or {}
    changed = {vip: backends for vip, backends in wanted.items()
               if held.get(vip) != backends and not set(held.get(vip) or ("",)) <= set(backends)}  # fmt: skip
    changed.update({vip: () for vip in known or () if vip not in wanted})
    if changed:
        plain = {_plain(vip): {_plain(one) for one in backends} for vip, backends in changed.items()}
        conntrack.cut(lambda flow: flow.target in plain and flow.backend not in plain[flow.target])


def _plain(address: str) -> str:
    """An address as flows have it: IPv6 has many ways to write one."""
    return str(ipaddress.ip_address(address))
