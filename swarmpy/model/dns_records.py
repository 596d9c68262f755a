"""What the cluster stores about a name whose A and AAAA records it maintains."""

from swarmpy.model.codec import StrictStruct

DEFAULT_TTL = 60


class DnsRecords(StrictStruct, frozen=True, kw_only=True):
    """The user sets `ttl`, in seconds, and the leader the rest. Times are cluster time, in ns."""

    ttl: int = DEFAULT_TTL
    published: tuple[str, ...] | None = None
    """All addresses that the provider last listed, also other people's. None while the name is new."""
    owned: tuple[str, ...] = ()
    """The addresses that the leader may remove. Each is committed here before it is sent to the provider."""
    withdrawn: dict[str, int] = {}
    """For each owned address that is no longer published, when the resolvers' caches will have dropped it."""
    cached_until: int = 0
    """When the answers expire that were given with an earlier, longer TTL."""
    failing: tuple[str, ...] = ()
    """The public addresses of eligible nodes that fail the leader's health check."""
    unprobed: tuple[str, ...] = ()
    """The addresses judged by their nodes' states, because the leader reaches no node's health path."""
    error: str = ""
    """Why the last attempt to read or change the records failed."""
