"""The stream with which a manager reaches the files that a node stores of the built-in repository.

The manager sends a `Request` and then its content, and the node answers with content or with `missing` or
`failed`, any number of times. Content is a series of `data` messages and an `end`.
"""

import re
from typing import Literal

import msgspec

from swarmpy.model.calls import Empty, NodeCall

MAX_FILE_BYTES = 128 << 20
"""Both ends keep a file in memory. restic's packs have about 16 MiB."""
SHARE = 25
"""The percentage of a disk that the repository's history may take, and that one upload may add."""
PATH = re.compile(
    r"(?:(?P<directory>volumes(?:/[a-zA-Z0-9_][a-zA-Z0-9_.-]{0,254}){3})/)?"
    r"(?P<name>config|(?:data|index|keys|locks|snapshots|uploads|damaged)/(?:[a-z0-9-]{1,64}/){0,2}[a-z0-9]{0,64})"
)
"""A file of a repository, or with a final slash all files below a folder."""


class Request(msgspec.Struct, frozen=True, kw_only=True):
    """`survey` is answered with a `Holding`, and `list` with `File`s by name, both as JSON."""

    action: Literal["survey", "list", "read", "write", "remove", "erase"]
    directory: str = ""
    name: str = ""
    version: int = 0
    """That of the manager's cluster state. A node erases no directory for a state that is out of date."""
    share: int = SHARE
    threshold: int = 0
    """A write takes neither the repository over `share` percent of the disk, nor the disk over this."""
    added: int = 0
    """The bytes of the upload that a write belongs to, up to its end. They stay within `SHARE`."""


class File(msgspec.Struct, frozen=True):
    """A file's length, and when it was written (wall-clock ns)."""

    size: int
    time: int


class Copy(msgspec.Struct, kw_only=True):
    """What a node has of one directory. `size` leaves the locks out."""

    size: int = 0
    has_config: bool = False
    locked: bool = False
    snapshots: dict[str, int] = {}
    """When each restic snapshot was written, by ID."""


class Refusal(msgspec.Struct, frozen=True):
    """A write that found no room: its `added`, and the bytes that the node's copies could take just then.

    That can be less than they may take afterwards, since a snapshot has a local copy and temporary files.
    """

    added: int
    limit: int


class Holding(msgspec.Struct, frozen=True, kw_only=True):
    """A node's copies by directory, the bytes that they may take, and its disk's size and free bytes."""

    copies: dict[str, Copy] = {}
    limit: int
    capacity: int
    free: int
    refused: dict[str, Refusal] = {}
    """By directory, the latest refusal, until the next upload begins."""

    @property
    def used(self) -> int:
        """The bytes that its copies take."""
        return sum(copy.size for copy in self.copies.values())

    def ceiling(self, threshold: int) -> int:
        """Return the bytes that its copies may take before the disk is over `threshold` percent."""
        return max(0, self.used + self.free - self.capacity * (100 - threshold) // 100)


STORE = NodeCall("snapshot.store", Empty, Empty, timeout=None)
