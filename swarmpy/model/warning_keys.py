"""The keys by which a release remembers the warnings of its deployment."""

import hashlib
import re

MAX_KEYS = 200
"""The number of warnings that a release remembers."""
_LINE_NUMBER = re.compile(r"^([^:\s]+):[0-9]+: ")


def warning_key(text: str) -> str:
    """Return a short digest of a warning. It stays the same if the line that it is about moves."""
    return hashlib.sha256(_LINE_NUMBER.sub(r"\1: ", text).encode(errors="replace")).hexdigest()[:12]


def about(kind: str, name: str, warning: str) -> str:
    """Return the text from which the key of a warning about an object is derived."""
    return f"{kind} {name}: {warning}"
