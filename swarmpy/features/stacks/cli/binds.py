"""What `stack deploy` tells the daemon about bind sources, since only the client has the project's folder."""

import base64
import os
import stat
from pathlib import Path
from typing import Any

from swarmpy import compose
from swarmpy.compose.readers import Section
from swarmpy.compose.shortforms import ShortMount
from swarmpy.features.stacks.cli import trees
from swarmpy.model.labels.volumes import PLACEHOLDER_FILES
from swarmpy.model.limits import MAX_FILE_BYTES


def bind_mounts(project: compose.Project) -> list[Section]:
    """Return the bind mounts of all services."""
    mounts = (mount for service in project.model["services"].values() for mount in service.get("volumes", ()))
    return [mount for mount in mounts if mount.get("type") == "bind"]


def describe(project: compose.Project, repository: Path | None = None) -> dict[str, dict[str, Any]]:
    """Return the request's `Binds`, with the content of the read-only sources in the project's folder, or
    with that of all sources in a followed stack's `repository`.
    """
    binds: dict[str, dict[str, Any]] = {}
    wanted = []
    folder = Path(project.directory)
    for mount in sorted(bind_mounts(project), key=lambda mount: not mount.get("read_only")):
        path = Path(mount["source"])
        bind = binds.setdefault(mount["source"], {"HasContent": _has_content(path)})
        if (create := mount.get("bind", {}).get("create_host_path")) is not None:
            bind["Create"] = create
        if isinstance(mount, ShortMount):
            bind["ShortForm"] = True
        if _is_inside(path, repository or folder):
            bind["ProjectPath"] = os.path.relpath(os.path.realpath(path), os.path.realpath(folder))
            if repository or (mount.get("read_only") and bind["HasContent"]):
                wanted.append(mount["source"])
    _add_content({source: binds[source] for source in wanted if os.path.exists(source)})
    return binds


def _add_content(binds: dict[str, dict[str, Any]]) -> None:
    """Add the content of each bind source to its description, within the size limit.

    Small files come first, so that no folder takes the room of one that is deployed as a config.
    """
    room = trees.Room()
    for source, bind in binds.items():
        bind.update(_read_file(Path(source), min(room.size, MAX_FILE_BYTES["config"])))
        room.size -= len(bind.get("Data", "")) * 3 // 4
    for source, bind in binds.items():
        if not bind.get("Data"):
            bind.update(trees.read(Path(source).resolve(), room))


def _is_inside(path: Path, folder: Path) -> bool:
    """Return whether `path` is in `folder`, also after following links. The root is no project's folder."""
    try:
        return folder != folder.parent and Path(os.path.realpath(path)).is_relative_to(folder.resolve())
    except ValueError:  # a NUL character, which the daemon reports
        return False


def _has_content(path: Path) -> bool:
    try:
        with os.scandir(path) as entries:
            return any(entry.name not in PLACEHOLDER_FILES for entry in entries)
    except OSError, ValueError:
        return os.path.exists(path)


def _read_file(path: Path, limit: int) -> dict[str, Any]:
    """Return the fields for a regular file of at most `limit` bytes."""
    try:
        found = path.stat()
        if not stat.S_ISREG(found.st_mode) or found.st_size > limit:
            return {}
        data = base64.b64encode(path.read_bytes()).decode()
    except OSError:
        return {}
    return {"Data": data, "UID": found.st_uid, "GID": found.st_gid, "Mode": found.st_mode & 0o777}
