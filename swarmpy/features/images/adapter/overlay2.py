"""Exports only an image's new layers, by reading the Engine's overlay2 directories.

`docker save` copies the whole image twice, even if one small layer changed. The classic store keeps each
layer's files, and in `tar-split.json.gz` the rest of its original tar stream. That layout is not an API, so
every result is checked against its digest, and the caller falls back to `docker save`.
"""

import base64
import gzip
import hashlib
import logging
import os
import stat
import zlib
from collections.abc import Callable, Iterable, Iterator
from pathlib import Path

import msgspec

from swarmpy.features.images.adapter.store import FileBlobStore, append
from swarmpy.model import decoding
from swarmpy.model.images import parse_config
from swarmpy.model.objects import Blob, Image

logger = logging.getLogger(__name__)

BLOCK_BYTES = 1 << 20
_FILE_ENTRY = 1


class _Entry(msgspec.Struct, frozen=True):
    """A line of tar-split: a file whose content follows in the tar stream, or else bytes of that stream."""

    type: int
    name: str = ""
    name_raw: str = ""
    """The name in base64, if it is not UTF-8."""
    size: int = 0
    payload: str | None = None


def export(root: Path, image_id: str, store: FileBlobStore, count: Callable[[int], None]) -> Image | None:
    """Copy the blobs that the store lacks from the Engine's data `root`, or return None if that fails.

    Blocks. `count` is called with the size of each chunk. Raises ClusterError if the store is full.
    """
    database = root / "image/overlay2"
    digest = f"sha256:{image_id}"
    try:
        data = (database / "imagedb/content/sha256" / image_id).read_bytes()
        config = parse_config(data)
        layers = []
        chain = ""
        for diff_id in config.rootfs.diff_ids:
            chain = (
                f"sha256:{hashlib.sha256(f'{chain} {diff_id}'.encode()).hexdigest()}" if chain else diff_id
            )
            if not store.path(diff_id).exists():
                _write(store, diff_id, _tar_stream(root, database / "layerdb/sha256" / chain[7:]), count)
            layers.append(Blob(diff_id, store.path(diff_id).stat().st_size))
        _write(store, digest, [data], count)
    except (OSError, ValueError, EOFError, zlib.error) as error:
        logger.info("cannot read image layers directly, exporting all: image=%s error=%s", image_id, error)
        return None
    return Image(
        id=image_id,
        os=config.os,
        architecture=config.architecture,
        config_size=len(data),
        layers=tuple(layers),
    )


def _write(store: FileBlobStore, digest: str, chunks: Iterable[bytes], count: Callable[[int], None]) -> None:
    checksum = hashlib.sha256()
    with store.staging() as directory:
        with (directory / "blob").open("wb") as file:
            for data in _joined(chunks):
                store.check_space(len(data))
                checksum.update(data)
                append(file, data)
                count(len(data))
        if f"sha256:{checksum.hexdigest()}" != digest:
            raise ValueError(f"the files of {digest} do not have that digest")
        store.commit(directory / "blob", digest)


def _joined(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Join headers and small files into blocks."""
    block = bytearray()
    for data in chunks:
        block += data
        if len(block) >= BLOCK_BYTES:
            yield bytes(block)
            block.clear()
    yield bytes(block)


def _tar_stream(root: Path, layer: Path) -> Iterator[bytes]:
    files = root / "overlay2" / (layer / "cache-id").read_text().strip() / "diff"
    with gzip.open(layer / "tar-split.json.gz") as lines:
        for line in lines:
            entry = decoding.from_json(line, _Entry)
            if entry.type != _FILE_ENTRY:
                yield base64.b64decode(entry.payload or "")
            elif entry.size:
                name = os.fsdecode(base64.b64decode(entry.name_raw)) or entry.name
                yield from _content(files / os.path.normpath(f"/{name}").lstrip("/"), entry.size)


def _content(path: Path, size: int) -> Iterator[bytes]:
    """Yield a regular file. An image can hold links to anything, but other content fails the digest check."""
    if not stat.S_ISREG((status := path.lstat()).st_mode) or status.st_size != size:
        raise ValueError(f"{path} is not the layer's file")
    with path.open("rb", buffering=0) as file:
        while size > 0 and (data := file.read(min(size, BLOCK_BYTES))):
            size -= len(data)
            yield data
