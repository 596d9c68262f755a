"""What the handlers need from each of the two methods of leading visitors to a live node."""

from typing import Protocol

import msgspec

from swarmpy.api.render import Json
from swarmpy.model.objects import Address
from swarmpy.state.cluster_state import ClusterState


class NewAddress(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The body of POST /swarmpy/v1/addresses."""

    address: str
    dns: bool = False
    ttl: int | None = None
    constraints: tuple[str, ...] = ()


class Method(Protocol):
    """Floating addresses, or DNS names. Its methods raise ClusterError or HttpError."""

    def parse(self, new: NewAddress) -> Address:
        """Return the requested address, with a new ID and its name in canonical form."""

    async def prepare(self, state: ClusterState, address: Address) -> tuple[Address, list[str]]:
        """Check that the cluster may claim an address that is being added or resumed.

        Return what to store if it is new, and warnings for the user.
        """

    def describe(self, state: ClusterState, address: Address) -> Json:
        """Return the fields `status`, `nodes` (the hostnames that it leads to), `error`, and its own.

        The status is `pending` until the address first works, and `ok` while it does.
        """
