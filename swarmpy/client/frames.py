"""Splitting of streamed responses: into lines, or into Docker's frames of an 8-byte header and a message."""

import struct
from collections.abc import Iterable, Iterator

from swarmpy.client.errors import CommandError

FRAME_HEADER = struct.Struct(">BxxxI")
STDOUT, STDERR, SYSTEM_ERR = 1, 2, 3
MAX_FRAME_SIZE = 64 * 1024 * 1024
"""Maximum frame size in bytes. A larger length means that the stream is not framed."""


def read_frames(chunks: Iterable[bytes]) -> Iterator[tuple[int, bytes]]:
    """Split a byte stream into (stream, message) frames. Raises CommandError for invalid framing."""
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        offset = 0
        while (start := offset + FRAME_HEADER.size) <= len(buffer):
            stream, length = FRAME_HEADER.unpack_from(buffer, offset)
            if stream > SYSTEM_ERR or length > MAX_FRAME_SIZE:
                raise CommandError(f"Unrecognized input header: {stream}")
            if start + length > len(buffer):
                break
            offset = start + length
            yield stream, bytes(buffer[start:offset])
        del buffer[:offset]
    if buffer:
        raise CommandError("the log stream from the daemon ended in the middle of a line")


def split_frames(chunks: Iterator[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield (type, payload) for each complete frame. Unlike `read_frames`, it accepts any type and size."""
    buffer = bytearray()
    for chunk in chunks:
        buffer += chunk
        while len(buffer) >= FRAME_HEADER.size:
            kind, size = FRAME_HEADER.unpack_from(buffer)
            end = FRAME_HEADER.size + size
            if len(buffer) < end:
                break
            yield kind, bytes(buffer[FRAME_HEADER.size : end])
            del buffer[:end]


def read_lines(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Yield the complete, non-empty lines of a stream such as JSON lines."""
    rest = b""
    for chunk in chunks:
        *lines, rest = (rest + chunk).split(b"\n")
        yield from filter(None, lines)
