"""What git knows of a project's folder: its commit, and its files."""

import os
import re
import subprocess

TIMEOUT = 10.0


def _git(directory: str, *arguments: str) -> bytes:
    """Return git's output, or nothing if it fails."""
    command = ["git", "--no-optional-locks", "-c", "core.fsmonitor=false", "-C", directory, *arguments]
    try:
        return subprocess.run(
            command, stdin=subprocess.DEVNULL, capture_output=True, timeout=TIMEOUT, check=True
        ).stdout
    except OSError, subprocess.SubprocessError:
        return b""


def head(directory: str) -> str:
    """Return the commit that is checked out in the folder, or ""."""
    return _git(directory, "rev-parse", "--verify", "HEAD").decode().strip()


def tracked_files(directory: str) -> set[str]:
    """Return the paths below the folder that git tracks."""
    return set(os.fsdecode(_git(directory, "ls-files", "-z")).split("\0"))


def describe(directory: str) -> dict[str, str | bool]:
    """Return the request's fields `Commit` and `Dirty`, or none if git knows no commit for the folder."""
    status = _git(directory, "status", "--porcelain=v2", "--branch", "--no-ahead-behind", "--", ".")
    if (found := re.search(rb"^# branch\.oid ([0-9a-f]{40,64})$", status, re.MULTILINE)) is None:
        return {}
    dirty = any(not line.startswith(b"#") for line in status.splitlines())
    return {"Commit": found[1].decode(), "Dirty": dirty}
