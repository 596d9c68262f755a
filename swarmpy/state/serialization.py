"""The world as bytes: what snapshots of the log hold.

What belongs here: encoding and decoding a whole world, piece by piece. What does not: entries of the log
(changes.py), files (adapters/raft).

An image is a mark and then parts of at most `MOST` objects, each with its length. A part is one call of the
codec, and so the longest time for which other threads wait: a hundred thousand tasks in one call would stop a
manager's loop for most of a second.
"""

from __future__ import annotations

import struct
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from types import GenericAlias
from typing import Any

import msgspec

from swarmpy.model import codec
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.objects import Cluster
from swarmpy.state.changes import Request
from swarmpy.state.request_cache import Answered
from swarmpy.state.snapshot import Snapshot, build_indexes
from swarmpy.state.table import Table

MOST = 500
"""Objects of one part at most."""
MARK = b"SWW2"
_LENGTH = struct.Struct(">I")


ImagePart: Any = msgspec.defstruct(
    "ImagePart",
    [
        ("version", int, 0),
        ("at", int, 0),
        ("cluster", Cluster | None, None),
        *((kind.table, GenericAlias(tuple, (kind.type, ...)), ()) for kind in REGISTRY.values()),
        ("requests", tuple[Request, ...], ()),
    ],
    bases=(codec.Whole,),
    module=__name__,
    frozen=True,
    kw_only=True,
)
"""Some of a Snapshot, with a field for each table. `version`, `at` and `cluster` are those of the first part.
An empty table is not written, so a new kind changes no snapshot until it is used."""

_TABLES = tuple(kind.table for kind in REGISTRY.values())
PIECES = (*_TABLES, "requests")
"""What an image holds behind its head, in this order."""


def save(world: Snapshot) -> bytearray:
    """Encode the world, equal worlds to equal bytes."""
    data = bytearray(head(world))
    for name in PIECES:
        for part in parts(world, name):
            data += part
    return data


def head(world: Snapshot) -> bytes:
    """The beginning of an image: all that is in no table."""
    return MARK + _framed(ImagePart(version=world.version, at=world.at, cluster=world.cluster))


def parts(world: Snapshot, name: str) -> Iterator[bytes]:
    """The parts of an image with one of its PIECES."""
    items = world.requests if name == "requests" else _ordered(getattr(world, name).rows)
    for taken in _taken(items):
        filled: dict[str, Any] = {name: taken}
        yield _framed(ImagePart(**filled))


def _framed(part: ImagePart) -> bytes:
    encoded = codec.encode(part)
    return _LENGTH.pack(len(encoded)) + encoded


def _ordered(rows: Mapping[str, Any]) -> Iterator[Any]:
    """The objects by id. A hundred thousand ids are not sorted in one call either: by their first letter."""
    heads: dict[str, list[str]] = {}
    for key in rows:
        heads.setdefault(key[:1], []).append(key)
    for head in sorted(heads):
        for key in sorted(heads[head]):
            yield rows[key]


def _taken(items: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    """The items, MOST at a time."""
    left = iter(items)
    while taken := tuple(islice(left, MOST)):
        yield taken


def load(data: bytes | bytearray | memoryview) -> Snapshot:
    """Decode a saved world. Raises codec.CodecError."""
    rows: dict[str, dict[str, Any]] = {name: {} for name in _TABLES}
    first: ImagePart | None = None
    requests: list[Request] = []
    for piece in pieces(memoryview(data)):
        part = codec.decode(ImagePart, piece)
        first = first or part
        for name, items in rows.items():
            items.update((one.id, one) for one in getattr(part, name))
        requests += part.requests
    if first is None:
        raise codec.CodecError("the image of the world is empty")
    tables: dict[str, Any] = {name: Table(items) for name, items in rows.items()}
    return Snapshot(
        version=first.version,
        at=first.at,
        cluster=first.cluster,
        requests=Answered().after(requests),
        indexes=build_indexes(tables),
        **tables,
    )


def pieces(data: memoryview) -> Iterator[memoryview]:
    """The parts; an image from before there were parts is one."""
    if data[: len(MARK)] != MARK:
        yield data
        return
    at = len(MARK)
    while at < len(data):
        if at + _LENGTH.size > len(data):
            raise codec.CodecError("the image of the world is cut short")
        (size,) = _LENGTH.unpack_from(data, at)
        at += _LENGTH.size
        if at + size > len(data):
            raise codec.CodecError("the image of the world is cut short")
        yield data[at : at + size]
        at += size
