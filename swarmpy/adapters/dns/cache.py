"""What a name server keeps: answers by packet, and what each client may still ask. Both bounded.

What belongs here: keeping and forgetting. What does not: what the answers are.
"""

from __future__ import annotations

from swarmpy.adapters.dns.resolver import LocalReply

MAX_CACHE_BYTES = 8 << 20
"""Kept per network; when it is full all is forgotten, which costs a moment of work."""
ENTRY_OVERHEAD = 400
MAX_PACKET_SIZE = 320
"""Packets that are longer are not kept: a name has at most 255 bytes."""
MAX_CLIENTS = 4096


class ResponseCache:
    """Answers by (client, packet without its id)."""

    def __init__(self, max_bytes: int = MAX_CACHE_BYTES) -> None:
        self.entries: dict[tuple[str, bytes], LocalReply] = {}
        self._max_bytes = max_bytes
        self._used_bytes = 0

    def put(self, key: tuple[str, bytes], answer: LocalReply) -> None:
        """Keep it, if it is one that lasts."""
        if not answer.cacheable or len(key[1]) > MAX_PACKET_SIZE:
            return
        weight = ENTRY_OVERHEAD + len(key[1]) + sum(map(len, answer.bodies))
        if self._used_bytes + weight > self._max_bytes:
            self.clear()
        self.entries[key] = answer
        self._used_bytes += weight

    def clear(self) -> None:
        """Nothing that was kept counts."""
        self.entries.clear()
        self._used_bytes = 0


class ClientRateLimiter:
    """How much work each client may cause: a bucket that fills with `rate` units a second, up to `burst`."""

    def __init__(self, rate: float, burst: float) -> None:
        self._rate, self._burst = rate, burst
        self._buckets: dict[str, list[float]] = {}

    def allow(self, client: str, cost: float, now: float) -> bool:
        """Whether the client may; if so, it is charged."""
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
