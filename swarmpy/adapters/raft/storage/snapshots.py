"""The snapshot encoding, used on disk and for transfer to other members.

A snapshot can be 100 MB, and copying that in one call would stall the event loop. Data is therefore copied in
chunks and read through memory views.
"""

import struct
from collections.abc import Iterator
from dataclasses import dataclass

import msgpack

from swarmpy.adapters.raft.entries import Membership
from swarmpy.adapters.raft.storage.frames import crc32c
from swarmpy.ports import SnapshotData

_FORMAT_VERSION = 1
CHUNK_SIZE = 1024 * 1024
"""Bytes copied per call."""
_MAX_HEADER_SIZE = 1024 * 1024
"""Upper bound on the bytes before the state image."""
_BIN_LENGTH_FORMATS = {0xC4: struct.Struct(">B"), 0xC5: struct.Struct(">H"), 0xC6: struct.Struct(">I")}
"""Length formats of msgpack's bin types, by type byte."""


@dataclass(frozen=True, slots=True)
class Snapshot:
    """The state machine's state and the membership after the entry at `index`."""

    index: int
    term: int
    membership: Membership
    data: SnapshotData

    def to_blob(self) -> bytearray:
        """Encode the snapshot as the msgpack array [format, index, term, membership, state image]."""
        header = [_FORMAT_VERSION, self.index, self.term, self.membership.to_wire()]
        blob = bytearray(b"\x95" + b"".join(map(msgpack.packb, header)))
        blob += b"\xc6" + _BIN_LENGTH_FORMATS[0xC6].pack(len(self.data))
        for chunk in iter_chunks(self.data):
            blob += chunk
        return blob

    @staticmethod
    def from_blob(blob: SnapshotData) -> Snapshot:
        """Decode the result of `to_blob`; `data` is a view into `blob`. Raise `ValueError` if it is
        invalid.
        """
        view = memoryview(blob)
        unpacker = msgpack.Unpacker(max_buffer_size=_MAX_HEADER_SIZE)
        unpacker.feed(view[:_MAX_HEADER_SIZE])
        try:
            if unpacker.read_array_header() != 5:
                raise ValueError("not a snapshot")
            version, index, term, membership = (unpacker.unpack() for _ in range(4))
        except Exception as error:  # msgpack raises several unrelated exception types
            raise ValueError("not a snapshot") from error
        if version != _FORMAT_VERSION or type(index) is not int or type(term) is not int:
            raise ValueError("unknown snapshot format")
        return Snapshot(index, term, Membership.from_wire(membership), _read_data(view[unpacker.tell() :]))


def _read_data(view: memoryview) -> memoryview:
    size = _BIN_LENGTH_FORMATS.get(view[0]) if view else None
    if size is None or len(view) < 1 + size.size:
        raise ValueError("not a snapshot: the state image is missing")
    data = view[1 + size.size :]
    if size.unpack_from(view, 1)[0] != len(data):
        raise ValueError("not a snapshot: length mismatch")
    return data


def iter_chunks(data: SnapshotData) -> Iterator[bytes]:
    """Yield `data` in chunks of `CHUNK_SIZE`."""
    view = memoryview(data)
    return (bytes(view[at : at + CHUNK_SIZE]) for at in range(0, len(view), CHUNK_SIZE))


def checksum(blob: SnapshotData) -> int:
    """Return the CRC-32C of `blob`."""
    crc = 0
    for chunk in iter_chunks(blob):
        crc = crc32c(chunk, crc)
    return crc
