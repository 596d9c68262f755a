"""Recognizes a committed folder that is meant for data, because it has only placeholder files."""

import posixpath
import re
from collections.abc import Sequence

from swarmpy.model.bundles import Entry
from swarmpy.model.labels.volumes import PLACEHOLDER_FILES

MAX_BYTES = 16 * 1024
"""The paths and content of one volume's placeholders, which are part of each task's spec."""
_PLACEHOLDER = re.compile(
    r"readme([._-][a-z]{2}([_-][a-z]{2})?(?=\.))?(\.(md|markdown|txt|rst|adoc))?"
    r"|\.(git-?keep|gitignore|keep|keepme|empty|placeholder)",
    re.IGNORECASE,
)


def has_only_placeholders(entries: Sequence[Entry]) -> bool:
    """Return whether the entries are those of a folder whose files are all blank, READMEs or markers."""
    return bool(entries) and all(entry.kind == "directory" or _is_placeholder(entry) for entry in entries)


def _is_placeholder(entry: Entry) -> bool:
    if entry.kind != "file" or not entry.path:
        return False
    return not entry.data.strip() or bool(_PLACEHOLDER.fullmatch(posixpath.basename(entry.path)))


def initial_files(entries: Sequence[Entry]) -> dict[str, bytes]:
    """Return the files that the folder's volume starts with.

    With nothing but git's own markers it starts empty, since a database refuses to initialize any other.
    """
    files = {entry.path: entry.data for entry in entries if entry.kind == "file"}
    return {} if PLACEHOLDER_FILES.issuperset(map(posixpath.basename, files)) else files


def within_limit(files: dict[str, bytes]) -> dict[str, bytes]:
    """Return as many of the files as fit in `MAX_BYTES`, smallest first."""
    kept = {}
    room = MAX_BYTES
    for size, path in sorted((len(path) + len(data), path) for path, data in files.items()):
        room -= size
        if room >= 0:
            kept[path] = files[path]
    return kept
