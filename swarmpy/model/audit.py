"""Audit log lines: a fixed phrase and key=value fields, with the identity of the caller."""

import json
import re
from collections.abc import Mapping

import msgspec

MAX_VALUE_LENGTH = 512
_NEEDS_NO_QUOTES = re.compile(r"[A-Za-z0-9_.:/@,+-]+")


class Caller(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Who sent an API request, according to the kernel or the TLS listener of the node that served it."""

    node: str = ""
    """ID of the node that served the request; "" if it is in no cluster."""
    uid: int | None = None
    user: str = ""
    login: str = ""
    """The user who logged in, if the process runs as another one, as it does under sudo."""
    pid: int = 0
    task: str = ""
    """ID of the task whose API socket was used."""
    user_id: str = ""
    """ID of the cluster's user whose credential was presented. `user` is then that user's name."""
    address: str = ""
    """The IP address from which that user connected."""

    def fields(self) -> dict[str, object]:
        """Return the log fields."""
        found = {f"caller_{name}": getattr(self, name) or None for name in self.__struct_fields__}
        return found | {"caller_uid": self.uid}


def format_line(phrase: str, fields: Mapping[str, object]) -> str:
    """Return `phrase: key=value ...` as one line of ASCII, without the fields that are None or "".

    A value that is not a plain word becomes a JSON string, so that no text can add a field or a line.
    """
    pairs = (f"{key}={_format_value(value)}" for key, value in fields.items() if value not in (None, ""))
    return f"{phrase}: {' '.join(pairs)}"


def _format_value(value: object) -> str:
    text = str(value).lower() if isinstance(value, bool) else str(value)
    if len(text) > MAX_VALUE_LENGTH:
        text = text[:MAX_VALUE_LENGTH] + "..."
    return text if _NEEDS_NO_QUOTES.fullmatch(text) else json.dumps(text)
