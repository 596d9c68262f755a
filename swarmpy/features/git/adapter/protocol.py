"""What the daemon and its sandbox exchange, as frames that begin with their length.

The daemon sends a `Request` and gets a `Reply`. For a commit it may then send the index of a section, and
gets its context in frames, the last of which is empty.
"""

from __future__ import annotations

import struct

import msgspec

from swarmpy.features.git.port import Listing, LoadOptions, Project
from swarmpy.model.objects import GitRepository

LENGTH = struct.Struct(">I")
MAX_FRAME_BYTES = 32 << 20


class Request(msgspec.Struct, frozen=True):
    """Asks for the branches or, with `options`, for a commit."""

    repository: GitRepository
    commit: str = ""
    options: LoadOptions | None = None


class Reply(msgspec.Struct, frozen=True):
    """The sandbox's answer. If there is no `project`, a failed fetch has its error in `listing`."""

    listing: Listing = Listing()
    project: Project | None = None


def frame(data: bytes) -> bytes:
    """Return the data with its length."""
    return LENGTH.pack(len(data)) + data
