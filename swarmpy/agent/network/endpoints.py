"""The agent's answers to the Engine's network driver: addresses, links, and the namespace made ready.

An endpoint carries all that is needed in its own options (plan/agent/network/endpoints), so nothing is remembered
between calls but what one start needs. What does not belong here: the driver's protocol (adapters/driver).
"""

from __future__ import annotations

from swarmpy.agent.network.reconciler import FabricWorker
from swarmpy.model.dataplane import Plug
from swarmpy.plan.agent.network.endpoints import OPTION
from swarmpy.plan.agent.network.local_tables import beside
from swarmpy.ports import FabricError, Joined, Plugged

REMEMBERED = 1000
"""Endpoints that left and were not deleted yet."""


class AgentPlumber:
    """ports.Plumber over the agent's network."""

    def __init__(self, fabric: FabricWorker) -> None:
        self._fabric = fabric
        self._networks: dict[str, str] = {}
        self._left: dict[str, None] = {}
        """Endpoints that left. The Engine deletes each one after that: nothing is left to search for."""

    async def create(self, endpoint: Plugged) -> tuple[tuple[str, ...], str]:
        """Addresses and MAC, as the leader gave them."""
        addresses = self._addresses(endpoint)
        if not addresses:
            raise FabricError("the endpoint has no address: only tasks of the cluster can use this network")
        return addresses, self._option(endpoint, "mac")

    async def join(self, endpoint: Plugged) -> Joined:
        """Plug it in, and program its namespace before its process runs."""
        network_id = self._option(endpoint, "network")
        task_id = endpoint.options.get(OPTION + "task", "")
        self._networks[endpoint.endpoint_id] = network_id  # also where this fails: it is deleted then
        self._left.pop(endpoint.endpoint_id, None)
        table = await self._fabric.prepare(network_id)
        plug = Plug(
            endpoint.endpoint_id,
            network_id,
            mac=self._option(endpoint, "mac"),
            mtu=table.mtu,
            task_id=task_id,
        )
        async with self._fabric.links.lock(network_id):
            link = await self._fabric.links.plug(plug)
        self._fabric.joined(task_id, endpoint.endpoint_id, endpoint.sandbox)
        prefix = endpoint.options.get(OPTION + "prefix", "eth")
        isolated = endpoint.options.get(OPTION + "isolated") == "1"
        return Joined(link, prefix, isolated, beside(table, self._addresses(endpoint)))

    async def leave(self, endpoint_id: str) -> None:
        """Unplug it, on whatever network it is."""
        if endpoint_id in self._left:
            del self._left[endpoint_id]
            return
        network_id = self._networks.get(endpoint_id)
        candidates = [network_id] if network_id else sorted(self._fabric.tables)
        for one in candidates:
            async with self._fabric.links.lock(one):
                await self._fabric.links.unplug(one, endpoint_id)
        self._networks.pop(endpoint_id, None)
        self._left[endpoint_id] = None
        while len(self._left) > REMEMBERED:  # of Engines that died before they deleted them
            del self._left[next(iter(self._left))]
        self._fabric.left(endpoint_id)

    def _addresses(self, endpoint: Plugged) -> tuple[str, ...]:
        return tuple(one for one in self._option(endpoint, "addresses").split(",") if one)

    @staticmethod
    def _option(endpoint: Plugged, name: str) -> str:
        value = endpoint.options.get(OPTION + name)
        if value is None:
            raise FabricError(
                f"the endpoint lacks the option {OPTION}{name}: only swarmpy connects containers to its "
                "networks; ask its socket instead of the Engine's "
                "(docker -H unix:///run/swarmpy/swarmpy.sock run ...)"
            )
        return value
