"""The git commit of a project's folder, for its release."""

from __future__ import annotations

import re
import subprocess

TIMEOUT = 10.0


def describe(directory: str) -> dict[str, str | bool]:
    """Return the request's fields `Commit` and `Dirty`, or none if git knows no commit for the folder."""
    options = ["--no-optional-locks", "-c", "core.fsmonitor=false", "-C", directory]
    command = ["git", *options, "status", "--porcelain=v2", "--branch", "--no-ahead-behind", "--", "."]
    try:
        result = subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT, check=True
        )
    except (OSError, subprocess.SubprocessError):
        return {}
    if (found := re.search(rb"^# branch\.oid ([0-9a-f]{40,64})$", result.stdout, re.MULTILINE)) is None:
        return {}
    dirty = any(not line.startswith(b"#") for line in result.stdout.splitlines())
    return {"Commit": found[1].decode(), "Dirty": dirty}
