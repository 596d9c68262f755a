"""Parser for Docker's timestamps, as found in container state and log lines."""

import re
from datetime import datetime

_RFC3339 = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)\Z")


def parse_timestamp(text: str) -> int:
    """Parse an RFC 3339 timestamp into ns since the epoch. Returns 0 for Go's zero time or invalid input."""
    match = _RFC3339.match(text)
    if match is None or text.startswith("0001-"):
        return 0
    whole, fraction, zone = match.groups()
    try:
        seconds = int(datetime.fromisoformat(whole + zone).timestamp())
    except ValueError:  # a date such as February 31
        return 0
    return seconds * 1_000_000_000 + int((fraction or "").ljust(9, "0"))
