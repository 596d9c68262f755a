"""Chooses the files in a container's writable layer that may be SQLite databases.

The layer is lost with the task. It is searched only when a task is replaced on request, and only in one
replica of a service, because the Engine may have to compare the whole file system for that.
"""

import posixpath
from collections.abc import Collection, Iterable

from swarmpy.model import databases
from swarmpy.plan.agent.tasks.model import Container, FindDatabases, LocalTask

MAX_CANDIDATES = 12
"""Files whose first bytes are read. Each costs a request to the Engine."""
_IGNORED_TREES = (
    *("/dev", "/run", "/tmp", "/var/cache", "/var/log", "/var/run", "/var/tmp"),  # noqa: S108  only compared
    *("/usr/lib", "/usr/share/fonts", "/var/lib/dnf", "/var/lib/rpm"),
)
_IGNORED_PREFIXES = tuple(f"{tree}/" for tree in _IGNORED_TREES)
_IGNORED_FOLDERS = frozenset({"__pycache__", "node_modules", ".cache", ".mozilla", ".npm", ".pki"})


def search(local: LocalTask, container: Container | None) -> tuple[FindDatabases, ...]:
    """Return the search, if any, in the container of a task that was just stopped on request."""
    if container is None or local.assigned.job or local.assigned.slot > 1:
        return ()
    return (FindDatabases(local.id, container.id),)


def is_ignored(path: str) -> bool:
    """Return whether a path is where programs keep only caches and temporary files."""
    return f"{path}/".startswith(_IGNORED_PREFIXES) or not _IGNORED_FOLDERS.isdisjoint(path.split("/"))


def candidates(changed: Collection[str], mounted: Iterable[str]) -> list[str]:
    """Return the paths to read, the most likely first. `changed` includes the parents of changed files."""
    mounts = tuple(f"{path.rstrip('/')}/" for path in mounted)
    is_likely: dict[str, bool] = {}
    for path in set(changed) - set(map(posixpath.dirname, changed)):
        if is_ignored(path) or f"{path}/".startswith(mounts):
            continue
        stem, _, suffix = path.rpartition("-")
        if suffix in ("wal", "shm", "journal"):  # the database itself may be unchanged so far
            is_likely[stem] = True
        else:
            is_likely.setdefault(path, path.lower().endswith(databases.SQLITE_SUFFIXES))
    return sorted(is_likely, key=lambda path: (not is_likely[path], path.count("/"), path))[:MAX_CANDIDATES]
