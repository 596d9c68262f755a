"""Streaming tar archives for `swarmpy cp`: packs local files, and extracts an untrusted archive.

Extraction opens every directory relative to its parent and follows no link, so nothing is written outside the
target. `tarfile`'s own filters check resolved paths instead: they reject the absolute symbolic links that
images are full of, and have been bypassed (CVE-2025-4517).
"""

import io
import os
import shutil
import stat
import tarfile
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from typing import IO

from swarmpy.cli.parser.definitions import CommandError

_CHUNK_BYTES = 1 << 18
_DIRECTORY = os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW
_Path = tuple[str, ...]


def pack(source: str, name: str, owner: tuple[int, int] | None = None) -> Iterator[bytes]:
    """Yield an archive of the file or directory `source` as `name`, without sockets. Raises OSError.

    `owner` is a user's and a group's ID for all its members.
    """
    with tarfile.open(fileobj=io.BytesIO(), mode="w") as describer:  # it also recognizes hard links
        pending = [(source, name)]
        while pending:
            path, member_name = pending.pop()
            if stat.S_ISSOCK(os.lstat(path).st_mode):
                continue
            member = describer.gettarinfo(path, member_name)
            member.uname = member.gname = ""
            member.uid, member.gid = owner or (member.uid, member.gid)
            yield member.tobuf(tarfile.PAX_FORMAT)
            if member.isreg():
                yield from _content(path, member.size)
            elif member.isdir():
                children = sorted(os.listdir(path), reverse=True)
                pending += [(os.path.join(path, child), f"{member_name}/{child}") for child in children]
    yield bytes(2 * tarfile.BLOCKSIZE)


def _content(path: str, size: int) -> Iterator[bytes]:
    with open(path, "rb") as file:
        rest = size
        while rest:
            if not (data := file.read(min(rest, _CHUNK_BYTES))):
                raise CommandError(f"{path} shrank while it was copied: try again")
            rest -= len(data)
            yield data
    yield bytes(-size % tarfile.BLOCKSIZE)


def extract(
    file: IO[bytes], target: str, *, strip: int, owners: bool = False, warn: Callable[[str], None]
) -> None:
    """Extract an archive so that its root becomes `target`, whose parent must exist. Raises CommandError.

    `strip` is the number of path components that name the root: 1 for "etc/hosts", and 0 for "./hosts".
    """
    parent, root = os.path.split(target.rstrip("/") or "/.")
    with ExitStack() as stack:
        base = os.open(parent, os.O_RDONLY | os.O_DIRECTORY)
        stack.callback(os.close, base)
        extractor = _Extractor(base, root, strip, owners, warn)
        name = ""
        try:
            with tarfile.open(fileobj=file, mode="r|") as archive:
                while (member := archive.next()) is not None:
                    name = member.name
                    extractor.add(archive, member)
                    archive.members.clear()  # type: ignore[attr-defined]  # it would grow with the archive
            extractor.finish_directories(())
        except (tarfile.TarError, ValueError, OverflowError, RecursionError) as error:
            raise CommandError(f"the archive from the task is invalid: {error}") from None
        except OSError as error:
            raise CommandError(f"cannot extract {name} to {target}: {error.strerror}") from None


class _Extractor:
    """Creates an archive's members under the name `root` in the open directory `base`."""

    def __init__(self, base: int, root: str, strip: int, owners: bool, warn: Callable[[str], None]) -> None:
        self._base = base
        self._root = root
        self._strip = strip
        self._owners = owners
        self._warn = warn
        self._unfinished: list[tuple[_Path, tarfile.TarInfo]] = []
        """The new directories above the current member. Their mode and time are set after their content."""

    def add(self, archive: tarfile.TarFile, member: tarfile.TarInfo) -> None:
        path = self._path(member.name)
        self.finish_directories(path)
        with self._directory(path[:-1]) as parent:
            existing = None
            with suppress(FileNotFoundError):
                existing = os.lstat(path[-1], dir_fd=parent)
            if existing is not None and stat.S_ISDIR(existing.st_mode) != member.isdir():
                kinds = "a file with the directory" if member.isdir() else "a directory with the file"
                raise CommandError(f"cannot overwrite {kinds} {'/'.join(path)}: remove it first")
            if member.isreg() or member.issym() or member.islnk() or member.isfifo():
                self._replace(archive, member, parent, path[-1])
            elif not member.isdir():
                self._warn(f"skipped {member.name}: device files are not copied")
            elif existing is None:
                os.mkdir(path[-1], 0o700, dir_fd=parent)
                self._unfinished.append((path, member))

    def finish_directories(self, current: _Path) -> None:
        """Set the attributes of the new directories that do not contain `current`."""
        while self._unfinished and current[: len(self._unfinished[-1][0])] != self._unfinished[-1][0]:
            path, member = self._unfinished.pop()
            with self._directory(path) as descriptor:
                self._set_attributes(descriptor, member)

    def _replace(self, archive: tarfile.TarFile, member: tarfile.TarInfo, parent: int, name: str) -> None:
        """Create the member under a temporary name first, so that a failed copy keeps the old file."""
        partial = f".swarmpy-{os.urandom(8).hex()}.partial"
        try:
            if member.issym():
                os.symlink(member.linkname, partial, dir_fd=parent)
                if self._owners:
                    os.chown(partial, member.uid, member.gid, dir_fd=parent, follow_symlinks=False)
            elif member.islnk():
                *above, original = self._path(member.linkname)
                with self._directory(tuple(above)) as source:
                    os.link(original, partial, src_dir_fd=source, dst_dir_fd=parent, follow_symlinks=False)
            elif member.isfifo():
                os.mkfifo(partial, member.mode & 0o777, dir_fd=parent)
            else:
                descriptor = os.open(partial, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600, dir_fd=parent)
                with open(descriptor, "wb") as file:
                    content = archive.extractfile(member)
                    assert content is not None
                    shutil.copyfileobj(content, file, _CHUNK_BYTES)
                    file.flush()
                    self._set_attributes(descriptor, member)
            os.replace(partial, name, src_dir_fd=parent, dst_dir_fd=parent)
        finally:
            with suppress(FileNotFoundError):
                os.unlink(partial, dir_fd=parent)

    def _set_attributes(self, descriptor: int, member: tarfile.TarInfo) -> None:
        if self._owners:
            os.chown(descriptor, member.uid, member.gid)
        os.chmod(descriptor, member.mode & 0o1777)  # a container must not leave a setuid program here
        os.utime(descriptor, (member.mtime, member.mtime))

    def _path(self, name: str) -> _Path:
        parts = [part for part in name.split("/") if part not in ("", ".")]
        if ".." in parts:
            raise CommandError(f"the archive from the task is invalid: {name} leads outside the destination")
        return (self._root, *parts[self._strip :])

    @contextmanager
    def _directory(self, path: _Path) -> Iterator[int]:
        """Open a directory below the base. It is an error if any component is a symbolic link."""
        descriptor = os.dup(self._base)
        try:
            for part in path:
                descriptor, above = os.open(part, _DIRECTORY, dir_fd=descriptor), descriptor
                os.close(above)
            yield descriptor
        finally:
            os.close(descriptor)
