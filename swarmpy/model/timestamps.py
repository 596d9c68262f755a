"""Times as Docker writes them, in what it says of containers and before lines of their output.

What belongs here: reading them. What does not: writing them (api/render), or for people (cli/format/human).
"""

from __future__ import annotations

import re
from datetime import datetime

_RFC3339 = re.compile(r"(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)\Z")


def parse_timestamp(text: str) -> int:
    """RFC 3339 with up to nanoseconds, as ns since the epoch; 0 for Go's zero time and for nonsense."""
    match = _RFC3339.match(text)
    if match is None or text.startswith("0001-"):
        return 0
    whole, fraction, zone = match.groups()
    try:
        seconds = int(datetime.fromisoformat(whole + zone).timestamp())
    except ValueError:  # the 31st of February
        return 0
    return seconds * 1_000_000_000 + int((fraction or "").ljust(9, "0"))
