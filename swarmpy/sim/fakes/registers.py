"""A small machine for the consensus simulation: registers with write and compare-and-set.

What belongs here: the machine that the log drives and the record of what was applied where. What does not:
the log (adapters/raft), the clients (sim/scenarios/consensus.py).
"""

from __future__ import annotations

import hashlib
from collections.abc import Callable
from typing import Any

import msgpack

from swarmpy.ports import SnapshotData

AppliedHook = Callable[[int, bytes, bytes], None]
"""Told of each applied entry: (index, entry, digest of everything so far)."""


def encode_entry(request: str, kind: str, key: str, value: Any, expected: Any = None) -> bytes:
    """A proposal."""
    packed: bytes = msgpack.packb([request, kind, key, value, expected])
    return packed


class Registers:
    """ports.Machine over keys and values; every request id takes effect once."""

    def __init__(self, on_applied: AppliedHook, on_loaded: Callable[[int, bytes], None]) -> None:
        self.values: dict[str, Any] = {}
        self.results: dict[str, list[Any]] = {}
        """Request id to [index at which it took effect, whether it matched]."""
        self.index = 0
        self.digest = b""
        self._on_applied = on_applied
        self._on_loaded = on_loaded

    def apply(self, index: int, data: bytes) -> list[Any]:
        """Apply one entry; answers [index at which the request took effect, whether it matched]."""
        request, kind, key, value, expected = msgpack.unpackb(data)
        self.index = index
        self.digest = hashlib.blake2b(self.digest + b"%d" % index + data, digest_size=12).digest()
        result = self.results.get(request)
        if result is None:
            matched = kind == "write" or self.values.get(key) == expected
            if matched:
                self.values[key] = value
            result = self.results[request] = [index, matched]
        self._on_applied(index, data, self.digest)
        return result

    def save(self) -> Callable[[], bytes]:
        """Capture now, encode later."""
        state = [self.index, self.digest, dict(self.values), dict(self.results)]

        def encode() -> bytes:
            packed: bytes = msgpack.packb(state)
            return packed

        return encode

    def load(self, snapshot: SnapshotData) -> Callable[[], None]:
        """Decode now, replace the state later."""
        try:
            index, digest, values, results = msgpack.unpackb(snapshot)
        except (ValueError, TypeError) as error:
            raise ValueError("not an image of registers") from error

        def install() -> None:
            self.index, self.digest, self.values, self.results = index, digest, values, results
            self._on_loaded(index, digest)

        return install
