"""Human-readable times, sizes, numbers and names, formatted as in the docker CLI."""

import re
import time
lazy from datetime import UTC, datetime

from swarmpy.model.syntax.grammar import short_image

_UNITS = ("B", "KiB", "MiB", "GiB", "TiB", "PiB", "EiB", "ZiB", "YiB")
_CONTROL = re.compile(r"[\x00-\x08\x0a-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u2069]")
"""C0 controls except the tab, DEL, C1 controls, Unicode line separators and bidirectional controls."""


def parse_timestamp(text: str) -> float:
    """Convert RFC 3339 text to Unix seconds. Unset times (year 1) are far in the past."""
    try:
        return datetime.fromisoformat(text).timestamp()
    except ValueError:
        return -62135596800.0


def human_duration(seconds: float) -> str:
    """Format an approximate duration as Docker does, e.g. "About a minute"."""
    whole = int(seconds)
    minutes = int(seconds / 60)
    hours = int(seconds / 3600 + 0.5)
    for matches, label in (
        (whole < 1, "Less than a second"),
        (whole == 1, "1 second"),
        (whole < 60, f"{whole} seconds"),
        (minutes == 1, "About a minute"),
        (minutes < 60, f"{minutes} minutes"),
        (hours == 1, "About an hour"),
        (hours < 48, f"{hours} hours"),
        (hours < 24 * 7 * 2, f"{hours // 24} days"),
        (hours < 24 * 30 * 2, f"{hours // 24 // 7} weeks"),
        (hours < 24 * 365 * 2, f"{hours // 24 // 30} months"),
    ):
        if matches:
            return label
    return f"{int(seconds / 3600) // 24 // 365} years"


def time_ago(text: str) -> str:
    """Format an RFC 3339 time relative to now, e.g. "3 minutes ago"."""
    return human_duration(time.time() - parse_timestamp(text)) + " ago"


def go_duration(nanoseconds: int) -> str:
    """Format a duration as Go does: 5s, 1m30s, 2160h0m0s, 1.5s, 300ms."""
    if nanoseconds == 0:
        return "0s"
    sign, rest = ("-", -nanoseconds) if nanoseconds < 0 else ("", nanoseconds)
    for scale, unit in ((1_000, "ns"), (1_000_000, "µs"), (1_000_000_000, "ms")):
        if rest < scale:
            return f"{sign}{_format_decimal(rest, scale // 1000)}{unit}"
    minutes, remainder = divmod(rest, 60_000_000_000)
    text = f"{_format_decimal(remainder, 1_000_000_000)}s"
    if minutes:
        hours, minutes = divmod(minutes, 60)
        text = f"{minutes}m{text}"
        if hours:
            text = f"{hours}h{text}"
    return sign + text


def _format_decimal(number: int, scale: int) -> str:
    whole, part = divmod(number, scale)
    if not part:
        return str(whole)
    digits = str(part).rjust(len(str(scale)) - 1, "0").rstrip("0")
    return f"{whole}.{digits}"


def format_bytes(number: float) -> str:
    """Format bytes with a binary unit and four significant digits: 64MiB, 1.952GiB."""
    unit = 0
    while number >= 1024 and unit < len(_UNITS) - 1:
        number /= 1024
        unit += 1
    return f"{number:.4g}{_UNITS[unit]}"


def capitalize(word: str) -> str:
    """Upper-case the first letter and keep the rest."""
    return word[:1].upper() + word[1:]


def natural_sort_key(text: str) -> list[tuple[int, int]]:
    """Return a natural sort key, so that web.2 sorts before web.10.

    Digits sort before all other characters, as in Docker's lists.
    """
    key: list[tuple[int, int]] = []
    for digits, other in re.findall(r"(\d+)|(\D)", text):
        key.append((-1, int(digits)) if digits else (ord(other), 0))
    return key


def short_id(text: str) -> str:
    """Return the first 12 characters of an ID."""
    return text[:12]


def truncate(text: str, width: int) -> str:
    """Truncate `text` to `width` characters, ending in an ellipsis if it was shortened."""
    return text if len(text) <= width else text[: width - 1] + "…"


def familiar_image(image: str) -> str:
    """Strip Docker Hub prefixes and the digest from an image reference."""
    return short_image(image.partition("@")[0])


def has_tag(image: str) -> bool:
    """Return whether the image has a tag, with or without a digest."""
    return ":" in image.partition("@")[0].rpartition("/")[2]


def display_image(image: str) -> str:
    """Format an image for a table: the familiar name if it has a tag, otherwise unchanged."""
    return familiar_image(image) if has_tag(image) else image


def format_timestamp(text: str) -> str:
    """Format an RFC 3339 time as Docker's --pretty does: 2026-01-02 03:04:05.000000006 +0000 utc."""
    match = re.match(r"(\d{4}-\d\d-\d\d)T(\d\d:\d\d:\d\d)(\.\d+)?", text)
    if match is None:
        return str(datetime.fromtimestamp(parse_timestamp(text), UTC))
    fraction = (match[3] or "").rstrip("0").rstrip(".")
    return f"{match[1]} {match[2]}{fraction} +0000 utc"


def escape_control(text: str) -> str:
    """Escape control characters other than tabs, so that `text` is one line that cannot control a terminal.

    Backslashes are kept, so escaping twice changes nothing.
    """
    return _CONTROL.sub(_escape_character, text)


def escape_message(text: str) -> str:
    """Escape control characters other than tabs and line feeds."""
    return "\n".join(map(escape_control, text.split("\n")))


def _escape_character(match: re.Match[str]) -> str:
    code = ord(match[0])
    return repr(match[0])[1:-1] if code < 0x20 else f"\\u{code:04x}"
