"""Streaming compression of archives: the format is chosen by a file's name, and recognized by its content.

The libraries are imported on first use, so that they cost nothing elsewhere.
"""

import re
import zlib
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from importlib import import_module
from types import ModuleType
from typing import Protocol

CHUNK_BYTES = 1 << 18
"""Maximum size of a decompressed chunk, however well the input is compressed."""
_GZIP_WINDOW = 16 + zlib.MAX_WBITS
_XZ_MEMORY_BYTES = 1 << 27
"""Enough for `xz -9`, and the same as zstd's default limit."""
_TAR_CHECKSUM = slice(148, 156)


class Compressor(Protocol):
    """The interface of the standard library's compressors."""

    def compress(self, data: bytes, /) -> bytes:
        """Return the next part of the output."""

    def flush(self) -> bytes:
        """Return the rest of the output."""


class _Member(Protocol):
    """Decompresses one of the members that a compressed file consists of."""

    eof: bool
    unused_data: bytes

    def decompress(self, data: bytes, max_length: int, /) -> bytes: ...


@dataclass(frozen=True, slots=True)
class Format:
    """A compression format, and how to use its module."""

    name: str
    suffixes: tuple[str, ...]
    magic: bytes
    """A pattern for the first bytes."""
    module: str
    new_compressor: Callable[[ModuleType], Compressor]
    new_member: Callable[[ModuleType], _Member]

    def load(self) -> ModuleType:
        """Import the module. Raises ValueError."""
        try:
            return import_module(self.module)
        except ImportError:
            raise ValueError(f"this Python lacks {self.module}, so use gzip instead of {self.name}") from None


FORMATS = (
    Format(
        "gzip", (".gz", ".tgz"), rb"\x1f\x8b", "zlib",
        lambda module: module.compressobj(wbits=_GZIP_WINDOW),
        lambda module: module.decompressobj(_GZIP_WINDOW),
    ),
    Format(  # pzstd begins with a skippable frame
        "zstd", (".zst", ".zstd", ".tzst"), rb"\x28\xb5\x2f\xfd|[\x50-\x5f]\x2a\x4d\x18",
        "compression.zstd",
        lambda module: module.ZstdCompressor(options={module.CompressionParameter.checksum_flag: 1}),
        lambda module: module.ZstdDecompressor(),
    ),
    Format(
        "xz", (".xz", ".txz"), rb"\xfd7zXZ\x00", "lzma",
        lambda module: module.LZMACompressor(),
        lambda module: module.LZMADecompressor(module.FORMAT_XZ, _XZ_MEMORY_BYTES),
    ),
    Format(
        "bzip2", (".bz2", ".tbz", ".tbz2"), rb"BZh[1-9]", "bz2",
        lambda module: module.BZ2Compressor(),
        lambda module: module.BZ2Decompressor(),
    ),
)  # fmt: skip
HEAD_BYTES = 512
"""The bytes that `detect` needs: one tar header."""


def compressor_for(name: str) -> Compressor | None:
    """Return a compressor for a file of this name, or None if it has no such suffix. Raises ValueError."""
    found = next((item for item in FORMATS if name.lower().endswith(item.suffixes)), None)
    return found.new_compressor(found.load()) if found else None


def detect(head: bytes) -> Format | None:
    """Return the format of an archive that begins with `head`, or None if it is not compressed."""
    field = head[_TAR_CHECKSUM]
    checksum = b"%o" % (sum(head[:HEAD_BYTES]) - sum(field) + sum(b" " * 8))
    if field.rstrip(b" \0").lstrip(b" 0") == checksum:  # a tar header, which begins with any file's name
        return None
    return next((item for item in FORMATS if re.match(item.magic, head)), None)


class Decompressor:
    """Decompresses an archive in any of `FORMATS`, and passes others through. Methods raise ValueError."""

    def __init__(self) -> None:
        self._head: bytes | None = b""
        """The input so far, until there is enough to detect the format."""
        self._format: Format | None = None
        self._member: _Member | None = None

    def feed(self, data: bytes) -> Iterator[bytes]:
        """Yield the output for the next part of the input. An empty part ends the input."""
        ended = not data
        if self._head is not None:
            self._head += data
            if len(self._head) < HEAD_BYTES and not ended:
                return
            data = self._head
            self._format = detect(self._head)
            self._head = None
        if self._format is None:
            yield from filter(None, [data])
            return
        yield from self._decompress(self._format, data)
        if ended and self._member is not None:
            raise ValueError(f"its {self._format.name} data is truncated")

    def _decompress(self, kind: Format, data: bytes) -> Iterator[bytes]:
        while True:
            if self._member is None:
                data = data.lstrip(b"\0")  # bsdtar pads its output with zeros
                if not data:
                    return
            member = self._member = self._member or kind.new_member(kind.load())
            try:
                output = member.decompress(data, CHUNK_BYTES)
            except Exception as error:  # each library has its own
                raise ValueError(f"its {kind.name} data is damaged or not supported ({error})") from None
            if output:
                yield output
            if member.eof:
                data = member.unused_data
                self._member = None
            elif not (data := getattr(member, "unconsumed_tail", b"")) and not output:  # only zlib has one
                return
