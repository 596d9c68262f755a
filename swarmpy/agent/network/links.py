"""Write-through cache of the node's overlay links.

Polling the kernel reads every network on the node, so each change updates the cache instead.
"""

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from weakref import WeakValueDictionary

from swarmpy.model.network.dataplane import Link, ObservedLink, VethPort
from swarmpy.plan.agent.network.reconcile import UpdateForwarding
from swarmpy.ports import NetworkError, Overlay


class LinkCache:
    """Changes overlay links and caches the result. All I/O methods raise NetworkError."""

    def __init__(self, overlay: Overlay) -> None:
        self._overlay = overlay
        self.cached: dict[str, ObservedLink] | None = None
        """Links by network ID; None before the first poll. Copied on write, so versions can be compared."""
        self.stale = False
        """Whether a full poll is needed, for example because a repair may have dropped entries."""
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def lock(self, network_id: str) -> asyncio.Lock:
        """Return the lock to hold while creating or removing the network's links."""
        return self._locks.setdefault(network_id, asyncio.Lock())

    async def refresh(self) -> Mapping[str, ObservedLink]:
        """Poll the links of all networks."""
        self.stale = False
        try:
            self.cached = dict(await self._overlay.observe())
        except NetworkError:
            self.stale = True
            raise
        return self.cached

    async def ensure(self, link: Link) -> None:
        """Create or repair a network's links."""
        await self._overlay.ensure(link)
        observed = (self.cached or {}).get(link.network_id)
        self._update(
            link.network_id, replace(observed, link=link) if observed else ObservedLink(link.network_id, link)
        )
        self.stale |= observed is not None

    async def update_forwarding(self, action: UpdateForwarding) -> None:
        """Add and remove forwarding entries."""
        await self._overlay.update_neighbors(action.network_id, action.add, action.remove)
        if observed := (self.cached or {}).get(action.network_id):
            self._update(action.network_id, apply_forwarding(observed, action))

    async def add_veth(self, veth: VethPort) -> str:
        """Create a container's veth pair and return the name of its container end."""
        peer_name = await self._overlay.add_veth(veth)
        if observed := (self.cached or {}).get(veth.network_id):
            self._update(veth.network_id, replace(observed, plugs={**observed.plugs, veth.endpoint_id: veth}))
        return peer_name

    async def remove_veth(self, network_id: str, endpoint_id: str) -> None:
        """Remove an unused veth pair."""
        await self._overlay.remove_veth(network_id, endpoint_id)
        if observed := (self.cached or {}).get(network_id):
            veths = {key: one for key, one in observed.plugs.items() if key != endpoint_id}
            self._update(network_id, replace(observed, plugs=veths))

    async def remove(self, network_id: str) -> None:
        """Remove a network's links."""
        self._update(network_id, ObservedLink(network_id, None))  # marks it damaged if removal fails
        await self._overlay.remove(network_id)
        self._update(network_id, None)

    def _update(self, network_id: str, observed: ObservedLink | None) -> None:
        if self.cached is None:
            return
        others = {key: one for key, one in self.cached.items() if key != network_id}
        self.cached = others if observed is None else {**others, network_id: observed}


def apply_forwarding(observed: ObservedLink, action: UpdateForwarding) -> ObservedLink:
    """Return `observed` with `action` applied."""
    removed = {item.mac for item in action.remove}
    neighbours = {mac: one for mac, one in observed.neighbours.items() if mac not in removed}
    neighbours |= {item.mac: item for item in action.add}
    return replace(observed, neighbours=neighbours)
