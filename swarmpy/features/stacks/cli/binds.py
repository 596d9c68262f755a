"""What `stack deploy` tells the daemon about bind sources, since only the client has the project's folder."""

from __future__ import annotations

import base64
import os
import stat
from pathlib import Path
from typing import Any

from swarmpy import compose
from swarmpy.compose.shortforms import ShortMount
from swarmpy.model.limits import MAX_FILE_BYTES

MAX_TOTAL_BYTES = 12 * 1024 * 1024
"""Limit for all files together, which leaves half of a request to the rest of the stack."""
_PLACEHOLDERS = {".gitignore", ".gitkeep", ".keep"}


def describe(project: compose.Project) -> dict[str, dict[str, Any]]:
    """Return the request's `Binds`. Only small read-only files inside the project's folder are read."""
    binds: dict[str, dict[str, Any]] = {}
    room = MAX_TOTAL_BYTES
    for service in project.model["services"].values():
        for mount in (item for item in service.get("volumes", ()) if item.get("type") == "bind"):
            path = Path(mount["source"])
            folder = Path(project.directory)
            bind = binds.setdefault(mount["source"], {"HasContent": _has_content(path)})
            if (create := mount.get("bind", {}).get("create_host_path")) is not None:
                bind["Create"] = create
            if isinstance(mount, ShortMount):
                bind["ShortForm"] = True
            if not _is_inside(path, folder):
                continue
            bind["ProjectPath"] = os.path.relpath(os.path.realpath(path), os.path.realpath(folder))
            if mount.get("read_only") and "Data" not in bind:
                bind |= _read_file(path, min(room, MAX_FILE_BYTES["config"]))
                room -= len(bind.get("Data", "")) * 3 // 4
    return binds


def _is_inside(path: Path, folder: Path) -> bool:
    """Return whether `path` is in `folder`, also after following links. The root is no project's folder."""
    try:
        return folder != folder.parent and Path(os.path.realpath(path)).is_relative_to(folder.resolve())
    except ValueError:  # a NUL character, which the daemon reports
        return False


def _has_content(path: Path) -> bool:
    try:
        with os.scandir(path) as entries:
            return any(entry.name not in _PLACEHOLDERS for entry in entries)
    except (OSError, ValueError):
        return os.path.exists(path)


def _read_file(path: Path, limit: int) -> dict[str, Any]:
    """Return the fields for a regular file of at most `limit` bytes. Any other stays a bind mount."""
    try:
        found = path.stat()
        if not stat.S_ISREG(found.st_mode) or found.st_size > limit:
            return {}
        data = base64.b64encode(path.read_bytes()).decode()
    except OSError:
        return {}
    return {"Data": data, "UID": found.st_uid, "GID": found.st_gid, "Mode": found.st_mode & 0o777}
