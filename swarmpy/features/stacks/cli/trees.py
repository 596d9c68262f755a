"""Reads a project's file or folder as the entries of a bundle (model/bundles.py)."""

import base64
import os
import stat
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarmpy.model.limits import MAX_BUNDLE_DEPTH, MAX_BUNDLE_ENTRIES, MAX_PROJECT_BYTES

_TOO_LARGE = (
    f"the files that a stack mounts from its project are limited to {MAX_PROJECT_BYTES >> 20} MiB and "
    f"{MAX_BUNDLE_ENTRIES:,} files in all"
)


@dataclass(slots=True)
class Room:
    """What is left of a stack's limits."""

    size: int = MAX_PROJECT_BYTES
    entries: int = MAX_BUNDLE_ENTRIES


def read(root: Path, room: Room) -> dict[str, Any]:
    """Return a bind's `Entries` and take them from `room`, or return its `Problem`. Links stay links."""
    listed = []
    size = 0
    try:
        for name, found in _walk(root, ""):
            listed.append((name, found))
            size += len(name.encode())
            if not stat.S_ISDIR(found.st_mode):
                size += found.st_size
            if size > room.size or len(listed) > room.entries:
                return {"Problem": _TOO_LARGE}
            if name.count("/") >= MAX_BUNDLE_DEPTH:
                return {"Problem": f"its folders are more than {MAX_BUNDLE_DEPTH} levels deep"}
            if stat.S_IFMT(found.st_mode) not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK):
                return {"Problem": f"{name or 'it'} is a socket, pipe or device"}
        entries = [_entry(root / name, name, found) for name, found in listed]
    except UnicodeEncodeError:
        return {"Problem": "it has a file whose name is not UTF-8"}
    except OSError as error:
        return {"Problem": f"cannot read {error.filename!a}: {error.strerror}"}
    room.size -= size
    room.entries -= len(entries)
    return {"Entries": entries}


def _walk(root: Path, name: str) -> Iterator[tuple[str, os.stat_result]]:
    found = (root / name).lstat()
    yield name, found
    if stat.S_ISDIR(found.st_mode):
        for child in sorted(set(os.listdir(root / name)) - {".git"}):
            yield from _walk(root, os.path.join(name, child))


def _entry(path: Path, name: str, found: os.stat_result) -> dict[str, Any]:
    entry = {"Path": name, "UID": found.st_uid, "GID": found.st_gid, "Mode": found.st_mode & 0o777}
    if stat.S_ISDIR(found.st_mode):
        return entry | {"Kind": "directory"}
    if stat.S_ISLNK(found.st_mode):
        return entry | {"Kind": "link", "Data": base64.b64encode(os.readlink(bytes(path))).decode()}
    return entry | {"Kind": "file", "Data": base64.b64encode(path.read_bytes()).decode()}
