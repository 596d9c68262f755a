"""The API's checks and descriptions of floating addresses."""

from __future__ import annotations

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.render import Json
from swarmpy.features.addresses.api.method import NewAddress
from swarmpy.model.objects import Address
from swarmpy.state.cluster_state import ClusterState


class FloatingAddresses:
    """Implements `Method`."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def parse(self, new: NewAddress) -> Address:
        """Refuse the request."""
        raise HttpError(501, "floating addresses are not supported yet")

    async def prepare(self, state: ClusterState, address: Address) -> tuple[Address, list[str]]:
        """Return the address unchanged."""
        return address, []

    def describe(self, state: ClusterState, address: Address) -> Json:
        """Report the address as pending."""
        return {"status": "pending", "nodes": [], "error": ""}
