"""The ext4 file system on a primary. Its directory `data` is bound onto the Engine's volume.

Whatever can wait for the device runs in a child process. A thread that waits for a frozen device would keep
the daemon from exiting, and so from being restarted to resume it.
"""

import logging
import os
import re
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from swarmpy.adapters.volumes import process
from swarmpy.adapters.volumes.confine import BASIS_DIRECTORY
from swarmpy.features.replication.adapter import drbd, programs
from swarmpy.features.replication.port import ReplicaError

logger = logging.getLogger(__name__)

_MKFS = ("-q", "-F", "-T", "default", "-b", "4096", "-m", "0")
_FEATURES = (
    "none,has_journal,ext_attr,resize_inode,dir_index,filetype,extent,64bit,flex_bg,sparse_super,large_file,"
    "huge_file,dir_nlink,extra_isize,metadata_csum"
)
"""Debian 12's defaults, because any node may get the other copy.

Debian 13 adds `orphan_file`, which needs Linux 5.15 after a crash, and e2fsprogs 1.47 for a check.
"""
_ZEROED = "nodiscard,lazy_itable_init=1,lazy_journal_init=1"
"""The storage is zeroed already. Zeroing it through a loop device would punch holes into the reservation."""
_MOUNT_OPTIONS = "noinit_itable,nodiscard,errors=remount-ro"
_HAS_FILE_SYSTEM = 'od -An -tx1 -j1080 -N2 "$1"'
_EXT4_MAGIC = ["53", "ef"]
_RECORDED_ERROR = re.compile(r"^Filesystem state:.* with errors$|^Journal errno:", re.MULTILINE)
_REPAIR = 'e2fsck -f -p "$1" >&2 || [ $? -lt 4 ]'
"""Makes only the repairs that need no decision. A status below 4 means that no error is left."""
_PREPARE = """cd "$1"
if [ -d old ] && [ ! -d data ]; then mv next data; fi
if [ ! -s size ]; then mkdir -p -m 755 data; echo "$2" >size; sync -f .; fi
rm -rf old next
cat size"""
"""Completes a new file system, or an interrupted `replace`."""
_RSYNC = (
    "rsync", "--archive", "--hard-links", "--acls", "--xattrs", "--numeric-ids", "--modify-window=-1",
    "--sparse", "--delete-before", "--checksum", f"{BASIS_DIRECTORY}/", "./",
)  # fmt: skip
"""The copy compares checksums, because a write through `mmap` may not update a file's time."""
_VANISHED = 24


async def _shell(script: str, *arguments: str | int | Path) -> str:
    return await programs.run("sh", "-ec", script, "sh", *arguments)


async def copy(source: Path, target: Path) -> None:
    """Make `target` equal to `source`, durably. Raises VolumeError or ReplicaError."""
    unlink = ("find", ".", "!", "-type", "d", "-links", "+1", "-delete")  # rsync never separates hard links
    for command in (unlink, ("sh", "-c", 'umask 0; exec "$@"', "sh", *_RSYNC)):
        async with process.run(target, *command, writable=True, basis=source) as child:
            if failure := await child.failure((0, _VANISHED)):
                raise ReplicaError(failure)
    await programs.run("sync", "--file-system", target)


@dataclass(frozen=True, slots=True)
class FileSystem:
    """The file system on the DRBD device `minor`, whose top directory is mounted at `root`."""

    minor: int
    root: Path

    @property
    def device(self) -> Path:
        """The device's path."""
        return Path(f"/dev/drbd{self.minor}")

    @property
    def number(self) -> int:
        """The device's number."""
        return os.makedev(drbd.MAJOR, self.minor)

    @property
    def data(self) -> Path:
        """The directory of the volume's files."""
        return self.root / "data"

    def device_size(self) -> int:
        """Return the bytes on which the two copies have agreed."""
        return int(Path("/sys/block", self.device.name, "size").read_text()) * 512

    def error_count(self) -> int:
        """Return the errors since the last repair, or 0 unless it is mounted. This reads no disk."""
        try:
            return int(Path("/sys/fs/ext4", self.device.name, "errors_count").read_text())
        except OSError:
            return 0

    def is_at(self, path: Path) -> bool:
        """Return whether the file system is mounted at `path`."""
        try:
            return path.stat().st_dev == self.number
        except FileNotFoundError:
            return False

    async def format(self) -> None:
        """Make the file system, unless there is one. mkfs writes the superblock last."""
        if (await _shell(_HAS_FILE_SYSTEM, self.device)).split() != _EXT4_MAGIC:
            await programs.run("mkfs.ext4", *_MKFS, "-O", _FEATURES, "-E", _ZEROED, self.device)

    async def has_errors(self) -> bool:
        """Return whether a kernel has recorded an error in the file system. A crash records none."""
        return bool(_RECORDED_ERROR.search(await programs.run("dumpe2fs", "-h", self.device)))

    async def repair(self) -> None:
        """Check the unmounted file system if it has errors, as a host does when it boots.

        A failure raises nothing, because the files cannot be exported unless it is mounted.
        """
        try:
            if await self.has_errors():
                logger.warning("checking a replicated file system with errors: device=%s", self.device)
                await _shell(_REPAIR, self.device)
                logger.info("replicated file system repaired: device=%s", self.device)
        except ReplicaError as error:
            logger.warning("cannot repair a replicated file system: device=%s error=%s", self.device, error)

    async def open(self) -> int:
        """Mount the file system at `root`, and return the size that it was made or last grown for."""
        if not self.is_at(self.root):
            await self.repair()
            self.root.mkdir(exist_ok=True)
            await programs.run("mount", "-t", "ext4", "-o", _MOUNT_OPTIONS, self.device, self.root)
        return int(await _shell(_PREPARE, self.root, self.device_size()))

    async def bind(self, directory: Path) -> None:
        """Show the volume's files in `directory`, and record on both copies that they have been in use."""
        script = 'if [ ! -e "$1/used" ]; then touch "$1/used"; sync -f "$1"; fi; mount --bind "$1/data" "$2"'
        await _shell(script, self.root, directory)

    async def was_used(self) -> bool:
        """Return whether `bind` has ever been called, on any node."""
        return "used" in (await programs.run("ls", self.root)).split()

    async def unmount(self, path: Path) -> None:
        """Unmount the file system from `path`, if it is mounted there."""
        while self.is_at(path):
            await programs.run("umount", path)

    async def close(self) -> None:
        """Unmount the file system from `root`, also in the namespaces that got a copy of that mount."""
        await self.unmount(self.root)
        with suppress(OSError):  # the disk may have failed
            self.root.rmdir()

    async def grow(self) -> int:
        """Grow the file system to the size of the device, and return that size."""
        if await self.has_errors():
            raise ReplicaError("a damaged file system cannot grow: see 'swarmpy status'")
        size = self.device_size()
        await programs.run("resize2fs", self.device, f"{size >> 10}K")
        await _shell('cd "$1"; echo "$2" >size.new; sync -f .; mv size.new size; sync -f .', self.root, size)
        return size

    async def replace(self, source: Path, directory: Path) -> None:
        """Atomically replace the volume's files, which are shown in `directory`, with a copy of `source`."""
        await _shell('cd "$1"; rm -rf next; mkdir next', self.root)
        try:
            await copy(source, self.root / "next")
            await self.unmount(directory)
            await _shell('cd "$1"; mv data old; mv next data; sync -f .', self.root)
        finally:
            await self.open()
            if not self.is_at(directory):
                await self.bind(directory)
