"""A copy's two backing files, for its data and for DRBD's metadata, and their loop devices. All calls block.

The data file is a plain ext4 image, so it can be mounted without DRBD in an emergency.
"""

import errno
import fcntl
import mmap
import os
import re
import struct
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from swarmpy.adapters.volumes.files import sync_directory
from swarmpy.features.replication.adapter import attributes
from swarmpy.features.replication.adapter.space import metadata_size

DATA = "data.img"
METADATA = "metadata.img"
_SET_CAPACITY = 0x4C07
_CONFIGURE = 0x4C0A
_GET_FREE = 0x4C82
_AUTOCLEAR = 4
_DIRECT_IO = 16
_LOOP_CONFIG = struct.Struct("=II52xI240x")
"""struct loop_config: the file, the sector size and the flags."""
_SECTOR_BYTES = 512
_FIRST_SYNCHRONOUS_KERNEL = (6, 1)
"""Older kernels ignore a file's synchronous attribute in the direct writes of a loop device."""


def reserve(directory: Path, size: int) -> None:
    """Allocate every block of both files, and tell their loop devices of a new size."""
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    for name, length in ((METADATA, metadata_size(size)), (DATA, size)):
        file = os.open(directory / name, os.O_RDWR | os.O_CREAT, 0o600)
        try:
            before = os.fstat(file).st_size
            try:
                os.posix_fallocate(file, 0, length)
            except OSError:
                os.ftruncate(file, before)
                raise
            os.fsync(file)
        finally:
            os.close(file)
        for device in _loop_devices(directory / name):
            with device.open("rb") as opened:
                fcntl.ioctl(opened, _SET_CAPACITY)
    for path in (directory, directory.parent, directory.parent.parent):
        sync_directory(path)


def _loop_devices(path: Path) -> Iterator[Path]:
    for entry in Path("/sys/block").glob("loop*/loop/backing_file"):
        with suppress(OSError):  # it was released meanwhile
            if entry.read_text().rstrip("\n") == str(path.resolve()):
                yield Path("/dev", entry.parts[3])


def _is_kernel_suitable() -> bool:
    kernel = tuple(int(number) for number in re.findall(r"\d+", os.uname().release)[:2])
    return kernel >= _FIRST_SYNCHRONOUS_KERNEL


def advice() -> str:
    """Return what this node must change if `data_device` is not synchronous."""
    if not _is_kernel_suitable():
        return "its kernel is too old, so install Linux 6.1 or later"
    return "its Engine's data directory must be on ext4 or XFS, on a disk with 512-byte sectors"


def would_be_synchronous(directory: Path) -> bool:
    """Predict whether `data_device` would be synchronous for a file in the directory.

    No loop device is used for the test.
    """
    if not _is_kernel_suitable():
        return False
    with tempfile.TemporaryFile(dir=directory) as file, mmap.mmap(-1, _SECTOR_BYTES) as aligned_sector:
        try:
            fcntl.fcntl(file, fcntl.F_SETFL, os.O_DIRECT)
            os.write(file.fileno(), aligned_sector)
        except OSError as error:
            if error.errno != errno.EINVAL:
                raise
            return False
        return attributes.change(Path(f"/proc/self/fd/{file.fileno()}"), attributes.SYNCHRONOUS, on=True)


@contextmanager
def data_device(path: Path) -> Iterator[tuple[Path, bool]]:
    """Yield a loop device for the file, and whether each of its writes is durable once it has completed.

    Durable writes need direct I/O, because the loop device would otherwise wait for the disk after every
    page. The answer can be trusted only on `SAFE_FILE_SYSTEMS`: Btrfs may complete a write before it has
    stored where the data is.
    """
    if _is_kernel_suitable() and attributes.change(path, attributes.SYNCHRONOUS, on=True):
        with loop_device(path, os.O_SYNC) as device:  # the flag covers requests to write zeroes
            if int(Path("/sys/block", device.name, "loop/dio").read_text()):
                yield device, True
                return
    attributes.change(path, attributes.SYNCHRONOUS, on=False)
    with loop_device(path) as device:
        yield device, False


@contextmanager
def loop_device(path: Path, flags: int = 0) -> Iterator[Path]:
    """Yield a loop device for the file. The kernel releases it when its last user has closed it.

    It bypasses the page cache where it can, and ignores discards, which would give reserved space back.
    """
    with (
        os.fdopen(os.open(path, os.O_RDWR | flags), "r+b") as file,
        Path("/dev/loop-control").open("rb") as control,
    ):
        config = _LOOP_CONFIG.pack(file.fileno(), _SECTOR_BYTES, _AUTOCLEAR | _DIRECT_IO)
        while True:
            device = Path(f"/dev/loop{fcntl.ioctl(control, _GET_FREE)}")
            with device.open("r+b") as opened:
                try:
                    fcntl.ioctl(opened, _CONFIGURE, config)
                except OSError as error:
                    if error.errno == errno.EBUSY:  # another program took it first
                        continue
                    raise
                Path("/sys/block", device.name, "queue/discard_max_bytes").write_text("0")
                yield device
                return
