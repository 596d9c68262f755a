"""A bounded DNS response cache and a per-client rate limiter."""

from swarmpy.adapters.dns.resolver import LocalReply

MAX_CACHE_BYTES = 8 << 20
"""Cache size per network, in bytes. A full cache is cleared entirely, since refilling it is cheap."""
ENTRY_OVERHEAD = 400
MAX_PACKET_SIZE = 320
"""Longer queries are not cached; a name has at most 255 bytes."""
MAX_CLIENTS = 4096


class ResponseCache:
    """Replies, keyed by (client, query packet without its ID)."""

    def __init__(self, max_bytes: int = MAX_CACHE_BYTES) -> None:
        self.entries: dict[tuple[str, bytes], LocalReply] = {}
        self._max_bytes = max_bytes
        self._used_bytes = 0

    def put(self, key: tuple[str, bytes], answer: LocalReply) -> None:
        """Store `answer` if it is cacheable."""
        if not answer.cacheable or len(key[1]) > MAX_PACKET_SIZE:
            return
        weight = ENTRY_OVERHEAD + len(key[1]) + sum(map(len, answer.bodies))
        if self._used_bytes + weight > self._max_bytes:
            self.clear()
        self.entries[key] = answer
        self._used_bytes += weight

    def clear(self) -> None:
        """Remove all entries."""
        self.entries.clear()
        self._used_bytes = 0


class ClientRateLimiter:
    """A token bucket per client, refilled at `rate` tokens per second up to `burst`."""

    def __init__(self, rate: float, burst: float) -> None:
        self._rate = rate
        self._burst = burst
        self._buckets: dict[str, list[float]] = {}

    def allow(self, client: str, cost: float, now: float) -> bool:
        """Charge `client` for `cost` tokens if it has them, and return whether it did."""
        bucket = self._buckets.get(client)
        if bucket is None:
            if len(self._buckets) >= MAX_CLIENTS:
                self._buckets.clear()
            bucket = self._buckets[client] = [self._burst, now]
        tokens = min(self._burst, bucket[0] + (now - bucket[1]) * self._rate)
        bucket[1] = now
        allowed = tokens >= cost
        bucket[0] = tokens - cost if allowed else tokens
        return allowed
