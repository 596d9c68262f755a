"""The flag --at, which chooses a snapshot by its ID or by a time."""

import re
import time
from datetime import UTC, datetime, timedelta

from swarmpy.cli.commands.backup.report import SECOND
from swarmpy.cli.commands.system.events import parse_time
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs

_SNAPSHOT_ID = re.compile(r"(?!(\d+[hmnsu]+)+$)[0-9a-z]{12,25}")
"""An ID as listings show it, which is no duration."""
_TIME_OF_DAY = re.compile(r"([01]?[0-9]|2[0-3]):([0-5][0-9])(?::([0-5][0-9]))?(Z?)")
_WHOLE_MINUTE = re.compile(r"([0-9-]+[T ])?[0-9]+:[0-9]+(Z|[+-].*)?")


def snapshot_query(parsed: ParsedArgs) -> dict[str, str]:
    """Return the API's parameters `snapshot`, or `at` and `span`. Without the flag there are none."""
    if not parsed.has("at"):
        return {}
    if not (text := parsed.get_str("at")):
        raise CommandError("--at is empty: give it a time or a snapshot's ID, or leave it out")
    if _SNAPSHOT_ID.fullmatch(text):
        return {"snapshot": text}
    try:
        seconds = _last_time_of_day(text) or parse_time("at", text, time.time_ns()) // SECOND
    except CommandError:
        raise CommandError(
            f'invalid value "{text}" for --at: use a time of day (23:02), a date and time '
            "(2030-01-02T23:02), an age (24h), a Unix time or a snapshot's ID"
        ) from None
    span = 60 if _WHOLE_MINUTE.fullmatch(text) else 1
    seconds += span - 1
    if not parsed.get_bool("quiet"):
        limit = datetime.fromtimestamp(seconds).astimezone()
        warn(f"Looking for the last snapshot up to {limit:%F %T %Z (%z)}")
    return {"at": str(seconds)} | ({"span": str(span)} if span > 1 else {})


def snapshot_fields(parsed: ParsedArgs) -> dict[str, str | int]:
    """Return the same as the fields of a request's body."""
    query = snapshot_query(parsed)
    return {key.title(): value if key == "snapshot" else int(value) for key, value in query.items()}


def _last_time_of_day(text: str) -> int:
    """Return the Unix time at which this machine's clock last showed HH:MM[:SS][Z], or 0 for other text."""
    if not (found := _TIME_OF_DAY.fullmatch(text)):
        return 0
    now = datetime.now(
        UTC if found[4] else None
    )  # a fixed offset would be wrong across a change to summer time
    then = now.replace(hour=int(found[1]), minute=int(found[2]), second=int(found[3] or 0))
    if then > now:
        then -= timedelta(days=1)
    return int(then.timestamp())
