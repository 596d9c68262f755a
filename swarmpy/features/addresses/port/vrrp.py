"""The interface to a node's VRRP instances and to the networks that they run on."""

from typing import NamedTuple, Protocol

from swarmpy.model.network.floating import Assignment, Survey


class VrrpError(Exception):
    """An operation failed. The message says why, and is shown to the operator."""


class Link(NamedTuple):
    """How a node is attached to an address's network. It advertises from `source`."""

    interface: str
    source: str
    subnet: str
    ifindex: int = 0


class Instance(Protocol):
    """The VRRP instance of one address, which outlives the daemon. Its methods raise VrrpError."""

    async def locate(self) -> Link | None:
        """Return the link whose network contains the address, if there is one."""

    async def survey(self) -> Survey:
        """Ask who has the address, and listen for longer than the interval between advertisements."""

    async def health_status(self, port: int) -> int:
        """Return the status of the node's own health path in the address's IP version, or 0 for no answer."""

    def is_running(self) -> bool:
        """Return whether the instance takes part in elections."""

    def is_bound_to(self, link: Link) -> bool:
        """Return False if the instance was started on another interface, even one with the same name."""

    async def holds(self) -> bool:
        """Return whether the node has the address now."""

    async def apply(self, assignment: Assignment, link: Link, *, insists: bool) -> None:
        """Start the instance, or change it without giving up the address.

        A holder that `insists` keeps announcing the address, so neighbours that hear two holders prefer it.
        """

    async def relay(self, link: Link, drained_holder: str) -> None:
        """Pass packets of unknown TCP connections to the member with this source address, or stop with ""."""

    def renew(self, priority: int | None) -> None:
        """Set the priority, or keep it if that is None. Without this call for a minute, it drops."""

    async def remove(self) -> None:
        """Stop the instance, and take the address off the node even if the instance was killed."""


class VrrpHost(Protocol):
    """A node's instances."""

    def in_use(self) -> list[str]:
        """Return the addresses whose instances have been started since boot, and not removed."""

    def open(self, address: str) -> Instance:
        """Return the instance for an address, without starting it."""
