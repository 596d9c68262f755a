"""`swarmpy events`: print the cluster's events in the format of `docker events`."""

import json
import re
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

from swarmpy.cli.format.output import echo_lines, echo_verbatim
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, filter_query
from swarmpy.client.frames import read_lines
from swarmpy.model.syntax.durations import NANOSECONDS, parse_duration
lazy from swarmpy.cli.format.template import Template
lazy from swarmpy.gotemplate.values import go_json

Event = dict[str, Any]

SECOND = NANOSECONDS["s"]
_ENGINE_TYPES = frozenset({"container", "image", "daemon", "plugin", "builder"})
_TYPES = _ENGINE_TYPES | {"service", "task", "node", "network", "secret", "config", "volume"}


def events(parsed: ParsedArgs) -> int:
    """Print events until --until or Ctrl-C."""
    show = _printer(parsed.get_str("format"))
    now = time.time_ns()
    bounds = {
        name: parse_time(name, text, now) for name in ("since", "until") if (text := parsed.get_str(name))
    }
    if bounds.get("since", 0) > bounds.get("until", sys.maxsize):
        raise CommandError("--since must not be later than --until")
    filters = _with_scope(parsed.get_list("filter"))
    client = Client(parsed.host)
    if ("scope", "swarm") in filters and not client.get("/swarmpy/v1/status")["node"]["manager"]:
        raise CommandError(
            "this node is not a manager, so it has no cluster events: run the command on a manager, or use "
            "--filter scope=local for the events of this node's Engine"
        )
    query = {name: f"{instant // SECOND}.{instant % SECOND:09d}" for name, instant in bounds.items()}
    for line in read_lines(client.stream("/events", {**query, **filter_query(filters), "tasks": "true"})):
        show(json.loads(line))
        sys.stdout.flush()
    if "until" not in bounds:
        raise CommandError(
            "the event stream ended because the daemon stopped or the output was read too slowly: run the "
            "command again with --since"
        )
    return 0


def parse_time(flag: str, text: str, now: int) -> int:
    """Convert a Unix time, a duration before `now` or an ISO 8601 timestamp to ns. Raises CommandError."""
    if match := re.fullmatch(r"([0-9]{1,11})(?:\.([0-9]+))?", text):
        return int(match[1]) * SECOND + int((match[2] or "")[:9].ljust(9, "0"))
    try:
        return max(0, now - parse_duration(text))
    except ValueError:
        pass  # not a duration; try a timestamp
    try:
        whole = int(datetime.fromisoformat(text).replace(microsecond=0).timestamp())
    except ValueError, OverflowError, OSError:
        raise CommandError(
            f'invalid value for "{flag}": "{text}" is not a timestamp (2030-01-02T13:23:37Z), a Unix time or '
            "a duration (42m)"
        ) from None
    fraction = re.search(r"\.([0-9]{1,9})", text)  # datetime would drop the nanoseconds
    return max(0, whole * SECOND + (int(fraction[1].ljust(9, "0")) if fraction else 0))


def _with_scope(filters: list[tuple[str, str]]) -> list[tuple[str, str]]:
    """Select the cluster's events, unless a filter asks for those of this node's Engine."""
    for key, value in filters:
        allowed = {"type": _TYPES, "scope": {"local", "swarm"}}.get(key)
        if allowed is not None and value not in allowed:
            raise CommandError(f'invalid filter "{key}={value}": use one of {", ".join(sorted(allowed))}')
    if any(key == "scope" or (value if key == "type" else key) in _ENGINE_TYPES for key, value in filters):
        return filters
    return [*filters, ("scope", "swarm")]


def _printer(format_: str) -> Callable[[Event], None]:
    """Return the function that prints an event. Raises TemplateError."""
    if not format_:
        return lambda event: echo_lines([format_event(event)])
    if format_ == "json" or re.fullmatch(r"{{\s*json\s+\.\s*}}", format_):
        return lambda event: echo_verbatim(go_json(event))
    template = Template(format_)
    template.render(_template_data({"Actor": {"ID": "0" * 64}}))  # fail now, not at the first event
    return lambda event: echo_verbatim(template.render(_template_data(event)))


class _Attributes(dict[str, str]):
    """An event's attributes. They vary between events, so a missing one is empty instead of an error."""

    def __contains__(self, _key: object) -> bool:
        return True

    def __missing__(self, _key: str) -> str:
        return ""


def _template_data(event: Event) -> Event:
    """Return the event under the field names that Docker's templates use."""
    texts = {key.title(): event.get(key, "") for key in ("Type", "Action", "scope", "status", "from")}
    actor = {"ID": event["Actor"]["ID"], "Attributes": _Attributes(event["Actor"].get("Attributes") or {})}
    times = {"Time": event.get("time", 0), "TimeNano": event.get("timeNano", 0)}
    return {**texts, **times, "ID": event.get("id", ""), "Actor": actor}


def format_event(event: Event) -> str:
    """Format an event as Docker does: the local time, type, action, ID and sorted attributes."""
    seconds, nanoseconds = divmod(event["timeNano"], SECOND)
    stamp = datetime.fromtimestamp(seconds, UTC).astimezone().isoformat()
    when = f"{stamp[:19]}.{nanoseconds:09d}{stamp[19:].replace('+00:00', 'Z')}"
    actor = event["Actor"]
    attributes = ", ".join(f"{key}={value}" for key, value in sorted((actor.get("Attributes") or {}).items()))
    return f"{when} {event['Type']} {event['Action']} {actor['ID']}" + (
        f" ({attributes})" if attributes else ""
    )
