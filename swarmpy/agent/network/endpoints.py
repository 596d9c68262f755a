"""The agent's answers to the Engine's network driver: addresses, links, and the namespace made ready.

An endpoint carries all that is needed in its own options (plan/agent/network/endpoints), so nothing is remembered
between calls but what one start needs. What does not belong here: the driver's protocol (adapters/driver).
"""

from __future__ import annotations

from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.model.dataplane import VethPort
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.plan.agent.network.local_tables import on_link_subnets
from swarmpy.ports import EndpointRequest, JoinResponse, NetworkError

MAX_DETACHED_ENDPOINTS = 1000
"""Endpoints that left and were not deleted yet."""


class AgentEndpointHandler:
    """ports.Plumber over the agent's network."""

    def __init__(self, reconciler: NetworkReconciler) -> None:
        self._reconciler = reconciler
        self._networks: dict[str, str] = {}
        self._detached: dict[str, None] = {}
        """Endpoints that left. The Engine deletes each one after that: nothing is left to search for."""

    async def create(self, endpoint: EndpointRequest) -> tuple[tuple[str, ...], str]:
        """Addresses and MAC, as the leader gave them."""
        addresses = self._addresses(endpoint)
        if not addresses:
            raise NetworkError("the endpoint has no address: only tasks of the cluster can use this network")
        return addresses, self._option(endpoint, "mac")

    async def join(self, endpoint: EndpointRequest) -> JoinResponse:
        """Plug it in, and program its namespace before its process runs."""
        network_id = self._option(endpoint, "network")
        task_id = endpoint.options.get(OPTION_PREFIX + "task", "")
        self._networks[endpoint.endpoint_id] = network_id  # also where this fails: it is deleted then
        self._detached.pop(endpoint.endpoint_id, None)
        table = await self._reconciler.ensure_network(network_id)
        veth = VethPort(
            endpoint.endpoint_id,
            network_id,
            mac=self._option(endpoint, "mac"),
            mtu=table.mtu,
            task_id=task_id,
        )
        async with self._reconciler.links.lock(network_id):
            link = await self._reconciler.links.add_veth(veth)
        self._reconciler.endpoint_joined(task_id, endpoint.endpoint_id, endpoint.sandbox)
        prefix = endpoint.options.get(OPTION_PREFIX + "prefix", "eth")
        isolated = endpoint.options.get(OPTION_PREFIX + "isolated") == "1"
        return JoinResponse(link, prefix, isolated, on_link_subnets(table, self._addresses(endpoint)))

    async def leave(self, endpoint_id: str) -> None:
        """Unplug it, on whatever network it is."""
        if endpoint_id in self._detached:
            del self._detached[endpoint_id]
            return
        network_id = self._networks.get(endpoint_id)
        candidates = [network_id] if network_id else sorted(self._reconciler.tables)
        for candidate in candidates:
            async with self._reconciler.links.lock(candidate):
                await self._reconciler.links.remove_veth(candidate, endpoint_id)
        self._networks.pop(endpoint_id, None)
        self._detached[endpoint_id] = None
        while len(self._detached) > MAX_DETACHED_ENDPOINTS:  # of Engines that died before they deleted them
            del self._detached[next(iter(self._detached))]
        self._reconciler.endpoint_left(endpoint_id)

    def _addresses(self, endpoint: EndpointRequest) -> tuple[str, ...]:
        return tuple(item for item in self._option(endpoint, "addresses").split(",") if item)

    @staticmethod
    def _option(endpoint: EndpointRequest, name: str) -> str:
        value = endpoint.options.get(OPTION_PREFIX + name)
        if value is None:
            raise NetworkError(
                f"the endpoint lacks the option {OPTION_PREFIX}{name}: only swarmpy connects containers to its "
                "networks; ask its socket instead of the Engine's "
                "(docker -H unix:///run/swarmpy/swarmpy.sock run ...)"
            )
        return value
