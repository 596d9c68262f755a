"""Creates folders, files from a git commit, and links in a volume that stands in for a project's path.

All functions block.
"""

import fcntl
import hashlib
import os
import stat
from contextlib import ExitStack, suppress
from pathlib import Path
from tempfile import TemporaryDirectory

from swarmpy.adapters.volumes import shipped
from swarmpy.adapters.volumes.files import is_empty
from swarmpy.model import bundles
from swarmpy.plan.agent.tasks.mounts import VolumeFolders

_COMMIT = "/commit"
"""The owner name under which the files from a git commit are stamped (see stamps.py). No service can have
this name.
"""
_FLAGS = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
"""Running tasks may put links in the volume, so each directory is opened from its parent's descriptor."""


def create(mountpoint: str, wanted: VolumeFolders) -> None:
    """Create the volume's missing folders. Whatever a task has put at a folder's path stays as it is.

    A new, empty volume also gets its committed files and placeholders. Raises OSError.
    """
    root = os.open(mountpoint, _FLAGS)
    try:
        fcntl.flock(root, fcntl.LOCK_EX)  # no other task may start while the files are incomplete
        found = os.fstat(root)
        if (found.st_uid, stat.S_IMODE(found.st_mode)) == (0, 0o755) and is_empty(root):
            _hand_over(root, wanted)
            entries = bundles.unpack(wanted.committed) if wanted.committed else []
            entries += (bundles.Entry(path=path, data=data) for path, data in wanted.placeholders)
            for entry in (one for one in entries if one.kind != "directory"):
                with suppress(NotADirectoryError, FileExistsError):  # a running task has created it
                    _create_file(root, entry, wanted)
        for path in wanted.paths:
            with suppress(NotADirectoryError), ExitStack() as opened:  # a file or a link may be in its place
                _open_path(root, path.split("/"), wanted, opened)
    finally:
        os.close(root)


def update(volume: Path, wanted: VolumeFolders, mount_points: set[str]) -> None:
    """Bring the committed files up to date, as shipped.py does with an image's. Raises OSError."""
    version = hashlib.sha256(b"".join(wanted.committed)).hexdigest()
    if shipped.image_of(volume, _COMMIT) != version:
        with TemporaryDirectory(prefix="swarmpy-commit-", dir=volume.parent) as staging:
            os.chmod(staging, 0o755)  # noqa: S103  as a new volume is
            create(staging, wanted)
            shipped.update(Path(staging), volume, version, _COMMIT, mount_points=mount_points)


def link(mountpoint: str, path: str, destination: str) -> None:
    """Make `path` in the volume a symbolic link to `destination`.

    An existing link or empty file is deleted. Anything else at that path is renamed and kept: the link stands
    in for a mount, and a mount would only have hidden it.
    """
    *parents, name = path.split("/")
    with ExitStack() as opened:
        root = os.open(mountpoint, _FLAGS)
        opened.callback(os.close, root)
        fcntl.flock(root, fcntl.LOCK_EX)
        directory = _open_path(root, parents, VolumeFolders(""), opened)
        with suppress(FileNotFoundError):
            found = os.lstat(name, dir_fd=directory)
            is_link = stat.S_ISLNK(found.st_mode)
            if is_link and os.readlink(name, dir_fd=directory) == destination:
                return
            if is_link or (stat.S_ISREG(found.st_mode) and not found.st_size):
                os.unlink(name, dir_fd=directory)
            else:
                hidden = f"{name}.hidden-{found.st_ctime_ns}"
                os.rename(name, hidden, src_dir_fd=directory, dst_dir_fd=directory)
        os.symlink(destination, name, dir_fd=directory)


def _open_path(root: int, names: list[str], wanted: VolumeFolders, opened: ExitStack) -> int:
    """Create the missing directories of a path, and return the last one's descriptor."""
    directory = root
    for name in names:
        is_new = False
        with suppress(FileExistsError):
            os.mkdir(name, dir_fd=directory)
            is_new = True
        directory = os.open(name, _FLAGS, dir_fd=directory)
        opened.callback(os.close, directory)
        if is_new:
            _hand_over(directory, wanted)
    return directory


def _create_file(root: int, entry: bundles.Entry, wanted: VolumeFolders) -> None:
    """Create a symbolic link, or a file that any user may write to.

    Files are writable because an empty file is often a placeholder for a log or a database.
    """
    *parents, name = entry.path.split("/")
    with ExitStack() as opened:
        directory = _open_path(root, parents, wanted, opened)
        if entry.kind == "link":
            os.symlink(entry.data, name, dir_fd=directory)
            return
        descriptor = os.open(name, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=directory)
        with open(descriptor, "wb") as file:
            file.write(entry.data)
            os.fchown(descriptor, wanted.uid, wanted.gid)
            os.fchmod(descriptor, 0o666 | entry.mode)


def _hand_over(directory: int, wanted: VolumeFolders) -> None:
    """Give a directory to the container's user.

    Any user may write, because an image often changes its user only after it has started.
    """
    os.fchown(directory, wanted.uid, wanted.gid)
    os.fchmod(directory, 0o777)


def create_for_scratch(path: Path) -> None:
    """Create the folder `path` on the node, with its parents, unless the path exists.

    Any user may write to the new folder, because only the image knows which user the task will write as.
    """
    for directory in (*reversed(path.parents), path):
        with suppress(FileExistsError):
            directory.mkdir()
            directory.chmod(0o777 if directory == path else 0o755)
