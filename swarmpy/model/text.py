"""Decodes users' text files, and prepares text for messages. Secrets, configs and passphrases stay bytes."""

from collections.abc import Sequence
lazy import re

NOT_UTF8 = "the file is not valid UTF-8; save it as UTF-8"


class TextError(ValueError):
    """A file is not UTF-8 text. `where` is its name and the first line that shows it."""

    def __init__(self, name: str, before: bytes) -> None:
        self.line = before.count(b"\n") + 1
        self.where = f"{name}:{self.line}"
        super().__init__(f"{self.where}: {NOT_UTF8}")


def decode_text(data: bytes, name: str) -> str:
    """Decode the file `name` as UTF-8, with or without a byte order mark. Raises TextError."""
    if b"\0" in data:  # ASCII text in UTF-16 would be valid UTF-8
        raise TextError(name, data.partition(b"\0")[0])
    try:
        return data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        raise TextError(name, error.object[: error.start]) from None


def without_passwords(text: str) -> str:
    """Return a route's text for an error to quote, without its passwords and their hashes."""
    text = re.sub(r"(basic-auth\s*=\s*(?:[^:,;$]*:)?)[^,;]*", r"\1***", text)
    return re.sub(r"\$(?:[156y]|2[aby]|apr1)\$[^,;]*", "***", text)


def first_few(names: Sequence[str], limit: int) -> str:
    """Join the first `limit` names, and count the rest."""
    listed = ", ".join(names[:limit])
    return f"{listed} and {len(names) - limit} more" if len(names) > limit else listed
