"""Compression by name, and decompression by content."""

import gzip
import io
import random
import tarfile

import pytest

from swarmpy.model.compression import CHUNK_BYTES, FORMATS, Decompressor, compressor_for, detect

CONTENT = random.Random(0).randbytes(5000) + bytes(3 * CHUNK_BYTES) + b"end"
SUFFIXES = [item.suffixes[0] for item in FORMATS]


def compress(suffix: str, data: bytes = CONTENT) -> bytes:
    compressor = compressor_for(f"data.tar{suffix}")
    return compressor.compress(data) + compressor.flush()


def decompress(data: bytes, step: int = 1 << 20) -> bytes:
    decompressor = Decompressor()
    parts = [*(data[start : start + step] for start in range(0, len(data), step)), b""]
    chunks = [chunk for part in parts for chunk in decompressor.feed(part)]
    assert all(0 < len(chunk) <= CHUNK_BYTES for chunk in chunks)
    return b"".join(chunks)


@pytest.mark.parametrize("step", [1, 1000, 1 << 20])
@pytest.mark.parametrize("suffix", SUFFIXES)
def test_members_and_padding(suffix: str, step: int) -> None:
    data = compress(suffix) + compress(suffix, b"") + compress(suffix, b"more") + bytes(2000)
    assert decompress(data, step) == CONTENT + b"more"


@pytest.mark.parametrize("suffix", SUFFIXES)
def test_damage_is_an_error(suffix: str) -> None:
    data = compress(suffix)
    for length in (10, 1000, len(data) - 1):
        with pytest.raises(ValueError, match="truncated"):
            decompress(data[:length])
    for damaged in (data[:2000] + bytes([data[2000] ^ 1]) + data[2001:], data + b"some trailing text"):
        with pytest.raises(ValueError, match="damaged"):
            decompress(damaged)


def test_name_selects_the_format() -> None:
    names = {".tgz": "gzip", ".GZ": "gzip", ".zst": "zstd", ".tzst": "zstd", ".xz": "xz", ".bz2": "bzip2"}
    assert {suffix: detect(compress(suffix)).name for suffix in names} == names
    assert gzip.decompress(compress(".gz")) == CONTENT
    assert [compressor_for(name) for name in ("data.tar", "-", "a.gz/data", "gz")] == [None] * 4


def test_plain_archive_passes_whatever_its_first_name() -> None:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as tar:
        tar.addfile(tarfile.TarInfo("BZh91AY&SY"))
    for data in (buffer.getvalue(), b"short", b""):
        assert decompress(data, 100) == data
