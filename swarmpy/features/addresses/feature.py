"""Connects floating addresses and DNS names to a node."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.addresses.port.dns import Dns
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class Addresses(Feature):
    """Keeps the addresses that visitors use on nodes that can serve them."""

    def __init__(self, *, dns: Dns) -> None:
        self._dns = dns

    @staticmethod
    def rules() -> Rules:
        """Return the commands on addresses, and their problems."""
        from swarmpy.features.addresses.plan.rules import RULES

        return RULES

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loops."""
        from swarmpy.features.addresses.leader.dns import maintain_records
        from swarmpy.manager.leader_loop import LeaderLoop
        from swarmpy.manager.parts import ManagerPart

        return ManagerPart(LeaderLoop("DNS records", partial(maintain_records, dns=self._dns)))

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for addresses."""
        from swarmpy.features.addresses.api.dns import DnsNames
        from swarmpy.features.addresses.api.floating import FloatingAddresses
        from swarmpy.features.addresses.api.handlers import AddressesApi

        return [AddressesApi(api, FloatingAddresses(api), DnsNames(api, self._dns))]
