"""The links of the node's networks: changed one network at a time, and known after each change.

What belongs here: knowing without looking, for a look reads every network of the node. What does not: what
there is to be (plan/agent/network/reconcile), when it is looked at (reconciler.py).
"""

from __future__ import annotations

import asyncio
from collections.abc import Mapping
from dataclasses import replace
from weakref import WeakValueDictionary

from swarmpy.model.dataplane import Link, LinkSeen, Plug
from swarmpy.plan.agent.network.reconcile import Forward
from swarmpy.ports import FabricError, Overlay


class Links:
    """See the file's charter. All calls raise FabricError."""

    def __init__(self, overlay: Overlay) -> None:
        self._overlay = overlay
        self.known: dict[str, LinkSeen] | None = None
        """By network, None while nobody has looked. A change makes a new one: who kept this can compare."""
        self.doubtful = False
        """Whether some were mended, which may have cost them entries: one look at all is to tell."""
        self._locks: WeakValueDictionary[str, asyncio.Lock] = WeakValueDictionary()

    def lock(self, network_id: str) -> asyncio.Lock:
        """One change of a network's links at a time. Who makes or removes them holds it."""
        return self._locks.setdefault(network_id, asyncio.Lock())

    async def look(self) -> Mapping[str, LinkSeen]:
        """Look at all networks."""
        self.doubtful = False
        try:
            self.known = dict(await self._overlay.observe())
        except FabricError:
            self.doubtful = True
            raise
        return self.known

    async def ensure(self, link: Link) -> None:
        """Make or mend a network's links."""
        await self._overlay.ensure(link)
        seen = (self.known or {}).get(link.network_id)
        self._know(link.network_id, replace(seen, link=link) if seen else LinkSeen(link.network_id, link))
        self.doubtful |= seen is not None

    async def forward(self, action: Forward) -> None:
        """Change forwarding entries."""
        await self._overlay.forward(action.network_id, action.add, action.remove)
        if seen := (self.known or {}).get(action.network_id):
            self._know(action.network_id, forwarded(seen, action))

    async def plug(self, plug: Plug) -> str:
        """Make a container's link; returns the name of its free end."""
        free = await self._overlay.plug(plug)
        if seen := (self.known or {}).get(plug.network_id):
            self._know(plug.network_id, replace(seen, plugs={**seen.plugs, plug.endpoint_id: plug}))
        return free

    async def unplug(self, network_id: str, endpoint_id: str) -> None:
        """Remove a link that no container has."""
        await self._overlay.unplug(network_id, endpoint_id)
        if seen := (self.known or {}).get(network_id):
            plugs = {key: one for key, one in seen.plugs.items() if key != endpoint_id}
            self._know(network_id, replace(seen, plugs=plugs))

    async def remove(self, network_id: str) -> None:
        """Remove a network's links."""
        self._know(network_id, LinkSeen(network_id, None))  # what is left should this fail is not whole
        await self._overlay.remove(network_id)
        self._know(network_id, None)

    def _know(self, network_id: str, seen: LinkSeen | None) -> None:
        if self.known is None:
            return
        others = {key: one for key, one in self.known.items() if key != network_id}
        self.known = others if seen is None else {**others, network_id: seen}


def forwarded(seen: LinkSeen, action: Forward) -> LinkSeen:
    """The links after the action."""
    gone = {one.mac for one in action.remove}
    known = {mac: one for mac, one in seen.neighbours.items() if mac not in gone}
    known |= {one.mac: one for one in action.add}
    return replace(seen, neighbours=known)
