"""Sends one file or directory of a snapshot as a tar archive. No link is followed."""

import stat
import tarfile
from contextlib import aclosing

from swarmpy.api.resources.volumes import Output
from swarmpy.features.snapshots.api.volume_restores import restic_errors
from swarmpy.features.snapshots.plan.files import Place
from swarmpy.features.snapshots.port.restic import Restic, StoredFile
from swarmpy.features.snapshots.streams.gateway import storage_of
from swarmpy.model.errors import InvalidArgument, NotFound
from swarmpy.model.snapshots import SavedVolume, within
from swarmpy.plan.volume_lifecycle.sources import restore_from
from swarmpy.plan.volumes.saved import short_time
from swarmpy.state.cluster_state import ClusterState


async def send_path(
    restic: Restic, state: ClusterState, entry: SavedVolume, place: Place, output: Output
) -> None:
    """The archive's members have their paths in the snapshot. Raises ClusterError."""
    repository = within(await storage_of(restic.gateway, state, restore_from(entry, "")), entry.directory)
    when = f"the snapshot of {short_time(entry.taken_at)}"
    with restic_errors():
        found = await restic.stat(repository, entry.restic_id, place.stored_path)
        if found is None:
            raise NotFound(
                f"{when} has no {place.path}: choose an earlier time, or a path that has no symbolic link"
            )
        if not (stat.S_ISDIR(found.mode) or stat.S_ISREG(found.mode)):
            raise InvalidArgument(
                f"{place.path} is a symbolic link or a special file in {when}: name a file or a directory"
            )
        member = _member(place.stored_path, found)
        output.response.headers.update(
            {
                "X-Swarmpy-Snapshot": entry.part.snapshot_id,
                "X-Swarmpy-Taken-At": short_time(entry.taken_at),
                "X-Swarmpy-Depth": str(place.stored_path.count("/")),
                "X-Swarmpy-Size": "" if member.isdir() else str(member.size),
            }
        )
        async with aclosing(restic.dump(repository, entry.restic_id, place.stored_path)) as chunks:
            first = await anext(chunks, b"")  # until something is sent, an error has a message
            await output.write(member.tobuf(tarfile.PAX_FORMAT) + first)
            async for chunk in chunks:
                await output.write(chunk)
    if member.isreg():  # restic ends the archive of a directory
        await output.write(bytes(-member.size % tarfile.BLOCKSIZE + 2 * tarfile.BLOCKSIZE))


def _member(path: str, found: StoredFile) -> tarfile.TarInfo:
    member = tarfile.TarInfo(path.removeprefix("/"))
    member.mode, member.uid, member.gid = stat.S_IMODE(found.mode), found.uid, found.gid
    member.mtime = found.mtime
    if stat.S_ISDIR(found.mode):
        member.type = tarfile.DIRTYPE
    else:
        member.size = found.size
    return member
