"""What a host name outside the cluster resolves to."""

from typing import NamedTuple


class Resolution(NamedTuple):
    """The name at the end of a host's CNAME chain, and its addresses. An unknown host has none."""

    canonical: str
    addresses: frozenset[str]
