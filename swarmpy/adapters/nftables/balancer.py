"""ports.Balancer with nftables: full and incremental updates of a sandbox's ruleset.

See balancer_rules.py for the rules and fingerprint.py for drift detection.
"""

import asyncio
import ipaddress
import logging
import os
from collections.abc import Callable, Mapping
from weakref import WeakValueDictionary

from swarmpy.adapters.linux import conntrack
from swarmpy.adapters.linux.netns import run_in_netns, run_in_new_netns
from swarmpy.adapters.nftables import (
    balancer_rules,
    fingerprint,
    libnftables,
    mesh_rules,
    policy_routing,
    used_vips,
    worker_thread,
)
from swarmpy.adapters.nftables.monitor import ObservationCache
from swarmpy.ports import MeshPort, MeshTable, NetworkError, Return, SandboxTable, VirtualService

_KnownServices = Mapping[str, VirtualService | None]
"""The installed services by VIP. The value is None if only the VIP is known."""
_TABLE = balancer_rules.TABLE.split()[1]
_PROBE_TABLE = SandboxTable(
    services=(
        VirtualService("192.0.2.1", ("192.0.2.2", "192.0.2.3")),
        VirtualService("192.0.2.4", ()),
        VirtualService("2001:db8::1", ("2001:db8::2", "2001:db8::3")),
    ),
    ingress_address="192.0.2.5",
    returns=(Return(1, "02:00:00:00:00:01", "192.0.2.6", "2001:db8::6"),),
    ingress_address6="2001:db8::5",
    ingress_peers=("02:00:00:00:00:01",),
)

_PROBE_MESH = MeshTable(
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
    """Client-side VIP load balancing with nftables, in each container's namespace.

    `run` executes nft commands as one transaction in the calling thread's namespace.
    """

    name = "nftables"

    def __init__(self, run: Callable[[str], object] = libnftables.run) -> None:
        self._run = run
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()
        self._fingerprints = fingerprint.FingerprintCache(_TABLE, balancer_rules.MAPS)
        self._cache = ObservationCache()

    async def probe(self) -> bool:
        """Return whether the kernel supports every kind of rule needed, including the routing mesh's.

        The rules are loaded in a temporary namespace. A failure is logged.
        """
        try:
            await asyncio.to_thread(run_in_new_netns, self._load_probe_rules)
        except NetworkError as error:
            logger.warning("nftables load balancing unavailable: error=%s", error)
            return False
        return True

    def _load_probe_rules(self) -> None:
        pair = mesh_rules.VethPair("192.0.2.9", "192.0.2.10", "2001:db8::9", "2001:db8::a")
        path = balancer_rules.ReturnPath(
            "ingress",
            _PROBE_TABLE.ingress_address,
            "192.0.2.7",
            _PROBE_TABLE.ingress_address6,
            "2001:db8::7",
            "2001:db8::6",
        )
        self._run(balancer_rules.render_full(_PROBE_TABLE, path, ""))
        self._run(mesh_rules.render_full(_PROBE_MESH, pair, "br0"))
        self._run(mesh_rules.render_host_full(_PROBE_MESH.hosts, pair, restricted=True))

    async def observe(self, sandbox: str) -> str:
        """Return the digest of the table applied to `sandbox`, or "" if there is none or it has drifted."""
        if cached := self._cache.lookup(sandbox):
            return cached
        async with self._locks.setdefault(sandbox, asyncio.Lock()):
            return await worker_thread.run(
                f"the load balancer in {sandbox}", run_in_netns, sandbox, self._observe, sandbox
            )

    async def apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        """Reconcile `sandbox` with `table` and return the table's digest."""
        async with self._locks.setdefault(sandbox, asyncio.Lock()):
            operation = f"the load balancer in {sandbox}"
            return await worker_thread.run(
                operation, run_in_netns, sandbox, self._apply, sandbox, table, before
            )

    async def clear(self, sandbox: str) -> None:
        """Remove all managed rules and routes from `sandbox`."""
        async with self._locks.setdefault(sandbox, asyncio.Lock()):
            if await asyncio.to_thread(os.path.exists, sandbox):
                await worker_thread.run(f"the load balancer in {sandbox}", run_in_netns, sandbox, self._clear)
            self._fingerprints.forget(sandbox)

    def _apply(self, sandbox: str, table: SandboxTable, before: SandboxTable | None) -> str:
        policy_routing.validate_returns(table.returns, balancer_rules.MAX_ZONE)
        label = balancer_rules.digest(table)
        current = self._fingerprints.read(sandbox)
        installed = before if before and balancer_rules.digest(before) == current.label else None
        known = _known_services(current, installed)
        if known is not None and installed and installed != table and installed.has_settings_of(table):
            written = self._update_services(sandbox, table, current, known)
        else:
            conntrack.keep_half_closed()
            if current.label == label and current.env_digest == _routing_digest():
                if current.provisional:  # its update may have been interrupted before this step
                    _delete_stale_flows(table, None)
                return label
            written = self._update_all(sandbox, table, current, known)
        self._fingerprints.store(sandbox, written)
        return label

    def _update_services(
        self, sandbox: str, table: SandboxTable, current: fingerprint.Fingerprint, known: _KnownServices
    ) -> fingerprint.Fingerprint:
        """Update only the services' chains. `observe` still finds any drift of the return path."""
        commands = current.delete_commands(balancer_rules.TABLE)
        commands += balancer_rules.render_diff(table, None, sandbox, known, rewrite_returns=False)
        chains = current.chains
        if known.keys() != {service.vip for service in table.services}:
            chains = tuple(chain for chain in chains if not balancer_rules.vip_of(chain))
            chains += tuple(balancer_rules.chain_of(service.vip) for service in table.services)
        result = fingerprint.Fingerprint(chains, balancer_rules.digest(table), current.env_digest)
        written = fingerprint.update(_TABLE, commands, result, self._run)
        _delete_stale_flows(table, known)
        return written

    def _update_all(
        self,
        sandbox: str,
        table: SandboxTable,
        current: fingerprint.Fingerprint,
        known: _KnownServices | None,
    ) -> fingerprint.Fingerprint:
        """Update the services and the return path. Replace the ruleset if its services are not known."""
        label = balancer_rules.digest(table)
        path = policy_routing.find_return_path(table)
        env_digest = fingerprint.digest(policy_routing.apply_return_routes(table, path))
        if known is None:
            self._run(balancer_rules.render_full(table, path, sandbox))
            _delete_stale_flows(table, None)
            used_vips.record_existing({_normalize(service.vip) for service in table.services})
            return fingerprint.write(_TABLE, balancer_rules.MAPS, label, env_digest)
        has_returns = _has_return_rules(current, table)
        commands = current.delete_commands(balancer_rules.TABLE)
        commands += balancer_rules.render_diff(table, path, sandbox, known, rewrite_returns=has_returns)
        result = fingerprint.Fingerprint(balancer_rules.chain_names(table, path), label, env_digest)
        written = fingerprint.update(_TABLE, commands, result, self._run)
        _delete_stale_flows(table, known)
        return written

    def _observe(self, sandbox: str) -> str:
        checkpoints = self._cache.checkpoints(sandbox)
        current = self._fingerprints.read(sandbox, final=True)
        label = current.label if current.env_digest == _routing_digest() else ""
        self._cache.store(sandbox, checkpoints, label)
        return label

    def _clear(self) -> None:
        policy_routing.apply_return_routes(SandboxTable(), None)
        if fingerprint.read(_TABLE, balancer_rules.MAPS).chains:
            self._run(f"delete table {balancer_rules.TABLE}\n")


def _routing_digest() -> str:
    return fingerprint.digest(policy_routing.environment())


def _known_services(current: fingerprint.Fingerprint, table: SandboxTable | None) -> _KnownServices | None:
    """Return the installed services, or None if the ruleset must be replaced. `table` is its source."""
    if not current.label or balancer_rules.IPVS_MARK_CHAIN in current.chains:
        return None
    if table is not None:
        return {service.vip: service for service in table.services}
    return {vip: None for vip in map(balancer_rules.vip_of, current.chains) if vip}


def _has_return_rules(current: fingerprint.Fingerprint, table: SandboxTable) -> bool:
    """Return whether return path or isolation rules are installed or needed."""
    installed = any(chain in current.chains for chain in ("back_zone", *balancer_rules.ISOLATION_CHAINS))
    return bool(table.returns or table.ingress_peers or installed)


def _delete_stale_flows(table: SandboxTable, known: _KnownServices | None) -> None:
    """Delete flows that go to no current backend, for services that are new, removed or have lost backends.

    A service's first backend needs no scan: rejections leave no flow.
    """
    desired: dict[str, tuple[str, ...]] = {service.vip: service.backends for service in table.services}
    current = {vip: service.backends for vip, service in (known or {}).items() if service}
    changed = {
        vip: backends
        for vip, backends in desired.items()
        if vip not in current or (current[vip] != backends and not set(current[vip]) <= set(backends))
    }
    changed.update({vip: () for vip in known or () if vip not in desired})
    used_vips.delete_stale_flows(
        {_normalize(vip): set(map(_normalize, backends)) for vip, backends in changed.items()},
        {_normalize(vip) for vip in changed if vip in current},
    )


def _normalize(address: str) -> str:
    """Return the canonical form of an address, as in `Flow`. An IPv6 address has many spellings."""
    return str(ipaddress.ip_address(address)) if ":" in address else address
