"""Connects the WireGuard underlay to a node."""

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import Any

from swarmpy.model.codec import decode_lenient
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.network import tunnels
from swarmpy.node.feature import Feature
from swarmpy.ports import NetworkError
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.wireguard.agent.supervisor import TunnelSupervisor
lazy from swarmpy.features.wireguard.api.peers import PeersApi
lazy from swarmpy.features.wireguard.api.underlay import UnderlayApi
lazy from swarmpy.features.wireguard.leader.feed import TunnelFeed
lazy from swarmpy.features.wireguard.plan import commands, problems
lazy from swarmpy.features.wireguard.plan.admission import for_new_cluster
lazy from swarmpy.features.wireguard.port import Tunnels
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.model.objects import Cluster, Node
lazy from swarmpy.plan.rules import Rules
lazy from swarmpy.ports import InitRequest

logger = logging.getLogger(__name__)
_USE_PLAIN = ". With --underlay plain it needs none, but traffic between nodes is then not encrypted"


class WireGuard(Feature):
    """`open_port` imports the adapter, so only a node that has or had a tunnel calls it.

    `has_device` returns whether the tunnel's device exists.
    """

    def __init__(self, open_port: Callable[[], Tunnels], has_device: Callable[[], bool]) -> None:
        self._open_port = open_port
        self._has_device = has_device

    @staticmethod
    def rules() -> Rules:
        """Return the commands on the underlay, and the problem of a tunnel that does not work."""
        return Rules(
            commands=commands.COMMANDS,
            amendments=(commands.amend,),
            problems=(problems.tunnel_problems,),
            risks=(problems.cleartext,),
        )

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the part that configures the nodes' tunnels and follows their reports."""
        return TunnelFeed(manager)

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that runs this node's tunnel, once it has one."""
        return TunnelSupervisor(agent, self._open_port, self._has_device)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for the underlay and its paths."""
        return [UnderlayApi(api), PeersApi(api)]

    def configure_cluster(self, cluster: Cluster, first: Node, request: InitRequest) -> Cluster:
        """Return the cluster with the requested underlay, or else the one that suits its address."""
        return for_new_cluster(cluster, first, request.underlay)

    async def check_cluster(self, cluster: Cluster) -> None:
        """Check that this node can run the cluster's tunnel, if there is one."""
        if cluster.wireguard is not None:
            is_new = not cluster.created_at
            await self._check(cluster.wireguard, _USE_PLAIN if is_new else "")

    async def answer_join(self, refusal: Mapping[str, Any]) -> Mapping[str, Any]:
        """Confirm that this node can run the tunnel whose settings the leader has sent."""
        if "wireguard" not in refusal:
            return {}
        await self._check(decode_lenient(tunnels.WireGuard, refusal["wireguard"]))
        return {"wireguard": True}

    async def _check(self, settings: tunnels.WireGuard, advice: str = "") -> None:
        try:
            await self._open_port().check(settings)
        except NetworkError as error:
            raise FailedPrecondition(
                f"this node cannot use the WireGuard underlay: {error}{advice}"
            ) from None

    async def remove_leftovers(self) -> None:
        """Remove the device and its rules."""
        try:
            await self._open_port().clear()
        except NetworkError as error:
            logger.warning("network cleanup failed: error=%s", error)
