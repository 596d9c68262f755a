"""Updates the files that an image has shipped into a volume, without touching what tasks have changed.

stamps.py tells shipped files from changed ones. Each step is atomic, because other tasks may use the volume
during the update. If an update is interrupted, the next one gives the right result, even if it is to another
image. All functions block, and raise OSError.
"""

import os
import stat
import time
from collections.abc import Set
from contextlib import suppress
from dataclasses import dataclass, field
from fnmatch import fnmatchcase
from pathlib import Path

from msgspec.structs import replace

from swarmpy.adapters.volumes import attributes, files
from swarmpy.adapters.volumes.stamps import (
    Access,
    Stamp,
    Stamps,
    access_of,
    checksum,
    is_directory,
    names_in,
    type_of,
)
from swarmpy.model import databases
from swarmpy.model.credentials import names_credential

_IMAGE = "image"
_KEPT = "kept"
_LEFTOVERS = "leftovers"
_SPARED = "spared"
"""The attribute that marks a volume which has kept files that the current image lacks. Such a volume still
counts as written after its tasks have deleted their own files.
"""
_KEY_PATTERNS = ("*.key", "*.pem", "secret*")
_MAX_NAMED = 16
_DATABASE_MARKERS = databases.MARKER_FILES | {"CURRENT"}
"""Identify the directories of databases, also of LevelDB, whose files are valid only together."""
_SQLITE_JOURNALS = ("-wal", "-journal")
"""Suffixes of the files that hold changes to a database which may itself look unchanged."""


def image_of(volume: Path, owner: str = "") -> str | None:
    """Return the ID of the image that the volume is up to date with: "" during an update, and None before the
    volume was adopted.
    """
    return Stamps(owner).read(volume, _IMAGE, str)


def has_leftovers(volume: Path, owner: str) -> bool:
    """Return whether the last update has put off removing a file."""
    return bool(Stamps(owner).read(volume, _LEFTOVERS, bool))


def kept_files(volume: Path, owner: str = "") -> tuple[str, ...]:
    """Return the paths within the volume of files that were kept although the last image changed them.

    At most `_MAX_NAMED` paths are recorded.
    """
    return tuple(Stamps(owner).read(volume, _KEPT, list[str]) or ())


def is_written(volume: Path, owner: str = "") -> bool:
    """Return whether a task has added, changed or deleted a file."""
    return bool(Stamps(owner).read(volume, _SPARED, bool)) or Stamps(owner).is_written(volume)


def adopt(source: Path | None, volume: Path, image_id: str, owner: str = "") -> None:
    """Stamp a volume that the Engine has filled from an image. Its task may be running, and may have changed
    it. `source` is a copy of the image's files, or None if it has none.
    """
    stamps = Stamps(owner)
    if source is not None:
        stamps.stamp_tree(source, volume)
    stamps.write(volume, _IMAGE, image_id)


def update(
    source: Path | None,
    volume: Path,
    image_id: str,
    owner: str = "",
    *,
    removes: bool = True,
    mount_points: Set[str] = frozenset(),
) -> None:
    """Give a volume the files of another image. Files are moved out of `source`, so it cannot be used again.

    If a task has written to the volume, nothing is deleted from it, and its key files are not replaced. A
    Dockerfile may generate new keys in each build, but the data needs the original ones.

    In any other volume, the files that the new image lacks are removed. Without `removes`, they stay for now,
    because a task of the old image may still need them.
    """
    stamps = Stamps(owner)
    run = _Update(stamps, volume, is_written(volume, owner), removes, mount_points)
    # If the volume has this image already, only the postponed removals remain to be done.
    if image_of(volume, owner) == image_id:
        run.kept.update(kept_files(volume, owner))
    if source is not None:
        stamps.stamp_tree(source, source)
        files.sync_file_system(source)  # else a power loss could leave a file that looks changed
    stamps.write(volume, _IMAGE, "")
    if source is not None or stamps.of(volume) is not None:
        run.update_directory(source, volume, "")
    if run.kept or kept_files(volume, owner):
        stamps.write_list(volume, _KEPT, sorted(run.kept)[:_MAX_NAMED])
    if run.has_leftovers != has_leftovers(volume, owner):
        stamps.write(volume, _LEFTOVERS, run.has_leftovers)
    stamps.write(volume, _IMAGE, image_id)


@dataclass(slots=True)
class _Update:
    """One pass over a volume.

    In the methods, `shipped` and `source` are the new image's file or directory at the path that is being
    updated, or None if the image has nothing there.
    """

    stamps: Stamps
    volume: Path
    has_data: bool
    removes: bool
    mount_points: Set[str]
    """The paths at which running containers have other mounts. Replacing one would detach that mount."""
    kept: set[str] = field(default_factory=set)
    has_leftovers: bool = False

    def update_directory(self, source: Path | None, directory: Path, path: str) -> None:
        stamps = self.stamps
        present = names_in(directory)
        if present.intersection(_DATABASE_MARKERS) and stamps.is_written(directory, path):
            return
        wanted = names_in(source) if source else set()
        listed = stamps.listed(directory)
        deleted = {name for name in wanted - present if checksum(name) in listed}
        # List only the entries that tasks have deleted. If this update is interrupted, the entries that it
        # has removed itself must not look as if a task had deleted them.
        stamps.put_entries(directory, deleted)
        for name in sorted((present | wanted) - deleted):
            shipped = source / name if source and name in wanted else None
            if shipped and self._is_foreign_journal(directory, name, path):
                continue
            if name in present and f"{path}/{name}" not in self.mount_points:
                with suppress(FileNotFoundError, NotADirectoryError):  # a task has just removed it
                    self._update_entry(shipped, directory / name, f"{path}/{name}", present)
            if shipped and os.path.lexists(shipped) and not os.path.lexists(directory / name):
                shipped.rename(directory / name)
        stamps.put_entries(directory, wanted)
        if source is not None:
            stamp = stamps.of(directory)
            if stamp is not None and stamp.access == access_of(directory):
                _set_access(directory, access_of(source))
            stamps.put(directory, Stamp(access_of(source)))

    def _update_entry(self, shipped: Path | None, entry: Path, path: str, siblings: set[str]) -> None:
        """Replace or remove an entry, as far as no task has changed it."""
        if is_directory(entry):
            self._update_subdirectory(shipped if shipped and is_directory(shipped) else None, entry, path)
            return
        old = self.stamps.at(entry, path)
        new = self.stamps.of(shipped) if shipped and not is_directory(shipped) else None
        if old is None or not old.matches(entry):
            self._leave_changed(entry, path, old, new)
        elif self.has_data and not shipped:
            self.stamps.write(self.volume, _SPARED, True)
        elif self.has_data and (_is_key(entry, siblings) or self._has_journal(entry, path, siblings)):
            if new is None or new.digest != old.digest:
                self._name(path)
        elif shipped and new:
            self._replace(shipped, entry, old, new)
        elif shipped or self.removes:
            entry.unlink()
        else:
            self.has_leftovers = True

    def _update_subdirectory(self, source: Path | None, entry: Path, path: str) -> None:
        if source is None and self.stamps.of(entry) is None:
            return  # a task made it
        with attributes.opened(entry) as directory:
            self.update_directory(source, directory, path)
        if source is None and not self.has_data:
            with suppress(OSError):  # it is not empty
                entry.rmdir()

    def _leave_changed(self, entry: Path, path: str, old: Stamp | None, new: Stamp | None) -> None:
        """Keep a file that a task has changed, and record its path if the image has changed it too.

        The file gets the new image's stamp, so that it is updated again once its content equals the image's.
        """
        if (old and old.digest) != (new and new.digest) and not (new and new.matches(entry)):
            self._name(path)
        if old != new:
            self.stamps.put(entry, new)

    def _name(self, path: str) -> None:
        self.kept.add(os.fsencode(path).decode(errors="replace"))

    def _has_journal(self, entry: Path, path: str, siblings: set[str]) -> bool:
        """Return whether `entry` is an SQLite database with a journal or WAL that a task has written."""
        suffixes = (suffix for suffix in _SQLITE_JOURNALS if entry.name + suffix in siblings)
        return any(
            self.stamps.is_entry_written(entry.with_name(entry.name + one), path + one) for one in suffixes
        )

    def _is_foreign_journal(self, directory: Path, name: str, path: str) -> bool:
        """Return whether the image's file `name` is the SQLite journal of a database that a task has written.

        Such a journal must not be added to the volume, because it would corrupt that database.
        """
        database = name.rpartition("-")[0]
        if not (database and name.endswith(_SQLITE_JOURNALS) and os.path.lexists(directory / database)):
            return False
        stamp = self.stamps.at(directory / database, f"{path}/{database}")
        return stamp is None or not stamp.matches(directory / database)

    def _replace(self, shipped: Path, entry: Path, old: Stamp, new: Stamp) -> None:
        """Replace an unchanged file with the image's new version.

        If a task has set the file's owner or mode, the new version gets them too. If the content differs, the
        file gets the current time as its modification time, because caches such as Python's bytecode use that
        time to detect changes.
        """
        if replace(new, modified=old.modified) == old:
            return
        if access_of(entry) != old.access and type_of(entry) == type_of(shipped):
            _set_access(shipped, access_of(entry))
        modified = old.modified if new.digest == old.digest else time.time_ns()
        os.utime(shipped, ns=(modified, modified), follow_symlinks=False)
        self.stamps.put(shipped, replace(new, modified=shipped.lstat().st_mtime_ns))
        self.stamps.pass_on(entry, shipped)
        shipped.rename(entry)


def _is_key(entry: Path, siblings: set[str]) -> bool:
    """Return whether a file is named like a key, or like the certificate or public key of a key beside it."""
    if not entry.suffix and names_credential(entry.name) and not entry.lstat().st_mode & stat.S_IXUSR:
        return True
    names = {entry.name}
    if entry.suffix in (".crt", ".pub"):
        names |= siblings & {entry.stem, f"{entry.stem}.key", f"{entry.stem}.pem"}
    return any(fnmatchcase(name.lower(), pattern) for name in names for pattern in _KEY_PATTERNS)


def _set_access(entry: Path, access: Access) -> None:
    uid, gid, mode = access
    os.chown(entry, uid, gid, follow_symlinks=attributes.is_descriptor(entry))
    if not stat.S_ISLNK(mode):
        entry.chmod(stat.S_IMODE(mode))
