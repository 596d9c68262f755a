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
from swarmpy.state.changes import RequestRecord
from swarmpy.state.request_cache import RequestCache
from swarmpy.state.snapshot import ClusterState, build_indexes
from swarmpy.state.table import Table

MAX_CHUNK_OBJECTS = 500
"""Objects of one part at most."""
MAGIC = b"SWW2"
_LENGTH = struct.Struct(">I")


SnapshotChunk: Any = msgspec.defstruct(
    "SnapshotChunk",
    [
        ("version", int, 0),
        ("at", int, 0),
        ("cluster", Cluster | None, None),
        *((kind.table, GenericAlias(tuple, (kind.type, ...)), ()) for kind in REGISTRY.values()),
        ("requests", tuple[RequestRecord, ...], ()),
    ],
    bases=(codec.StrictStruct,),
    module=__name__,
    frozen=True,
    kw_only=True,
    rename={kind.table: kind.stored_table for kind in REGISTRY.values()},
)
"""Some of a Snapshot, with a field for each table. `version`, `at` and `cluster` are those of the first part.
An empty table is not written, so a new kind changes no snapshot until it is used."""

_TABLES = tuple(kind.table for kind in REGISTRY.values())
SECTIONS = (*_TABLES, "requests")
"""What an image holds behind its head, in this order."""


def save(state: ClusterState) -> bytearray:
    """Encode the world, equal worlds to equal bytes."""
    data = bytearray(encode_header(state))
    for name in SECTIONS:
        for chunk in encode_section(state, name):
            data += chunk
    return data


def encode_header(state: ClusterState) -> bytes:
    """The beginning of an image: all that is in no table."""
    return MAGIC + _frame(SnapshotChunk(version=state.version, at=state.at, cluster=state.cluster))


def encode_section(state: ClusterState, name: str) -> Iterator[bytes]:
    """The parts of an image with one of its PIECES."""
    items = state.requests if name == "requests" else _sorted_by_id(getattr(state, name).rows)
    for batch in _batched(items):
        fields: dict[str, Any] = {name: batch}
        yield _frame(SnapshotChunk(**fields))


def _frame(chunk: SnapshotChunk) -> bytes:
    encoded = codec.encode(chunk)
    return _LENGTH.pack(len(encoded)) + encoded


def _sorted_by_id(rows: Mapping[str, Any]) -> Iterator[Any]:
    """The objects by id. A hundred thousand ids are not sorted in one call either: by their first letter."""
    by_prefix: dict[str, list[str]] = {}
    for key in rows:
        by_prefix.setdefault(key[:1], []).append(key)
    for prefix in sorted(by_prefix):
        for key in sorted(by_prefix[prefix]):
            yield rows[key]


def _batched(items: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    """The items, MOST at a time."""
    remaining = iter(items)
    while batch := tuple(islice(remaining, MAX_CHUNK_OBJECTS)):
        yield batch


def load(data: bytes | bytearray | memoryview) -> ClusterState:
    """Decode a saved world. Raises codec.CodecError."""
    rows: dict[str, dict[str, Any]] = {name: {} for name in _TABLES}
    first: SnapshotChunk | None = None
    requests: list[RequestRecord] = []
    for encoded in split_chunks(memoryview(data)):
        chunk = codec.decode(SnapshotChunk, encoded)
        first = first or chunk
        for name, items in rows.items():
            items.update((item.id, item) for item in getattr(chunk, name))
        requests += chunk.requests
    if first is None:
        raise codec.CodecError("the image of the world is empty")
    tables: dict[str, Any] = {name: Table(items) for name, items in rows.items()}
    return ClusterState(
        version=first.version,
        at=first.at,
        cluster=first.cluster,
        requests=RequestCache().extended(requests),
        indexes=build_indexes(tables),
        **tables,
    )


def split_chunks(data: memoryview) -> Iterator[memoryview]:
    """The parts; an image from before there were parts is one."""
    if data[: len(MAGIC)] != MAGIC:
        yield data
        return
    offset = len(MAGIC)
    while offset < len(data):
        if offset + _LENGTH.size > len(data):
            raise codec.CodecError("the image of the world is cut short")
        (size,) = _LENGTH.unpack_from(data, offset)
        offset += _LENGTH.size
        if offset + size > len(data):
            raise codec.CodecError("the image of the world is cut short")
        yield data[offset : offset + size]
        offset += size
