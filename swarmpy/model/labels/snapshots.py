"""The labels that concern snapshots: a service's command, and a volume's exclusion."""

from __future__ import annotations

from collections.abc import Mapping

COMMAND_LABEL = "io.swarmpy.snapshot-command"
VOLUME_LABEL = "io.swarmpy.snapshot"


def parse_command(text: str) -> str:
    """Validate the shell command that runs in each task before its volumes are read. Raises ValueError."""
    if not text.strip() or "\0" in text:
        raise ValueError(
            'give a shell command, such as "pg_dump -f /backup/db.sql", or "true" to run nothing'
        )
    return text


def is_excluded(labels: Mapping[str, str]) -> bool:
    """Return whether a volume's labels keep it out of snapshots. Any value but `false` keeps it in."""
    return labels.get(VOLUME_LABEL, "").lower() == "false"
