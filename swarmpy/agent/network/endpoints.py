"""Endpoint operations behind the Engine's network driver: addresses, veth pairs and sandbox setup.

An endpoint's options carry everything needed (see `plan.agent.network.endpoints`), so the only state kept
between calls is what one container start requires.
"""

from collections.abc import Callable, Sequence

from swarmpy.agent.network.reconciler import NetworkReconciler
from swarmpy.model.network.dataplane import VethPort
from swarmpy.plan.agent.network.endpoints import OPTION_PREFIX
from swarmpy.plan.agent.network.local_tables import on_link_subnets
from swarmpy.ports import EndpointRequest, JoinResponse, NetworkError

MAX_DETACHED_ENDPOINTS = 1000
"""Maximum number of endpoints tracked between the Engine's leave and delete calls."""


class AgentEndpointHandler:
    """Implements `ports.EndpointHandler` on top of the network reconciler."""

    def __init__(
        self, reconciler: NetworkReconciler, on_join: Sequence[Callable[[str, str], None]] = ()
    ) -> None:
        self._on_join = on_join
        """Each gets the ID of a joining task, and the path of its network namespace."""
        self._reconciler = reconciler
        self._networks: dict[str, str] = {}
        self._detached: dict[str, None] = {}
        """Endpoints that have left. The Engine's delete call that follows needs no search."""

    async def create(self, endpoint: EndpointRequest) -> tuple[tuple[str, ...], str]:
        """Return the addresses and MAC assigned by the leader."""
        addresses = self._addresses(endpoint)
        if not addresses:
            raise NetworkError("the endpoint has no address: only cluster tasks can use this network")
        return addresses, self._option(endpoint, "mac")

    async def join(self, endpoint: EndpointRequest) -> JoinResponse:
        """Create the endpoint's veth pair and arrange to program its sandbox before the process starts."""
        network_id = self._option(endpoint, "network")
        task_id = endpoint.options.get(OPTION_PREFIX + "task", "")
        self._networks[endpoint.endpoint_id] = network_id  # set first: a failed join is followed by a delete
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
        for notify in self._on_join:
            notify(task_id, endpoint.sandbox)
        self._reconciler.endpoint_joined(task_id, endpoint.endpoint_id, endpoint.sandbox)
        prefix = endpoint.options.get(OPTION_PREFIX + "prefix", "eth")
        isolated = endpoint.options.get(OPTION_PREFIX + "isolated") == "1"
        return JoinResponse(link, prefix, isolated, on_link_subnets(table, self._addresses(endpoint)))

    async def leave(self, endpoint_id: str) -> None:
        """Remove the endpoint's veth pair, searching all networks if its own is unknown."""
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
        while len(self._detached) > MAX_DETACHED_ENDPOINTS:  # the Engine may die before it deletes them
            del self._detached[next(iter(self._detached))]
        self._reconciler.endpoint_left(endpoint_id)

    def _addresses(self, endpoint: EndpointRequest) -> tuple[str, ...]:
        return tuple(item for item in self._option(endpoint, "addresses").split(",") if item)

    @staticmethod
    def _option(endpoint: EndpointRequest, name: str) -> str:
        value = endpoint.options.get(OPTION_PREFIX + name)
        if value is None:
            raise NetworkError(
                f"the endpoint lacks the option {OPTION_PREFIX}{name}: only swarmpy can connect "
                "containers to its networks; use its socket instead of the Engine's (docker -H "
                "unix:///run/swarmpy/swarmpy.sock run ...)"
            )
        return value
