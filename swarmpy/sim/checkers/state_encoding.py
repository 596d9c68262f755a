"""Incremental encoding of a manager's successive cluster states, for comparison across managers."""

from typing import Any

from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.serialization import SECTIONS, encode_header, encode_section


class SnapshotEncoder:
    """Encodes cluster states, reusing the bytes of unchanged tables."""

    def __init__(self) -> None:
        self._cache: dict[str, tuple[Any, bytes]] = {}
        """The last (immutable table, encoding) pair for each section."""

    def encode(self, state: ClusterState) -> tuple[bytes, ...]:
        """Return the state image in pieces. Concatenated, they equal the serialized state."""
        for name in SECTIONS:
            table = getattr(state, name)
            if name not in self._cache or self._cache[name][0] is not table:
                self._cache[name] = table, b"".join(encode_section(state, name))
        return encode_header(state), *(self._cache[name][1] for name in SECTIONS)
