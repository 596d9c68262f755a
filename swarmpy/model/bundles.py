"""Bundles: a file or folder of a project, stored in secrets so that it reaches every node with a release.

Each secret holds one part, a MessagePack list of entries. An entry's part follows from a hash of its path, so
a changed file changes few parts, and a stack's releases share the others. Nothing is compressed and no time
is kept, so the same files always give the same bytes.
"""

import hashlib
import posixpath
from collections.abc import Iterable, Iterator, Sequence
from functools import lru_cache
from itertools import groupby
from typing import Annotated, Literal

import msgspec
from msgspec.structs import replace

from swarmpy.model import decoding
from swarmpy.model.limits import MAX_BUNDLE_DEPTH, MAX_BUNDLE_ENTRIES, MAX_FILE_BYTES
from swarmpy.model.specs.base import UInt32

PIECE_BYTES = 32 * 1024
"""A larger file is cut into pieces, which spread evenly over the parts."""
PART_COUNTS = (1, 2, 4, 8, 16, 32, 64, 128)
MAX_STORED_BYTES = 32 << 20
"""The size of all parts that one task unpacks."""


class Entry(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True, rename="pascal"):
    """A file, directory or symbolic link. The path is relative to the bundle's root, whose own is empty."""

    path: str = ""
    kind: Literal["file", "directory", "link"] = "file"
    mode: Annotated[int, msgspec.Meta(ge=0, le=0o777)] = 0o644
    uid: UInt32 = msgspec.field(default=0, name="UID")
    gid: UInt32 = msgspec.field(default=0, name="GID")
    data: bytes = b""
    """A file's content, or a link's target."""
    offset: int = 0
    """In a part, the position of `data` in its file."""


def is_plain_path(path: str) -> bool:
    """Return whether a relative path is in its normal form, and leads only downwards."""
    names = path.split("/")
    return len(names) <= MAX_BUNDLE_DEPTH and "\0" not in path and {"", ".", ".."}.isdisjoint(names)


def pack(entries: Iterable[Entry]) -> list[bytes]:
    """Return the parts of a bundle. Raises ValueError."""
    ordered = sorted(entries, key=lambda entry: entry.path)
    _check_tree(ordered)
    pieces = [(_hash(piece), piece) for entry in ordered for piece in _pieces(entry)]
    for count in PART_COUNTS:
        groups: list[list[Entry]] = [[] for _ in range(count)]
        for number, piece in pieces:
            groups[number % count].append(piece)
        parts = [msgspec.msgpack.encode(group) for group in groups]
        if max(map(len, parts)) <= MAX_FILE_BYTES["secret"]:
            return parts
    raise ValueError("it is too large")


def unpack(parts: Iterable[bytes]) -> list[Entry]:
    """Return a bundle's entries, each after its directory. Creating them in that order follows no link, and
    writes nothing outside the root. Raises ValueError, whose message has none of the content.
    """
    pieces: list[Entry] = []
    for part in parts:
        try:
            pieces += decoding.from_msgpack(part, list[Entry])
        except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
            raise ValueError("one of its secrets has other content") from None
        if len(pieces) > MAX_BUNDLE_ENTRIES + MAX_STORED_BYTES // PIECE_BYTES:
            raise ValueError("it has too many files")
    pieces.sort(key=lambda piece: (piece.path, piece.offset))
    entries = [_joined(list(group)) for _, group in groupby(pieces, lambda piece: piece.path)]
    _check_tree(entries)
    return entries


def read(parts: Sequence[bytes], path: str, limit: int) -> Entry | None:
    """Return one entry, which has all its data or more than `limit` bytes. Decodes only the parts with it."""
    pieces: list[Entry] = []
    for offset in range(0, limit + 1, PIECE_BYTES):
        part = parts[_hash(Entry(path=path, offset=offset)) % len(parts)]
        if (piece := _piece_in(part, path, offset)) is None:
            break
        pieces.append(piece)
    return _joined(pieces) if pieces else None


@lru_cache(maxsize=256)
def _piece_in(part: bytes, path: str, offset: int) -> Entry | None:
    try:
        pieces = decoding.from_msgpack(part, list[Entry])
    except msgspec.DecodeError, UnicodeDecodeError, RecursionError:
        return None
    return next((piece for piece in pieces if (piece.path, piece.offset) == (path, offset)), None)


def _pieces(entry: Entry) -> Iterator[Entry]:
    for offset in range(0, len(entry.data) or 1, PIECE_BYTES):
        yield replace(entry, data=entry.data[offset : offset + PIECE_BYTES], offset=offset)


def _hash(piece: Entry) -> int:
    return hashlib.sha256(piece.path.encode()).digest()[0] + piece.offset // PIECE_BYTES


def _joined(pieces: Sequence[Entry]) -> Entry:
    if [piece.offset for piece in pieces] != list(range(0, len(pieces) * PIECE_BYTES, PIECE_BYTES)):
        raise ValueError("a piece of a file is missing or repeated")
    return replace(pieces[0], data=b"".join(piece.data for piece in pieces))


def _check_tree(ordered: Sequence[Entry]) -> None:
    if not ordered or ordered[0].path or ordered[0].kind == "link":
        raise ValueError("it is neither a file nor a folder")
    if len(ordered) > MAX_BUNDLE_ENTRIES:
        raise ValueError("it has too many files")
    kinds: dict[str, str] = {"": ordered[0].kind}
    for entry in ordered[1:]:
        in_directory = kinds.get(posixpath.dirname(entry.path)) == "directory"
        if entry.path in kinds or not in_directory or not is_plain_path(entry.path):
            raise ValueError("it has a path that is repeated, or in none of its folders")
        if entry.kind == "link" and (not entry.data or b"\0" in entry.data):
            raise ValueError("it has a link without a valid target")
        kinds[entry.path] = entry.kind
