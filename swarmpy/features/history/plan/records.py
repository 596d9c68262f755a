"""The stored form of periods and events, and the checksums by which managers compare their records."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from typing import TypeVar

import msgspec

from swarmpy.model import decoding
from swarmpy.model.streams.records import HOUR, MINUTE, Digests, Event, Kind, Period, Record, Records

T = TypeVar("T", Period, Event)

KIND_BY_LENGTH: dict[int, Kind] = {MINUTE: "minutes", HOUR: "hours"}
BATCH_BYTES = 1 << 17


def pack(value: Period | Event) -> bytes:
    """Return a record's data. zlib's checksum also reveals the damage that SQLite does not notice."""
    return zlib.compress(msgspec.msgpack.encode(value))


def unpack(records: Iterable[Record], kind: type[T]) -> Iterator[T]:
    """Yield the content of the records, skipping those that are damaged."""
    for record in records:
        try:
            yield decoding.from_msgpack(zlib.decompress(record.data), kind)
        except (zlib.error, msgspec.DecodeError):
            continue


def of_period(period: Period) -> Record:
    """Return a period's record. The copy with more samples is the better one."""
    return Record(KIND_BY_LENGTH[period.length], period.start, "", period.samples, pack(period))


def digests(versions: Iterable[tuple[int, str, int]]) -> Digests:
    """Return each hour's checksum, given the time, key and version of the records in any order."""
    sums: dict[int, int] = {}
    for at, key, version in versions:
        hour = at - at % HOUR
        sums[hour] = sums.get(hour, 0) + zlib.crc32(f"{at} {key} {version}".encode())
    return Digests(tuple(sorted(sums.items())))


def batches(records: Iterable[Record]) -> Iterator[Records]:
    """Divide records into messages."""
    batch: list[Record] = []
    size = 0
    for record in records:
        if batch and size + len(record.data) > BATCH_BYTES:
            yield Records(tuple(batch))
            batch = []
            size = 0
        batch.append(record)
        size += len(record.data)
    if batch:
        yield Records(tuple(batch))
