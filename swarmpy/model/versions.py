"""The order of version numbers, in which 1.10 follows 1.9."""

import re


def version_key(version: str) -> tuple[int, ...]:
    """Return a key that orders versions."""
    return tuple(map(int, re.findall(r"[0-9]{1,9}", version)[:3]))
