"""Incremental copies of a directory by two confined rsync processes that talk over a `CopyLink`.

The receiver is rsync's client and the sender its server. Neither takes arguments from the other, so their
common options are part of the stream protocol: nodes of different versions must agree on them.
"""

import re
import tempfile
from pathlib import Path

from swarmpy.adapters.volumes import files
from swarmpy.adapters.volumes.confine import BASIS_DIRECTORY
from swarmpy.adapters.volumes.process import Child, run
from swarmpy.model.rsync import REQUIREMENT, is_suitable
from swarmpy.model.streams.volumes import Pass
from swarmpy.ports import MAX_CHUNK_BYTES, CopyLink, VolumeError
from swarmpy.streams.task_group import TaskGroup

_COMMON = (
    "--archive", "--hard-links", "--acls", "--xattrs", "--numeric-ids", "--modify-window=-1", "--inplace",
)  # fmt: skip
_BY_PASS = {Pass.PRECOPY: "--sparse", Pass.DIFFERENCE: "--sparse", Pass.VERIFY: "--checksum"}
"""With --inplace and --sparse, some versions keep the old bytes where a file now ends in zeros. The last
pass therefore goes without --sparse, and repairs that like any other difference.
"""
_SERVER = ("rsync", "--server", "--sender", "-e.iLsfxCIvu")
"""-e lists the protocol extensions of the client, here those of the oldest suitable version."""
_CLIENT = (
    "sh", "-c", 'umask 0; exec rsync "$@" 3<&0 4>&1 </dev/null >&2', "sh",
    "--rsh=sh -c 'exec 5<&0; cat <&5 >&4 & exec cat <&3 4>&- 5<&-'",
    "--blocking-io", "--delete", "--info=progress2", "--no-human-readable",
)  # fmt: skip
"""A client talks only to a remote shell. This one connects it to the standard input and output instead.

Without /proc, rsync cannot change the mode of a FIFO, socket or device, so it must create them with no umask.
"""
_PROGRESS = re.compile(rb"\r *(\d+) +\d+%[^\r\n]*?\d+:\d\d:\d\d *(?:\(xfr[^)]*\))?")
_PARTIAL, _VANISHED = 23, 24
"""Exit statuses for files that could not be copied, as happens to those that change meanwhile."""
_MAX_LENGTH_RATIO, _HARMLESS_HOLE_BYTES = 4, 1 << 30
"""rsync reads the holes of sparse files and tar skips them. Beyond these bounds, tar is faster."""


async def check(source: Path | None = None) -> str:
    """Return why rsync cannot be used on this node, or should not be for `source`, or else ""."""
    try:
        async with run(Path(tempfile.gettempdir()), "rsync", "--version") as rsync:
            version = await rsync.stdout.read()
    except VolumeError:
        version = b""
    if not is_suitable(version.decode(errors="replace")):
        return f"{REQUIREMENT} is not installed"
    if source is not None:
        length = await files.disk_usage(source, apparent=True) - _HARMLESS_HOLE_BYTES
        if length > 0 and length > _MAX_LENGTH_RATIO * await files.disk_usage(source):
            return "the volume consists mostly of the holes of sparse files"
    return ""


async def send(directory: Path, link: CopyLink, kind: Pass) -> None:
    """Run the source's end of a pass. Raises VolumeError."""
    async with run(directory, *_SERVER, *_COMMON, _BY_PASS[kind], ".", "./") as rsync:
        if failure := await _converse(rsync, link, kind):
            raise VolumeError(f"cannot read the volume: {failure}")


async def receive(directory: Path, link: CopyLink, kind: Pass, basis: Path | None = None) -> None:
    """Run the target's end of a pass. What `basis` has already is not transferred. Raises VolumeError."""

    def take_progress(output: bytes) -> bytes:
        if counts := _PROGRESS.findall(output):
            link.report(int(counts[-1]))
        return _PROGRESS.sub(b"", output)

    if kind is Pass.DIFFERENCE:
        await _remove_extra_links(directory)
    # Without --ignore-times, rsync copies a file that looks unchanged from the basis with its holes filled.
    reuse = (f"--copy-dest={BASIS_DIRECTORY}", "--ignore-times") if basis else ()
    command = (*_CLIENT, *_COMMON, _BY_PASS[kind], *reuse, "source:./", "./")
    async with run(directory, *command, writable=True, basis=basis, error_filter=take_progress) as rsync:
        if failure := await _converse(rsync, link, kind):
            raise VolumeError(f"cannot write the copy: {failure}")
    if (
        kind is not Pass.DIFFERENCE
    ):  # after a precopy too, which leaves less to flush while the tasks are down
        await files.flush(directory)


async def _remove_extra_links(directory: Path) -> None:
    """Leave each file one name. rsync never separates hard links, though the source may have done so."""
    command = ("find", ".", "!", "-type", "d", "-links", "+1", "-delete")
    async with run(directory, *command, writable=True) as find:
        if failure := await find.failure():
            raise VolumeError(f"cannot write the copy: {failure}")


async def _converse(rsync: Child, link: CopyLink, kind: Pass) -> str:
    """Connect the process to the link until both directions have ended, and return its error message."""

    async def read() -> None:
        while data := await link.read():
            await rsync.write(data)
        rsync.stdin.close()

    async def write() -> None:
        while data := await rsync.stdout.read(MAX_CHUNK_BYTES):
            await link.write(data)
        await link.write(b"")

    try:
        async with TaskGroup() as group:
            group.create_task(read())
            group.create_task(write())
    except ExceptionGroup as errors:
        raise errors.exceptions[0] from None
    return await rsync.failure((0,) if kind is Pass.VERIFY else (0, _PARTIAL, _VANISHED))
