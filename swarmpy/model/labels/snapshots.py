"""The labels that concern snapshots: a service's command and releases, and a volume's exclusion."""

from collections.abc import Iterable, Mapping
from fnmatch import fnmatchcase

COMMAND_LABEL = "io.swarmpy.snapshot-command"
RELEASE_LABEL = "io.swarmpy.release-snapshot"
VOLUME_LABEL = "io.swarmpy.snapshot"


def parse_command(text: str) -> str:
    """Validate the shell command that runs in each task before its volumes are read. Raises ValueError."""
    if not text.strip() or "\0" in text:
        raise ValueError(
            'give a shell command, such as "pg_dump -f /backup/db.sql", or "true" to run nothing'
        )
    return text


def parse_release(text: str) -> str:
    """Validate whether a service's release needs its snapshot. Raises ValueError."""
    if text not in ("optional", "required"):
        raise ValueError("use optional to let a release go on if no snapshot can be taken, or required")
    return text


def is_excluded(labels: Mapping[str, str]) -> bool:
    """Return whether a volume's labels keep it out of snapshots. Any value but `false` keeps it in."""
    return labels.get(VOLUME_LABEL, "").lower() == "false"


def matches(name: str, patterns: Iterable[str]) -> bool:
    """Return whether a volume's name or a bind mount's source matches a pattern of the snapshot settings."""
    return any(fnmatchcase(name, pattern) for pattern in patterns)
