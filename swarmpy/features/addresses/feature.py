"""Connects floating addresses and DNS names to a node."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class Addresses(Feature):
    """Keeps the addresses that visitors use on nodes that can serve them."""

    @staticmethod
    def rules() -> Rules:
        """Return the commands on addresses, and their problems."""
        from swarmpy.features.addresses.plan.rules import RULES

        return RULES

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the leader's loops."""
        from swarmpy.manager.parts import ManagerPart

        return ManagerPart()

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for addresses."""
        from swarmpy.features.addresses.api.dns import DnsNames
        from swarmpy.features.addresses.api.floating import FloatingAddresses
        from swarmpy.features.addresses.api.handlers import AddressesApi

        return [AddressesApi(api, FloatingAddresses(api), DnsNames(api))]
