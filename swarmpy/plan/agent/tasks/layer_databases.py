"""Tells which files in a container's writable layer, which is lost with its task, are SQLite databases."""

import posixpath
from collections.abc import Collection, Iterable

from swarmpy.model import databases, storage

MAX_CANDIDATES = 50
"""The most files whose first bytes are read, where each read costs a request to the Engine."""
WAL_SUFFIX = "-wal"
_WAL_MAGIC = b"\x37\x7f\x06"
_SYSTEM_TREES = ("/dev/", "/usr/lib/", "/usr/share/fonts/", "/var/lib/dnf/", "/var/lib/rpm/")
_CACHE_FOLDERS = frozenset({"__pycache__", ".cache", ".mozilla", ".npm", ".pki"})


def database_of(path: str, start: bytes) -> str:
    """Return the database to which a file that begins with `start` belongs, or "".

    A database may itself be unchanged while its write-ahead log has rows. Reading leaves that log empty.
    """
    if path.endswith(WAL_SUFFIX) and start.startswith(_WAL_MAGIC):
        return path.removesuffix(WAL_SUFFIX)
    return path if start.startswith(databases.SQLITE_HEADER) else ""


def is_ignored(path: str) -> bool:
    """Return whether a path is where programs keep only caches and temporary files."""
    is_cache = not (_CACHE_FOLDERS | storage.DEPENDENCY_FOLDERS).isdisjoint(path.split("/"))
    return is_cache or storage.is_scratch_path(path) or f"{path}/".startswith(_SYSTEM_TREES)


def candidates(changed: Collection[str], mounted: Iterable[str]) -> list[str]:
    """Return the paths to read, the most likely first. `changed` includes the parents of changed files."""
    mounts = tuple(f"{path.rstrip('/')}/" for path in mounted)
    files = set(changed) - set(map(posixpath.dirname, changed))
    paths = (path for path in files if not (is_ignored(path) or f"{path}/".startswith(mounts)))
    likely = (*databases.SQLITE_SUFFIXES, WAL_SUFFIX)
    ranked = sorted(paths, key=lambda path: (not path.lower().endswith(likely), path.count("/"), path))
    return ranked[:MAX_CANDIDATES]
