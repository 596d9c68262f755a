"""The cluster's own part of a snapshot: its state as a backup file, and a tar archive of the images in use.

The backup's passphrase is the repository's password, so a restore needs nothing else, not even with autolock.
Everything here raises ResticError or ClusterError.
"""

import asyncio
import hashlib
import tarfile
from collections.abc import AsyncGenerator, AsyncIterator, Awaitable, Callable, Sequence
from contextlib import aclosing

from swarmpy.features.images.port import BlobStore
from swarmpy.features.images.streams import read_blob, verified
from swarmpy.features.snapshots.port.restic import Restic, ResticError
from swarmpy.features.snapshots.streams.repository import manifests, tolerant_listing, write_file
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import Blob, Image, Repository
from swarmpy.model.snapshots import SHORT_ID_LENGTH, SavedCluster
from swarmpy.pki.backup import DEFAULT_COST, LEAST_COST, BackupError
from swarmpy.plan import images
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import backup_file

STATE_FILE, IMAGES_FILE = "cluster.backup", "images.tar"


def images_in_use(state: ClusterState) -> list[Image]:
    """Return the pushed images that a prune would keep."""
    unused = {image.id for image in images.unused(state)}
    return [image for image in state.images if image.id not in unused]


def _passphrase(repository: Repository) -> str:
    """Return the repository's password as restic reads it, without surrounding white space."""
    return repository.password.strip()


async def save_cluster(
    restic: Restic,
    repository: Repository,
    state: ClusterState,
    blobs: BlobStore | None,
    *,
    host: str,
    tags: tuple[str, ...],
    now: int,
    salt: bytes,
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Store the state and then the images. Returns the restic IDs, and the errors of images that are
    missing or do not fit, which must not keep the rest from being stored.
    """
    cost = LEAST_COST if repository.is_built_in else DEFAULT_COST
    data = await asyncio.to_thread(backup_file.write, state, now, _passphrase(repository), salt, cost)
    saved = [await write_file(restic, repository, STATE_FILE, bytes(data), host, tags)]
    needed = images_in_use(state)
    stored = blobs.digests() if blobs else set()
    complete = [image for image in needed if stored.issuperset(blob.digest for blob in image.blobs)]
    errors = [
        f"image {image.name} ({image.id[:12]}): the leader has no copy; see 'swarmpy image ls'"
        for image in needed
        if image not in complete
    ]
    wanted = [Blob(*one) for one in sorted(images.blob_sizes(complete).items())]
    if blobs and wanted:
        try:
            with blobs.hold():
                saved.append(await _save_images(restic, repository, blobs, wanted, host, tags))
        except ResticError as error:
            errors.append(f"the pushed images: {error}")
    return tuple(saved), tuple(errors)


async def _save_images(
    restic: Restic,
    repository: Repository,
    store: BlobStore,
    blobs: Sequence[Blob],
    host: str,
    tags: tuple[str, ...],
) -> str:
    """Store the pushed images' blobs as one archive, and return its restic snapshot's ID.

    The same blobs are not read again if a manifest lists their archive. Any other may be truncated.
    """
    content = "images=" + hashlib.sha256("".join(blob.digest for blob in blobs).encode()).hexdigest()[:32]
    listing = await tolerant_listing(restic, repository, host)
    listed = {key for manifest in manifests(listing)[-1:] for key in manifest.values("uses")}
    for earlier in listing:
        if content in earlier.tags and earlier.id[:SHORT_ID_LENGTH] in listed:
            return earlier.id
    async with aclosing(pack_blobs(store, blobs)) as chunks:
        saved = await restic.backup_stream(
            repository, IMAGES_FILE, chunks, host=host, tags=(*tags, content), background=True
        )
    return saved.id


async def pack_blobs(store: BlobStore, blobs: Sequence[Blob]) -> AsyncGenerator[bytes]:
    """Yield a tar archive with the file sha256/HEX for each blob."""
    for blob in blobs:
        entry = tarfile.TarInfo(blob.digest.replace(":", "/"))
        entry.size = blob.size
        yield entry.tobuf(tarfile.GNU_FORMAT)  # one block, whatever the size
        async with aclosing(read_blob(store, blob)) as chunks:
            async for data in chunks:
                yield data
        yield bytes(-blob.size % tarfile.BLOCKSIZE)
    yield bytes(2 * tarfile.BLOCKSIZE)


async def load_state(restic: Restic, repository: Repository, saved: SavedCluster) -> backup_file.Backup:
    """Read the cluster state of a snapshot."""
    data = bytearray()
    async with aclosing(restic.dump(repository, saved.restic_ids[0], f"/{STATE_FILE}")) as chunks:
        async for chunk in chunks:
            data += chunk
            if len(data) > backup_file.MAX_BYTES:
                raise FailedPrecondition(
                    "the snapshot's cluster state is too large: choose another with --at"
                )
    try:
        return await asyncio.to_thread(backup_file.read, data, _passphrase(repository))
    except BackupError as error:
        raise FailedPrecondition(
            f"cannot open the snapshot's cluster state, which needs the password that took it: {error}"
        ) from None


async def load_images(
    restic: Restic,
    repository: Repository,
    saved: SavedCluster,
    wanted: dict[str, int],
    store: BlobStore,
    progress: Callable[[int], Awaitable[None]],
) -> None:
    """Store those of the `wanted` blobs (sizes by digest) that the snapshot has. The caller holds `store`."""
    if len(saved.restic_ids) < 2 or store.digests().issuperset(wanted):
        return
    async with aclosing(restic.dump(repository, saved.restic_ids[1], f"/{IMAGES_FILE}")) as chunks:
        await unpack_blobs(chunks, wanted, store, progress)


async def unpack_blobs(
    chunks: AsyncIterator[bytes],
    wanted: dict[str, int],
    store: BlobStore,
    progress: Callable[[int], Awaitable[None]],
) -> None:
    """Store the blobs of an archive, each only if it is `wanted` and has its digest."""
    reader = _Reader(chunks, progress)
    while True:
        header = await reader.read(tarfile.BLOCKSIZE)
        if not any(header):  # a block of zeros ends the archive
            break
        try:
            entry = tarfile.TarInfo.frombuf(header, "ascii", "replace")
        except tarfile.HeaderError:
            raise _damaged() from None
        blob = Blob(entry.name.replace("/", ":"), entry.size)
        if wanted.get(blob.digest) != blob.size:
            raise _damaged()
        async with aclosing(verified(blob, reader.take(blob.size))) as content:
            await store.write(blob, content)
        await reader.read(-blob.size % tarfile.BLOCKSIZE)


def _damaged() -> FailedPrecondition:
    return FailedPrecondition("the snapshot's images are damaged: choose an earlier snapshot with --at")


class _Reader:
    """Cuts a stream into pieces of given lengths. `progress` gets the bytes received so far."""

    def __init__(self, chunks: AsyncIterator[bytes], progress: Callable[[int], Awaitable[None]]) -> None:
        self._chunks = chunks
        self._progress = progress
        self._rest = b""
        self._received = 0

    async def take(self, size: int) -> AsyncGenerator[bytes]:
        while size:
            if not self._rest:
                self._rest = await anext(self._chunks, b"")
                if not self._rest:
                    raise _damaged()
                self._received += len(self._rest)
                await self._progress(self._received)
            data = self._rest[:size]
            self._rest = self._rest[size:]
            size -= len(data)
            yield data

    async def read(self, size: int) -> bytes:
        return b"".join([data async for data in self.take(size)])
