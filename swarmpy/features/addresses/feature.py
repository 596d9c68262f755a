"""Connects floating addresses and DNS names to a node."""

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext, AgentPart
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.addresses.port.dns import Dns
    from swarmpy.features.addresses.port.vrrp import VrrpHost
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class Addresses(Feature):
    """Keeps the addresses that visitors use on nodes that can serve them. The simulator has no `vrrp`."""

    def __init__(self, *, dns: Dns, vrrp: VrrpHost | None = None) -> None:
        self._vrrp = vrrp
        self._dns = dns

    @staticmethod
    def rules() -> Rules:
        """Return the commands on addresses, and their problems."""
        from swarmpy.features.addresses.plan.rules import RULES

        return RULES

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loops."""
        from swarmpy.features.addresses.leader.dns import maintain_records
        from swarmpy.features.addresses.leader.floating import FloatingFeed
        from swarmpy.manager.leader_loop import LeaderLoop

        return FloatingFeed(manager, LeaderLoop("DNS records", partial(maintain_records, dns=self._dns)))

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return the part that runs the node's floating addresses."""
        from swarmpy.features.addresses.agent.part import FloatingPart

        return FloatingPart(agent, self._vrrp) if self._vrrp else None

    async def stop_leftovers(self) -> None:
        """Give up the floating addresses, if the node has any."""
        from swarmpy.features.addresses.agent.part import remove_instances

        if self._vrrp is not None:
            await remove_instances(self._vrrp)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for addresses."""
        from swarmpy.features.addresses.api.dns import DnsNames
        from swarmpy.features.addresses.api.floating import FloatingAddresses
        from swarmpy.features.addresses.api.handlers import AddressesApi

        return [AddressesApi(api, FloatingAddresses(api), DnsNames(api, self._dns))]
