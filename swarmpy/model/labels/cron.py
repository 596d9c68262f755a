"""Job schedules: parsers for `--schedule` and its companion labels, and the times that a schedule selects."""

import re
from collections.abc import Iterator, Mapping
from datetime import UTC, datetime, tzinfo
from functools import lru_cache
from typing import NamedTuple
lazy from importlib.resources import files
lazy from zoneinfo import ZoneInfo

lazy from cronsim import CronSim, CronSimError

from swarmpy.model.syntax.durations import NANOSECONDS, parse_duration

LABEL = "io.swarmpy.schedule"
SKIP, QUEUE, REPLACE = OVERLAP_POLICIES = ("skip", "queue", "replace")
DEFAULT_HISTORY, MAX_HISTORY = 5, 100
DEFAULT_CATCH_UP, MIN_CATCH_UP = NANOSECONDS["h"], 10 * NANOSECONDS["s"]
MAX_LENGTH = 400
_SECOND = NANOSECONDS["s"]
_MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}
_SYNTAX = 'use five fields (minute, hour, day of month, month, day of week), such as "30 2 * * mon-fri"'


class Schedule(NamedTuple):
    """A job's schedule. `cron` has five fields, and `catch_up` is in ns."""

    cron: str
    timezone: str = "UTC"
    overlap: str = SKIP
    history: int = DEFAULT_HISTORY
    catch_up: int = DEFAULT_CATCH_UP
    suspended: bool = False

    def next_after(self, instant: int) -> int:
        """Return the first scheduled time after `instant` (both in ns), or 0 if there is none."""
        # In the second pass through a repeated hour, cronsim begins with fixed times of the first.
        times = (int(found.timestamp()) * _SECOND for found in _matches(self.cron, self.local(instant)))
        return next((found for found in times if found > instant), 0)

    def latest(self, first: int, now: int) -> int:
        """Return the last scheduled time up to `now`, given that `first` is one.

        It bisects, so that a long outage costs no more than a short one.
        """
        low = first
        high = now
        while 0 < (following := self.next_after(low)) <= high:
            middle = (following + high) // 2
            found = self.next_after(middle)
            low, high = (found, high) if 0 < found <= high else (following, middle)
        return low

    def local(self, instant: int) -> datetime:
        """Convert a time in ns to the schedule's time zone."""
        return datetime.fromtimestamp(instant // _SECOND, _zone(self.timezone))

    def format_time(self, instant: int) -> str:
        """Format a time in ns in the schedule's time zone."""
        return self.local(instant).strftime("%Y-%m-%d %H:%M %Z")


def from_labels(labels: Mapping[str, str], default_timezone: str = "UTC") -> Schedule | None:
    """Return the schedule that a service's labels define, if any. Raises ValueError."""
    if LABEL not in labels:
        return None
    return Schedule(
        parse_cron(labels[LABEL]),
        parse_timezone(labels.get(f"{LABEL}-timezone", default_timezone)),
        parse_overlap(labels.get(f"{LABEL}-overlap", SKIP)),
        parse_history(labels.get(f"{LABEL}-history", str(DEFAULT_HISTORY))),
        parse_catch_up(labels.get(f"{LABEL}-catch-up", f"{DEFAULT_CATCH_UP}ns")),
        parse_suspend(labels.get(f"{LABEL}-suspend", "false")),
    )


@lru_cache(maxsize=1024)
def parse_cron(text: str) -> str:
    """Validate a cron expression or macro, and return its five fields. Raises ValueError."""
    if len(text) > MAX_LENGTH:
        raise ValueError(f"it is longer than {MAX_LENGTH} characters: use ranges and steps")
    fields = _MACROS.get(text.strip().lower(), text).split()
    if fields and fields[0].startswith("@"):
        raise ValueError(f"unknown macro: use one of {', '.join(_MACROS)}, or a cron expression")
    if fields and fields[0].startswith(("TZ=", "CRON_TZ=")):
        raise ValueError(f"set the time zone with --schedule-timezone ({LABEL}-timezone) instead")
    if len(fields) != 5:
        raise ValueError(f"it has {len(fields)} {'field' if len(fields) == 1 else 'fields'}: {_SYNTAX}")
    cron = " ".join(fields)
    try:
        first = next(_matches(cron, datetime(2000, 1, 1, tzinfo=UTC)), None)
    except CronSimError as error:
        reason = str(error).lower()
        if reason != "bad day-of-month" or fields[2] not in ("30", "31"):
            raise ValueError(f"{reason}: {_SYNTAX}") from None
        first = None
    if first is None:
        raise ValueError("it would never run, because no date matches: check the day and month fields")
    return cron


def parse_timezone(text: str) -> str:
    """Validate an IANA time zone name, and return it in its usual case. Raises ValueError."""
    name = "UTC" if text == "UTC" else _zone_names().get(text.strip().lower())
    if name is None:
        raise ValueError("unknown time zone: use an IANA name, such as Europe/Berlin or UTC")
    return name


def parse_overlap(text: str) -> str:
    """Validate an overlap policy. Raises ValueError."""
    if text not in OVERLAP_POLICIES:
        raise ValueError("a job has one run at a time: use skip, queue or replace")
    return text


def parse_history(text: str) -> int:
    """Parse the number of runs to keep. Raises ValueError."""
    if not re.fullmatch(r"[0-9]{1,3}", text) or not 1 <= int(text) <= MAX_HISTORY:
        raise ValueError(f"use a number of runs from 1 to {MAX_HISTORY}")
    return int(text)


def parse_catch_up(text: str) -> int:
    """Parse how late a run may start, in ns. Raises ValueError."""
    try:
        window = parse_duration(text)
    except ValueError:
        window = 0
    if window < MIN_CATCH_UP:
        raise ValueError("use a duration of at least 10s, such as 30m or 24h")
    return window


def parse_suspend(text: str) -> bool:
    """Parse whether the schedule is suspended. Raises ValueError."""
    if text.lower() not in ("true", "false"):
        raise ValueError("use true or false")
    return text.lower() == "true"


def _matches(cron: str, start: datetime) -> Iterator[datetime]:
    return CronSim(cron, start)


@lru_cache(maxsize=1)
def _zone_names() -> dict[str, str]:
    return {name.lower(): name for name in files("tzdata").joinpath("zones").read_text().split()}


@lru_cache(maxsize=1024)
def _zone(name: str) -> tzinfo:
    """Load a zone from the tzdata package. `ZoneInfo(name)` would prefer that of the host."""
    if name == "UTC":
        return UTC
    with files("tzdata").joinpath("zoneinfo", *name.split("/")).open("rb") as file:
        return ZoneInfo.from_file(file, name)
