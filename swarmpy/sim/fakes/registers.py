"""State machine for the consensus scenario: registers with write and compare-and-set."""

import hashlib
from collections.abc import Callable
from typing import Any

import msgpack

from swarmpy.ports import SnapshotData

AppliedHook = Callable[[int, bytes, bytes], None]
"""Called for each applied entry with (index, entry, cumulative digest)."""


def encode_entry(request: str, kind: str, key: str, value: Any, expected: Any = None) -> bytes:
    """Encode a request as a log entry."""
    packed: bytes = msgpack.packb([request, kind, key, value, expected])
    return packed


class Registers:
    """A key-value `StateMachine` that applies each request ID at most once."""

    def __init__(self, on_applied: AppliedHook, on_loaded: Callable[[int, bytes], None]) -> None:
        self.values: dict[str, Any] = {}
        self.results: dict[str, list[Any]] = {}
        """Maps a request ID to [index at which it took effect, whether it matched]."""
        self.index = 0
        self.digest = b""
        self._on_applied = on_applied
        self._on_loaded = on_loaded

    def apply(self, index: int, data: bytes) -> list[Any]:
        """Apply one entry and return [index at which the request took effect, whether it matched]."""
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
        """Capture the state and return a function that encodes it."""
        state = [self.index, self.digest, dict(self.values), dict(self.results)]

        def encode() -> bytes:
            packed: bytes = msgpack.packb(state)
            return packed

        return encode

    def load(self, snapshot: SnapshotData) -> Callable[[], None]:
        """Decode `snapshot` and return a function that installs it."""
        try:
            index, digest, values, results = msgpack.unpackb(snapshot)
        except (ValueError, TypeError) as error:
            raise ValueError("invalid registers snapshot") from error

        def install() -> None:
            self.index = index
            self.digest = digest
            self.values = values
            self.results = results
            self._on_loaded(index, digest)

        return install
