"""A push whose images come from the client instead of this node's Engine.

The body, which may be compressed, is one line of JSON (`_Header`) and then the layers that it lists. Layers
are sent uncompressed, so each must have the digest that its image's configuration gives it. A layer may be
left out only if an image that the user can see has it: knowing a digest must not be enough to obtain it.
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Sequence
from typing import Annotated

import msgspec

from swarmpy.api.context import ApiContext
from swarmpy.features.images.api.push import Emit, Exports, Push
from swarmpy.features.images.port import BlobStore, ImagePorts
from swarmpy.model import decoding, platforms
from swarmpy.model.compression import Decompressor
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.images import DIGEST, MAX_CONFIG_BYTES, parse_config
from swarmpy.model.objects import Blob, Image
from swarmpy.state.cluster_state import ClusterState

MAX_HEADER_BYTES = 2 * MAX_CONFIG_BYTES
MAX_PLATFORMS, MAX_LAYERS = 16, 256
_MAX_PLATFORM_LENGTH = 64


class _Header(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    configs: Annotated[
        list[Annotated[bytes, msgspec.Meta(max_length=MAX_CONFIG_BYTES)]],
        msgspec.Meta(min_length=1, max_length=MAX_PLATFORMS),
    ]
    """The configuration of each platform's image, in base64."""
    layers: dict[str, Annotated[int, msgspec.Meta(ge=0, lt=1 << 62)]]
    """The size of each layer that follows by its digest, in their order."""


def reusable_layers(state: ClusterState, store: BlobStore) -> dict[str, Blob]:
    """Return by digest the layers that an upload may leave out. `state` has only the user's images."""
    stored = store.digests()
    layers = (layer for image in state.images.rows.values() for layer in image.layers)
    return {layer.digest: layer for layer in layers if layer.digest in stored and not layer.compression}


class BodyReader:
    """Reads a body in parts of known size, decompressing it. Methods raise InvalidArgument."""

    def __init__(self, chunks: AsyncIterator[bytes]) -> None:
        self._chunks = self._decompressed(chunks)
        self._pending = b""

    async def line(self) -> bytes:
        """Return the next line."""
        line = bytearray()
        while len(line) <= MAX_HEADER_BYTES:
            start, newline, self._pending = (await self._next()).partition(b"\n")
            line += start
            if newline:
                return bytes(line)
        raise InvalidArgument(f"invalid upload: its first line exceeds {MAX_HEADER_BYTES >> 20} MiB")

    async def blob(self, blob: Blob) -> AsyncIterator[bytes]:
        """Yield the next `blob.size` bytes, and raise at the end unless they have the blob's digest."""
        checksum = hashlib.sha256()
        left = blob.size
        while left:
            data = await self._next()
            data, self._pending = data[:left], data[left:]
            checksum.update(data)
            left -= len(data)
            yield data
        if f"sha256:{checksum.hexdigest()}" != blob.digest:
            raise InvalidArgument(f"invalid upload: the content of layer {blob.digest} has another digest")

    async def _next(self) -> bytes:
        if not (data := self._pending or await anext(self._chunks, b"")):
            raise InvalidArgument("invalid upload: it ends early")
        return data

    async def _decompressed(self, chunks: AsyncIterator[bytes]) -> AsyncIterator[bytes]:
        decompressor = Decompressor()
        is_last = False
        try:
            while not is_last:
                chunk = await anext(chunks, b"")
                is_last = not chunk
                for data in decompressor.feed(chunk):
                    yield data
                    await asyncio.sleep(0)  # a small chunk can hold a lot
        except ValueError as error:
            raise InvalidArgument(f"invalid upload: {error}") from None


class Upload(Push):
    """One upload under the name `name`."""

    ORIGIN = "the client's Engine"

    def __init__(
        self, context: ApiContext, ports: ImagePorts, name: str, emit: Emit, body: AsyncIterator[bytes]
    ) -> None:
        super().__init__(context, ports, name, emit)
        self._body = BodyReader(body)

    async def _collect(
        self, state: ClusterState, only: Sequence[str], sources: Sequence[str], *, dry_run: bool
    ) -> Exports:
        try:
            header = decoding.from_json(await self._body.line(), _Header)
            configs = {data: parse_config(data) for data in header.configs}
        except (ValueError, RecursionError) as error:
            raise InvalidArgument(f"invalid upload: {error}") from None
        blobs = reusable_layers(state, self._store) | {
            digest: Blob(digest, size) for digest, size in header.layers.items()
        }
        exports: Exports = []
        for data, config in configs.items():
            digests = config.rootfs.diff_ids
            if len(digests) > MAX_LAYERS or not all(map(DIGEST.fullmatch, digests)):
                raise InvalidArgument(f"invalid upload: an image needs at most {MAX_LAYERS} SHA-256 layers")
            if not _is_platform(config.platform):
                raise InvalidArgument("invalid upload: an image has no valid platform")
            if not dry_run and (absent := next((one for one in digests if one not in blobs), None)):
                raise FailedPrecondition(f"layer {absent} is not in the cluster any more: push again")
            image = Image(
                id=hashlib.sha256(data).hexdigest(),
                os=config.os,
                architecture=config.architecture,
                config_size=len(data),
                layers=tuple(blobs.get(digest, Blob(digest, 0)) for digest in digests),
            )
            exports.append((None, {config.platform: image}))
        if header.layers.keys() - {one for config in configs.values() for one in config.rootfs.diff_ids}:
            raise InvalidArgument("invalid upload: it has a layer that none of its images lists")
        if not dry_run:
            for blob in (blobs[digest] for digest in header.layers):
                await self._store.write(blob, self._body.blob(blob))
            for data in configs:
                await self._store.write(
                    Blob(f"sha256:{hashlib.sha256(data).hexdigest()}", len(data)), _once(data)
                )
        return exports


def _is_platform(text: str) -> bool:
    try:
        return len(text) <= _MAX_PLATFORM_LENGTH and platforms.parse(text) == text
    except ValueError:
        return False


async def _once(data: bytes) -> AsyncIterator[bytes]:
    yield data
