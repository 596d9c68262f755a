"""Recognizes a mounted file that is a SQLite database, and the mounts that a link to it can replace."""

import posixpath

from swarmpy.features.stacks.plan.deploy import Bind
from swarmpy.model.databases import SQLITE_HEADER, SQLITE_SUFFIXES
from swarmpy.model.project_mounts import below
from swarmpy.model.specs import ContainerSpec, Mount


def content(bind: Bind) -> bytes | None:
    """Return the committed content of a bind source, or None if the source is not a file."""
    if bind.data:
        return bind.data
    return next((entry.data for entry in bind.entries if entry.kind == "file" and not entry.path), None)


def is_database(bind: Bind, target: str) -> bool:
    """Return whether a source is a SQLite database, or is missing or empty and named like one."""
    data = content(bind)
    if data:
        return data.startswith(SQLITE_HEADER)
    if data is None:
        # A missing ./mongo.db that is mounted at /data/db is meant as a folder.
        is_folder = bind.entries or bind.create or not posixpath.splitext(target)[1]
        if is_folder or bind.problem:
            return False
    return bind.repository_path.lower().endswith(SQLITE_SUFFIXES)


def link_obstacle(container: ContainerSpec, target: str, project_targets: set[str]) -> str:
    """Return why the node could not put a symbolic link at `target`, or "" if it can.

    A link is always possible inside the project's own mounts, whose targets are `project_targets`.
    """
    around = [mount for mount in container.mounts if below(target, posixpath.normpath(mount.target))]
    if not around:
        return "the service has `read_only`" if container.read_only else ""
    mount = max(around, key=lambda one: len(one.target))
    if mount.target in project_targets or _is_plain_volume(mount):
        return ""
    return f"{mount.target} is no writable local volume"


def _is_plain_volume(mount: Mount) -> bool:
    options = mount.volume_options
    if options and (options.subpath or options.driver_config):
        return False
    return mount.type == "volume" and not mount.read_only
