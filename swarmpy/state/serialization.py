"""Serialization of the cluster state for Raft snapshots.

A state image is `MAGIC` followed by length-prefixed chunks of at most `MAX_CHUNK_OBJECTS` objects. Each chunk
is one codec call, which blocks other threads: encoding 100,000 tasks in one call would stall the manager's
event loop for most of a second.
"""

import struct
from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from types import GenericAlias
from typing import Any

import msgspec

from swarmpy.model import codec
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.kinds import REGISTRY
from swarmpy.model.objects import Cluster
from swarmpy.state.changes import RequestRecord
from swarmpy.state.cluster_state import ClusterState, build_indexes
from swarmpy.state.request_cache import RequestCache
from swarmpy.state.table import Table

MAX_CHUNK_OBJECTS = 500
"""Maximum number of objects per chunk."""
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
"""One chunk of a state image, with a field per table. `version`, `at` and `cluster` are read from the first
chunk. Empty tables are omitted, so a new kind does not change snapshots until it is used.
"""

_TABLES = tuple(kind.table for kind in REGISTRY.values())
SECTIONS = (*_TABLES, "requests")
"""The sections that follow the header, in order."""


def save(state: ClusterState) -> bytearray:
    """Encode the cluster state. Equal states produce equal bytes."""
    data = bytearray(encode_header(state))
    for name in SECTIONS:
        for chunk in encode_section(state, name):
            data += chunk
    return data


def encode_header(state: ClusterState) -> bytes:
    """Encode the image header: the fields that are not in any section."""
    return MAGIC + _frame(SnapshotChunk(version=state.version, at=state.at, cluster=state.cluster))


def encode_section(state: ClusterState, name: str) -> Iterator[bytes]:
    """Yield the encoded chunks of one of the `SECTIONS`."""
    items = state.requests if name == "requests" else _sorted_by_id(getattr(state, name).rows)
    for batch in _batched(items):
        fields: dict[str, Any] = {name: batch}
        yield _frame(SnapshotChunk(**fields))


def _frame(chunk: SnapshotChunk) -> bytes:
    encoded = codec.encode(chunk)
    return _LENGTH.pack(len(encoded)) + encoded


def _sorted_by_id(rows: Mapping[str, Any]) -> Iterator[Any]:
    """Yield the objects in ID order. Sorts by first character, so that no single sort stalls the process."""
    by_prefix: dict[str, list[str]] = {}
    for key in rows:
        by_prefix.setdefault(key[:1], []).append(key)
    for prefix in sorted(by_prefix):
        for key in sorted(by_prefix[prefix]):
            yield rows[key]


def _batched(items: Iterable[Any]) -> Iterator[tuple[Any, ...]]:
    """Yield `items` in tuples of up to `MAX_CHUNK_OBJECTS`."""
    remaining = iter(items)
    while batch := tuple(islice(remaining, MAX_CHUNK_OBJECTS)):
        yield batch


def load(data: bytes | bytearray | memoryview) -> ClusterState:
    """Decode a state image. Raises codec.CodecError."""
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
        raise codec.CodecError("the state image is empty")
    tables: dict[str, Any] = {name: Table(items) for name, items in rows.items()}
    try:
        indexes = build_indexes(tables)
    except InvalidArgument as error:  # some indexes read the objects' specs
        raise codec.CodecError(f"the state image has a damaged object: {error.message}") from None
    return ClusterState(
        version=first.version,
        at=first.at,
        cluster=first.cluster,
        requests=RequestCache().extended(requests),
        indexes=indexes,
        **tables,
    )


def split_chunks(data: memoryview) -> Iterator[memoryview]:
    """Yield the encoded chunks. An image in the older, unchunked format is a single chunk."""
    if data[: len(MAGIC)] != MAGIC:
        yield data
        return
    offset = len(MAGIC)
    while offset < len(data):
        if offset + _LENGTH.size > len(data):
            raise codec.CodecError("the state image is truncated")
        (size,) = _LENGTH.unpack_from(data, offset)
        offset += _LENGTH.size
        if offset + size > len(data):
            raise codec.CodecError("the state image is truncated")
        yield data[offset : offset + size]
        offset += size
