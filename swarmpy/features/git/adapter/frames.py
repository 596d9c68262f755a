"""The frames that the daemon and its sandboxes exchange. Each begins with its length."""

import struct
import sys

LENGTH = struct.Struct(">I")
MAX_FRAME_BYTES = 32 << 20


def frame(data: bytes) -> bytes:
    """Return the data with its length."""
    return LENGTH.pack(len(data)) + data


def receive() -> bytes:
    """Read a frame from standard input, or nothing at its end."""
    header = sys.stdin.buffer.read(LENGTH.size)
    return sys.stdin.buffer.read(LENGTH.unpack(header)[0]) if header else b""


def send(data: bytes) -> None:
    """Write a frame to standard output."""
    sys.stdout.buffer.write(frame(data))
    sys.stdout.buffer.flush()
