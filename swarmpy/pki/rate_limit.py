"""Token-bucket rate limiting of unauthenticated calls, per source and in total.

A join costs a signature and a Raft commit, so without a limit any client that can reach the port could
overload the leader. The caller supplies the time.
"""

import ipaddress
from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Rate:
    """A rate limit: `burst` calls at once, and `per_second` sustained."""

    burst: float
    per_second: float


@dataclass(slots=True)
class _TokenBucket:
    """A bucket that held `tokens` at time `updated_at`."""

    tokens: float
    updated_at: float

    def refill(self, rate: Rate, now: float) -> None:
        """Add the tokens accrued since the last update. Adds none if the clock went backwards."""
        self.tokens = min(rate.burst, self.tokens + max(0.0, now - self.updated_at) * rate.per_second)
        self.updated_at = now

    def wait_time(self, rate: Rate) -> float:
        """Return the seconds until a token is available."""
        # Tolerate rounding error, or a caller that waits for the returned time would have to wait again.
        return 0.0 if self.tokens > 1 - 1e-9 else (1 - self.tokens) / rate.per_second


class RateLimiter:
    """Limits calls per source and in total.

    A rejected call consumes no tokens, so a caller that waits for the returned time succeeds, and a source
    over its own limit cannot starve the others. At most `sources` are tracked, with LRU eviction.
    """

    def __init__(self, per_source: Rate, total: Rate, sources: int = 4096) -> None:
        self._per_source = per_source
        self._total = total
        self._max_sources = sources
        self._total_bucket = _TokenBucket(total.burst, 0.0)
        self._buckets: dict[str, _TokenBucket] = {}

    def __len__(self) -> int:
        """Return the number of tracked sources."""
        return len(self._buckets)

    def admit(self, source: str, now: float) -> float:
        """Consume a token and return 0.0, or return the seconds to wait before retrying."""
        bucket = self._buckets.pop(source, None) or _TokenBucket(self._per_source.burst, now)
        self._buckets[source] = bucket  # reinserted last, so that the dict is in LRU order
        if len(self._buckets) > self._max_sources:
            del self._buckets[next(iter(self._buckets))]
        bucket.refill(self._per_source, now)
        self._total_bucket.refill(self._total, now)
        wait = bucket.wait_time(self._per_source) or self._total_bucket.wait_time(self._total)
        if not wait:
            bucket.tokens -= 1
            self._total_bucket.tokens -= 1
        return wait


def source_key(host: str) -> str:
    """Return the rate limit key: an IPv4 address, or the /64 of an IPv6 address, since one host may own it
    all.
    """
    try:
        address = ipaddress.ip_address(host.partition("%")[0])
    except ValueError:
        return host
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return str(address.ipv4_mapped)
        return str(ipaddress.ip_network((address, 64), strict=False))
    return str(address)
