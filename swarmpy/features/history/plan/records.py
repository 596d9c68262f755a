"""The stored form of periods and events, and the checksums by which managers compare their records."""

import re
import zlib
from collections.abc import Collection, Iterable, Iterator
from contextlib import suppress

import msgspec

from swarmpy.model import decoding
from swarmpy.model.streams.records import HOUR, MINUTE, Digests, Event, Kind, Period, Record, Records, Series

KIND_BY_LENGTH: dict[int, Kind] = {MINUTE: "minutes", HOUR: "hours"}
BATCH_BYTES = 1 << 17


def pack(value: Period | Event) -> bytes:
    """Return a record's data. zlib's checksum also reveals the damage that SQLite does not notice."""
    return zlib.compress(msgspec.msgpack.encode(value))


class _PackedPeriod(msgspec.Struct):
    """A `Period` whose series have yet to be decoded."""

    start: int
    series: dict[str, msgspec.Raw] = {}


def unpack[T: msgspec.Struct](records: Iterable[Record], kind: type[T]) -> Iterator[T]:
    """Yield the content of the records, skipping those that are damaged."""
    for record in records:
        try:
            yield decoding.from_msgpack(zlib.decompress(record.data), kind)
        except zlib.error, msgspec.DecodeError:
            continue


def unpack_series(records: Iterable[Record], names: Collection[str] = ()) -> Iterator[tuple[int, Series]]:
    """Yield each series with the start of its period, skipping damaged records.

    With `names`, only the series that contain one of them are decoded, as all of a stack's do.
    """
    wanted = re.compile(b"|".join(re.escape(msgspec.msgpack.encode(name)) for name in names))
    for period in unpack(records, _PackedPeriod):
        with suppress(msgspec.DecodeError):
            for data in filter(wanted.search, period.series.values()):
                yield period.start, decoding.from_msgpack(data, Series)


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
