"""The values of `--since` and `--until`."""

import re
import sys
import time
from contextlib import suppress
from datetime import datetime, timedelta

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.model.syntax.durations import NANOSECONDS, parse_duration

_UNIX_TIME = re.compile(r"([0-9]{1,30})(\.[0-9]+)?")
_TIME_OF_DAY = re.compile(r"([01]?[0-9]|2[0-3]):([0-5][0-9])(?::([0-5][0-9]))?")
_DAYS = re.compile(r"([0-9]{1,4})d(.*)")


def parse_time(text: str, flag: str, now: float | None = None) -> int:
    """Return whole Unix seconds for a Unix time, an age (`90m`, `7d`), an ISO 8601 timestamp or a time of
    day (`02:00`), which means the last time that the local clock showed it. Raises CommandError.
    """
    if now is None:
        now = time.time()
    if match := _UNIX_TIME.fullmatch(text):
        return int(match[1])
    if match := _TIME_OF_DAY.fullmatch(text):
        return max(at for at in _occurrences(match, now) if at <= now)
    with suppress(ValueError):
        return int(now) - _parse_age(text)
    with suppress(ValueError, OverflowError):
        return int(datetime.fromisoformat(text).timestamp())
    message = f'invalid value for "{flag}": failed to parse value as time or duration: "{text}"'
    if sys.stderr.isatty():  # scripts get exactly Docker's text
        message += "\nUse an age (90m, 12h, 7d), a time of day (02:00), a date (2026-03-02) or Unix seconds."
    raise CommandError(message)


def parse_range(since: str, until: str, now: float | None = None) -> tuple[int | None, int | None]:
    """Return both flags as Unix seconds, or None for an empty one. Raises CommandError.

    After `since`, a time of day is the next one, so `--since 02:00 --until 03:00` also works at 02:30.
    """
    start = parse_time(since, "since", now) if since else None
    end = parse_time(until, "until", now) if until else None
    if start is None or end is None:
        return start, end
    if match := _TIME_OF_DAY.fullmatch(until):
        with suppress(ValueError, OverflowError, OSError):  # `since` is beyond the calendar
            end = min(at for at in _occurrences(match, start) if at > start)
    if end < start:
        raise CommandError(f"--until {until} is before --since {since}: swap them")
    return start, end


def _parse_age(text: str) -> int:
    days = 0
    if match := _DAYS.fullmatch(text):
        days = int(match[1])
        text = match[2] or "0"
    return days * 86400 + parse_duration(text) // NANOSECONDS["s"]


def _occurrences(time_of_day: re.Match[str], near: float) -> list[int]:
    """Return that time on the local day of `near`, and on the days before and after."""
    hour, minute, second = map(int, time_of_day.groups("0"))
    day = datetime.fromtimestamp(near)  # noqa: DTZ006  a fixed offset would miss daylight-saving changes
    moment = day.replace(hour=hour, minute=minute, second=second, microsecond=0)
    return [int((moment + timedelta(days=days)).timestamp()) for days in (-1, 0, 1)]
