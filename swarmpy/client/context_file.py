"""The content of the file of contexts. It is a module of its own because `NamedTuple` is slow to import."""

import json
import os
from typing import NamedTuple

from swarmpy.client.errors import CommandError

DEFAULT = "default"
"""The context that is not stored: this machine's daemon."""


class Context(NamedTuple):
    """An address as -H takes it, and for tcp:// a user's token."""

    host: str
    token: str = ""

    def __repr__(self) -> str:
        return f"Context(host={self.host!r})"


class Contexts(NamedTuple):
    """The content of the file. `current` is the name that `context use` chose."""

    current: str
    by_name: dict[str, Context]

    def encode(self) -> bytes:
        """Return the content of the file."""
        contexts = {name: context._asdict() for name, context in sorted(self.by_name.items())}
        return json.dumps({"current": self.current, "contexts": contexts}, indent=2).encode() + b"\n"

    def get(self, name: str) -> Context | None:
        """Return a context, or None for the default one. Raises CommandError."""
        if name != DEFAULT and name not in self.by_name:
            raise CommandError(f"context \"{name}\" does not exist: see 'swarmpy context ls'")
        return self.by_name.get(name)

    @property
    def selected_name(self) -> str:
        """The name in SWARMPY_CONTEXT, or else the current one."""
        return os.environ.get("SWARMPY_CONTEXT") or self.current


def decode(data: bytes) -> Contexts:
    """Parse the file. Raises ValueError, which does not quote it."""
    try:
        stored = json.loads(data)
        by_name = {
            name: Context(one["host"], one.get("token", "")) for name, one in stored["contexts"].items()
        }
        texts = [stored["current"], *(text for context in by_name.values() for text in context)]
    except ValueError, LookupError, TypeError, AttributeError, RecursionError:
        raise ValueError("it is not a list of contexts") from None
    if not all(isinstance(text, str) for text in texts) or not all(one.host for one in by_name.values()):
        raise ValueError("a name, host or token in it is not a text")
    return Contexts(stored["current"], by_name)
