"""Errors and warnings in the form `FILE:LINE: text`, with control characters escaped."""

import difflib
from collections.abc import Iterable


def message(where: str, text: str) -> str:
    """Join a location and a text into one line that is safe to print on a terminal."""
    line = f"{where}: {text}" if where else text
    return "".join(char if char.isprintable() else ascii(char)[1:-1] for char in line)


class ComposeError(Exception):
    """A Compose file cannot be used. `str()` is the full message."""

    def __init__(self, where: str, text: str) -> None:
        super().__init__(message(where, text))
        self.where = where
        self.text = text


class NoComposeFile(ComposeError):
    """No file was named, and none has a default name."""


class UnchosenOverride(ComposeError):
    """No file was named, and nobody has said whether the default one's override file applies."""

    def __init__(self, base: str, override: str) -> None:
        super().__init__(f"{override}:1", "Compose reads this file too, but it may be meant for development")
        self.base = base
        self.override = override


def quote(text: str) -> str:
    """Quote text from a file for a message, shortened to 80 characters."""
    return f'"{text}"' if len(text) <= 80 else f'"{text[:77]}..."'


def suggest(word: str, valid: Iterable[str], fallback: str) -> str:
    """Return advice that names the valid word nearest to `word`, or `fallback` if none is near."""
    nearest = difflib.get_close_matches(word[:80].lower(), list(valid), n=1)
    return f"did you mean {quote(nearest[0])}?" if nearest else fallback
