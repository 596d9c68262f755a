"""Finds, reads and writes the manifests in a repository (model/snapshots.py)."""

from collections.abc import AsyncIterator, Iterable, Sequence
from contextlib import aclosing

import msgspec

from swarmpy.features.snapshots.port.restic import IncompleteListingError, Restic, ResticError
from swarmpy.migrations.manifests import with_stacks
from swarmpy.model import decoding
from swarmpy.model.objects import Repository
from swarmpy.model.snapshots import MANIFEST, MANIFEST_FILE, Manifest, ResticSnapshot, host_of
from swarmpy.state.cluster_state import ClusterState

MAX_MANIFEST_BYTES = 64 << 20


def manifests(stored: Iterable[ResticSnapshot]) -> list[ResticSnapshot]:
    """Return the manifests in a listing, in its order."""
    return [item for item in stored if MANIFEST in item.tags]


async def tolerant_listing(
    restic: Restic, repository: Repository, host: str, *, needs: str | None = None
) -> list[ResticSnapshot]:
    """List a cluster's restic snapshots for a purpose that removes none. Raises ResticError.

    A snapshot that cannot be read is listed without tags, so that a damaged file does not stop all backups.
    With `needs`, that is accepted only if the newest readable manifest is the one with this ID.
    """
    try:
        return await restic.snapshots(repository, host)
    except IncompleteListingError as error:
        newest = manifests(error.readable)[-1:]
        if needs is not None and not (needs and newest and newest[0].id.startswith(needs)):
            raise
        return [*(ResticSnapshot(id=key, time=0, host=host) for key in error.unreadable), *error.readable]


async def forget_in_order(
    restic: Restic, repository: Repository, stored: Sequence[ResticSnapshot], doomed: Sequence[str]
) -> None:
    """Remove restic snapshots: the manifests first, and only then the others. Raises ResticError."""
    first = {item.id for item in manifests(stored)}
    await restic.forget(repository, [key for key in doomed if key in first])
    await restic.forget(repository, [key for key in doomed if key not in first])


async def read_manifest(
    restic: Restic, repository: Repository, restic_id: str, state: ClusterState | None = None
) -> Manifest:
    """Read a manifest. Without the cluster's `state`, an entry's stack may be unknown. Raises ResticError."""
    data = bytearray()
    async with aclosing(restic.dump(repository, restic_id, f"/{MANIFEST_FILE}")) as chunks:
        async for chunk in chunks:
            data += chunk
            if len(data) > MAX_MANIFEST_BYTES:
                break
    try:
        manifest = decoding.from_json(data, Manifest)
    except (msgspec.MsgspecError, UnicodeDecodeError, RecursionError) as error:
        raise ResticError(f"restic snapshot {restic_id[:8]} has no valid manifest: {error}") from None
    return with_stacks(state, manifest) if state else manifest


async def write_manifest(restic: Restic, repository: Repository, manifest: Manifest) -> str:
    """Store a manifest, and return its restic ID. Raises ResticError."""
    data = msgspec.json.format(msgspec.json.encode(manifest)) + b"\n"
    host = host_of(manifest.cluster_id)
    return await write_file(
        restic, repository, MANIFEST_FILE, data, host, manifest.tags, time=manifest.taken_at
    )


async def write_file(
    restic: Restic,
    repository: Repository,
    name: str,
    data: bytes,
    host: str,
    tags: Sequence[str],
    *,
    time: int = 0,
) -> str:
    """Store one small file as a restic snapshot, and return its ID. Raises ResticError."""

    async def chunks() -> AsyncIterator[bytes]:
        yield data

    return (await restic.backup_stream(repository, name, chunks(), host=host, tags=tags, time=time)).id
