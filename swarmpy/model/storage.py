"""Rules that tell from names alone where a mount keeps its files, and whether they are data.

plan/volumes/data.py classifies a task's mounts with them. They are here because the CLI needs them too.
"""

import posixpath
import re
from collections.abc import Iterable, Mapping
from functools import lru_cache

from swarmpy.model import databases

DEPENDENCY_FOLDERS = frozenset({"node_modules", "vendor", ".venv", "venv", ".next", ".nuxt"})
"""Folders that a build fills, so that each task should get those of its image."""
MAX_BIND_BYTES = 10 * 10**9
"""A larger bind mount is in snapshots only if the user includes it."""
MEMORY_TYPES = frozenset({"ramfs", "tmpfs"})
_NETWORK_TYPES = frozenset({
    "9p", "beegfs", "ceph", "ceph-fuse", "cifs", "davfs", "gfs2", "glusterfs", "juicefs", "lustre", "mfs",
    "nfs", "nfs4", "ocfs2", "rclone", "s3fs", "seaweedfs", "smb3", "smbfs", "sshfs", "virtiofs",
})  # fmt: skip
_TEMPORARY = ("/tmp", "/var/tmp")  # noqa: S108 - only compared
_SCRATCH_TREES = (*_TEMPORARY, "/run", "/var/run", "/var/cache", "/var/log")
_HOST_TREES = (
    *("/boot", "/dev", "/lib", "/proc", "/run/dbus", "/run/systemd", "/run/udev", "/sys"),
    *("/usr/bin", "/usr/lib", "/usr/share/zoneinfo", "/var/log"),
)
_MIXED_TREES = ("/etc/ssl", "/usr/share", "/var/lib/docker")
"""Trees that have the system's files, but in which applications also keep data in folders of their own."""
_HOST_PATHS = frozenset(
    {"/", "/etc", "/home", "/run", "/usr", "/var", "/var/lib", "/var/run", *_TEMPORARY, *_MIXED_TREES}
    | {"/etc/ssl/certs", "/var/lib/docker/containers", "/var/lib/docker/volumes"}
    | {f"/etc/{name}" for name in ("group", "hostname", "hosts", "localtime", "machine-id", "os-release")}
    | {"/etc/passwd", "/etc/resolv.conf", "/etc/timezone", "/run/docker.sock", "/var/run/docker.sock"}
)


def is_network(file_system: str) -> bool:
    """Return whether a type of file system keeps its files on other machines.

    An unknown type counts as the node's own disk. So a task stays with its data there, and the file system is
    not used for that node's backups.
    """
    return file_system.removeprefix("fuse.") in _NETWORK_TYPES


def is_node_local(driver: str, options: Mapping[str, str]) -> bool:
    """Return whether a volume with this definition keeps its files on a disk of its node."""
    file_system = options.get("type", "")
    has_server = any(option.startswith("addr=") for option in options.get("o", "").split(","))
    return driver == "local" and not (has_server or is_network(file_system) or file_system in MEMORY_TYPES)


def bound_options(folder: str) -> dict[str, str]:
    """Return the options of a local volume that is bound to a host folder."""
    return {"type": "none", "o": "bind", "device": folder}


def bound_path(options: Mapping[str, str]) -> str:
    """Return the host folder that a local volume with these options is bound to, or ""."""
    device = options.get("device", "")
    is_bound = not {"bind", "rbind"}.isdisjoint(options.get("o", "").split(","))
    is_folder = is_bound and device.startswith("/") and is_node_local("local", options)
    return posixpath.normpath(device) if is_folder else ""


def is_data_directory(target: str) -> bool:
    """Return whether a mount is where the common databases keep their data."""
    return _is_under(target, databases.DATA_DIRECTORIES)


@lru_cache(maxsize=4096)
def is_system_path(source: str) -> bool:
    """Return whether a bind source belongs to each node's own system. Many are mounted without `:ro`."""
    return posixpath.normpath(source) in _HOST_PATHS or _is_under(source, _HOST_TREES)


def is_anonymous(name: str) -> bool:
    """Return whether this is the name of an anonymous volume, which the Engine generated."""
    return re.fullmatch(r"[0-9a-f]{64}", name) is not None


def overlaps(path: str, others: Iterable[str]) -> bool:
    """Return whether a path is one of the others, or lies above or below one."""
    return any(_is_under(path, [posixpath.normpath(other)]) or _is_under(other, [path]) for other in others)


def reaches(sources: Iterable[str], path: str) -> bool:
    """Return whether a container with these bind sources uses files at `path`. A mount of a system folder
    above the path, as a monitoring tool has, does not count.
    """
    return overlaps(path, (source for source in sources if not is_system_path(source)))


def is_beside_system(source: str) -> bool:
    """Return whether a bind source lies among the system's files, where a node never creates one."""
    return _is_under(source, _MIXED_TREES)


def is_scratch_path(path: str) -> bool:
    """Return whether a container's path is a standard one for temporary files, caches, logs or packages."""
    return posixpath.basename(posixpath.normpath(path)) in DEPENDENCY_FOLDERS or _is_under(
        path, _SCRATCH_TREES
    )


def may_be_folder(source: str) -> bool:
    """Return whether a bind source is named like a folder, and not like a file, socket or device."""
    has_extension = posixpath.splitext(posixpath.normpath(source))[1]
    return not (has_extension or _is_under(source, ("/dev", "/run", "/var/run")))


def needs_own_copies(repository: str, mount_targets: Iterable[str]) -> bool:
    """Return whether each replica needs its own directory, as in a database, cache or clustered store.

    A project's own image of a database is recognized by where it mounts its data.
    """
    if databases.of_image(repository) or repository.rpartition("/")[2] in databases.OTHER_STORES:
        return True
    return any(map(is_data_directory, mount_targets))


def _is_under(path: str, trees: Iterable[str]) -> bool:
    folder = f"{posixpath.normpath(path)}/"
    return any(folder.startswith(f"{tree}/") for tree in trees)


def noun_of(name: str) -> str:
    """Return what a message calls a volume's name, or the path of a bind mount's source."""
    return "bind mount" if name.startswith("/") else "volume"
