"""`swarmpy explain --since`: what has happened, in order, and what it cost."""

from typing import Any

from swarmpy.cli.commands.system import explain as present
from swarmpy.cli.format.human import truncate
from swarmpy.cli.format.output import echo_lines, echo_verbatim
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.features.history.cli.recorded import asks_for_past, local, read
from swarmpy.gotemplate.values import go_json

MAX_LINE = 200
_DAY = "%a %Y-%m-%d"
_CLOCK = "%H:%M:%S"


def explain(parsed: ParsedArgs) -> int:
    """Print the timeline or, without --since, explain the present."""
    if not asks_for_past(parsed, "until"):
        if not parsed.args:
            raise CommandError(
                "swarmpy: 'swarmpy explain' requires 1 argument, or --since\n\n"
                "Name a task, service or URL, or list what has happened with 'swarmpy explain --since 12h'"
            )
        return present.explain(parsed)
    reply = read(parsed, "timeline")
    if present.wants_json(parsed):
        echo_verbatim(go_json(reply))
    else:
        echo_lines(format_timeline(reply))
    return 0


def format_timeline(reply: dict[str, Any]) -> list[str]:
    """Format the entries under a heading for each day."""
    entries = reply["entries"]
    if not entries:
        since, until = (local(reply[key], f"{_DAY} {_CLOCK}") for key in ("since", "until"))
        return [f"No release or failure was recorded from {since} to {until}."]
    width = max(len(entry["subject"]) for entry in entries)
    lines = []
    last_day = ""
    for entry in entries:
        day = local(entry["time"], f"{_DAY} (%Z)")
        if day != last_day:
            lines.append(day)
            last_day = day
        head = f"{local(entry['time'], _CLOCK)}  {entry['subject']:<{width}}  "
        headline = _headline(entry)
        further = [*entry["details"], *(f"| {line}" for line in entry["lines"])]
        if entry["kind"] == "node-changed" and further:  # on one line, like the cause of its outage
            headline += f"; {truncate(further.pop(0), MAX_LINE)}"
        lines.append(head + headline)
        lines += [" " * len(head) + f"  {truncate(line, MAX_LINE)}" for line in further]
    if any(entry["failed"] for entry in entries):
        lines.append("Logs of any time: swarmpy service logs --since TIME --until TIME SERVICE")
    return lines


def _headline(entry: dict[str, Any]) -> str:
    text: str = entry["text"]
    if local(entry["end"], _DAY) != local(entry["time"], _DAY):
        text += f" (until {local(entry['end'], f'{_DAY} {_CLOCK}')})"
    elif local(entry["end"], _CLOCK) != local(entry["time"], _CLOCK):
        text += f" (until {local(entry['end'], _CLOCK)})"
    if entry["failed_requests"]:
        text += f"; {entry['failed_requests']:,} of {entry['requests']:,} requests failed"
    return text
