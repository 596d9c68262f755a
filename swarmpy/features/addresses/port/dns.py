"""What the leader needs to maintain DNS records: the provider's API, and the nodes' health path."""

from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from swarmpy.features.addresses.plan.dns_sets import RecordSet, RecordSets
    from swarmpy.model.specs.dns_provider import DnsProvider


class DnsError(Exception):
    """A provider failed or refused. A change may have been made all the same."""


class ConflictError(DnsError):
    """The records are no longer those that were read."""

    def __init__(self) -> None:
        super().__init__("somebody else changed the records at the same time")


class AliasError(DnsError):
    """The name cannot have address records."""

    def __init__(self) -> None:
        super().__init__("the name is a CNAME: remove that record, or add the name that it points to")


class Dns(Protocol):
    """All calls end within a minute, and their errors contain no credentials."""

    async def read(self, provider: DnsProvider, name: str) -> RecordSets:
        """Return the name's own records, never those of a wildcard that covers it. Raises DnsError."""

    async def replace(
        self, provider: DnsProvider, name: str, kind: str, old: RecordSet, new: RecordSet
    ) -> None:
        """Change a set that still has the addresses `old`. It is empty at no moment. Raises DnsError."""

    async def why_unpropagated(self, provider: DnsProvider, name: str) -> str:
        """Return why changes may not reach all of the zone's servers, or "". Raises DnsError."""

    async def probe(self, address: str, http_port: int, https_port: int) -> bool | None:
        """Return whether the health path says that the node serves, or None if no node answers there."""
