"""The worlds of one manager as bytes, one after the other, so that they can be held against other managers'.

What belongs here: encoding only what changed since the world before. What does not: what an image is
(state/serialization.py), comparing them (raft.py).
"""

from __future__ import annotations

from typing import Any

from swarmpy.state.serialization import SECTIONS, encode_header, encode_section
from swarmpy.state.snapshot import ClusterState


class SnapshotEncoder:
    """See the file's charter."""

    def __init__(self) -> None:
        self._cache: dict[str, tuple[Any, bytes]] = {}
        """Each table as it was last, which never changes, and its bytes."""

    def encode(self, state: ClusterState) -> tuple[bytes, ...]:
        """The image of the world, in pieces: joined they are what `save` makes of it."""
        for name in SECTIONS:
            table = getattr(state, name)
            if name not in self._cache or self._cache[name][0] is not table:
                self._cache[name] = table, b"".join(encode_section(state, name))
        return encode_header(state), *(self._cache[name][1] for name in SECTIONS)
