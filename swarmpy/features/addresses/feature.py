"""Connects floating addresses and DNS names to a node."""

from collections.abc import Sequence
from functools import partial

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.addresses.agent.part import FloatingPart, remove_instances
lazy from swarmpy.features.addresses.api.dns import DnsNames
lazy from swarmpy.features.addresses.api.floating import FloatingAddresses
lazy from swarmpy.features.addresses.api.handlers import AddressesApi
lazy from swarmpy.features.addresses.leader.dns import maintain_records
lazy from swarmpy.features.addresses.leader.floating import FloatingFeed
lazy from swarmpy.features.addresses.plan.rules import RULES
lazy from swarmpy.features.addresses.port.dns import Dns
lazy from swarmpy.features.addresses.port.vrrp import VrrpHost
lazy from swarmpy.manager.leader_loop import LeaderLoop
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class Addresses(Feature):
    """Keeps the addresses that visitors use on nodes that can serve them. The simulator has no `vrrp`."""

    def __init__(self, *, dns: Dns, vrrp: VrrpHost | None = None) -> None:
        self._vrrp = vrrp
        self._dns = dns

    @staticmethod
    def rules() -> Rules:
        """Return the commands on addresses, and their problems."""
        return RULES

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loops."""
        return FloatingFeed(manager, LeaderLoop("DNS records", partial(maintain_records, dns=self._dns)))

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return the part that runs the node's floating addresses."""
        return FloatingPart(agent, self._vrrp) if self._vrrp else None

    async def stop_leftovers(self) -> None:
        """Give up the floating addresses, if the node has any."""
        if self._vrrp is not None:
            await remove_instances(self._vrrp)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for addresses."""
        return [AddressesApi(api, FloatingAddresses(api), DnsNames(api, self._dns))]
