"""The data of a chunk: its lines as four columns, in MessagePack, in a zstd frame with a checksum."""

import operator
from collections.abc import Sequence
from itertools import accumulate, repeat
from typing import Literal

import msgspec

from swarmpy.features.history.plan.log_lines import ESCAPE, contains
from swarmpy.model import compression, decoding
from swarmpy.model.streams.kept_logs import END_OF_TIME, Chunk, Line, Source

MAX_BYTES = 600 << 10
"""The most that a chunk may expand to, since it may come from another node."""
_Columns = tuple[list[int], list[int], list[Literal[1, 2]], list[bytes]]
_zstd = next(item for item in compression.FORMATS if item.name == "zstd").load()


def _differences(values: Sequence[int]) -> list[int]:
    return list(map(operator.sub, values, (0, *values), strict=False))


def pack(source: Source, lines: Sequence[Line]) -> Chunk:
    """Return a chunk with these lines, of which there must be some."""
    times, _, positions, streams, texts = zip(*lines, strict=True)
    columns = msgspec.msgpack.encode((_differences(times), _differences(positions), streams, texts))
    data = _zstd.compress(columns, options={_zstd.CompressionParameter.checksum_flag: 1})
    return Chunk(source, min(times), max(times), len(lines), data)


def unpack(chunk: Chunk, text: bytes = b"", *, ignores_case: bool = False) -> list[Line]:
    """Return the chunk's lines that contain `text`. Raises ValueError if it is damaged."""
    try:
        decompressor = _zstd.ZstdDecompressor()
        columns = decompressor.decompress(chunk.data, MAX_BYTES)
        if not decompressor.eof:
            raise ValueError("the chunk is truncated or too large")
        has_colors = ESCAPE in columns
        if text not in (columns.lower() if ignores_case else columns) and not has_colors:
            return []
        times, positions, streams, texts = decoding.from_msgpack(columns, _Columns)
    except (_zstd.ZstdError, msgspec.MsgspecError) as error:
        raise ValueError(str(error)) from None
    times = list(accumulate(times))
    positions = list(accumulate(positions))
    if (min(times), max(times)) != (chunk.first, chunk.last):
        raise ValueError("the chunk has lines of other times")
    if min(positions) < 0 or max(positions) > END_OF_TIME:
        raise ValueError("the chunk has an invalid position")
    lines = zip(times, repeat(chunk.source.key, len(times)), positions, streams, texts, strict=True)
    if has_colors or ignores_case:
        return [line for line in lines if contains(line[4], text, ignores_case=ignores_case)]
    return [line for line in lines if text in line[4]]
