"""Writes a task's bundles (model/bundles.py) to its directory. All functions block."""

import os
import tempfile
from collections.abc import Mapping
from pathlib import Path

from swarmpy.model import bundles
from swarmpy.model.project_mounts import below
from swarmpy.plan.agent.tasks.mounts import Mounts, TaskBundle

FOLDER_SUFFIX = ".folder"
"""Ends the name of a bundle that is a folder, by which a placeholder for it gets the right type."""


def provide(directory: Path, mounts: Mounts, files: Mapping[str, str]) -> tuple[str, ...]:
    """Write the bundles that are missing, and return the path of each. `files` has the task's secrets and
    configs on the node, by their paths in the container. Raises OSError.
    """
    roots = {
        bundle.path: _extract(directory / f"bundle-{number}", bundle)
        for number, bundle in enumerate(mounts.bundles)
    }
    sources = {**dict(mounts.mount_points), **files, **{path: str(root) for path, root in roots.items()}}
    for target, root in roots.items():
        for path, source in sorted(sources.items()):
            relative = below(path, target)
            if bundles.is_plain_path(relative):
                _add_mount_point(root, relative, is_directory=not source or os.path.isdir(source))
    return tuple(map(str, roots.values()))


def _extract(base: Path, bundle: TaskBundle) -> Path:
    """Write atomically: a root that is not empty, as a placeholder is, is complete."""
    folder = base.with_suffix(FOLDER_SUFFIX)
    if folder.is_dir() and os.listdir(folder):
        return folder
    try:
        entries = bundles.unpack(bundle.parts)
    except ValueError as error:
        raise OSError(f"cannot unpack {bundle.path}: {error}; deploy the stack again") from None
    with tempfile.TemporaryDirectory(dir=base.parent) as staging:
        root = Path(staging, "root")
        for entry in entries:
            _create(root / entry.path, entry)
        return root.rename(folder if root.is_dir() else base)


def _create(path: Path, entry: bundles.Entry) -> None:
    if entry.kind == "link":
        path.symlink_to(os.fsdecode(entry.data))
        return
    if entry.kind == "directory":
        path.mkdir()
    else:
        path.write_bytes(entry.data)
    os.chown(path, entry.uid, entry.gid)
    path.chmod(entry.mode)


def _add_mount_point(root: Path, relative: str, *, is_directory: bool) -> None:
    """Create a mount point below `root`, unless its path leads through a link.

    The runtime cannot create one in a read-only mount. Only the runtime can resolve a link on the way.
    """
    path = root
    for name in relative.split("/"):
        if path.is_symlink() or not path.is_dir():
            return
        path /= name
        if os.path.lexists(path):
            continue
        if path == root / relative and not is_directory:
            path.touch()
        else:
            path.mkdir()
            path.chmod(0o755)
