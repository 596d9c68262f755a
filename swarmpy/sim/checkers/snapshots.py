"""The worlds of one manager as bytes, one after the other, so that they can be held against other managers'.

What belongs here: encoding only what changed since the world before. What does not: what an image is
(state/serialization.py), comparing them (raft.py).
"""

from __future__ import annotations

from typing import Any

from swarmpy.state.serialization import PIECES, head, parts
from swarmpy.state.snapshot import Snapshot


class Images:
    """See the file's charter."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[Any, bytes]] = {}
        """Each table as it was last, which never changes, and its bytes."""

    def of(self, world: Snapshot) -> tuple[bytes, ...]:
        """The image of the world, in pieces: joined they are what `save` makes of it."""
        for name in PIECES:
            table = getattr(world, name)
            if name not in self._known or self._known[name][0] is not table:
                self._known[name] = table, b"".join(parts(world, name))
        return head(world), *(self._known[name][1] for name in PIECES)
