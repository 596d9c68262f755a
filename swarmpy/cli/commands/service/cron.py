"""`swarmpy service run` and `service runs`: start a job now, and list a scheduled job's runs."""

import time
from typing import Any

from swarmpy.cli.commands.service.waiting.outcome import read_status
from swarmpy.cli.commands.service.waiting.progress import wait_for_service
from swarmpy.cli.commands.service.waiting.stall import StallTimer
from swarmpy.cli.format.human import escape_control, go_duration, parse_timestamp, short_id
from swarmpy.cli.format.output import echo, print_list, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client, path_segment
from swarmpy.client.outage import outlast_outage

POLL_INTERVAL = 0.2
_HEADERS = {
    "Run": "RUN",
    "Scheduled": "SCHEDULED",
    "Started": "STARTED",
    "Duration": "DURATION",
    "State": "STATE",
    "Task": "LAST TASK",
    "Reason": "REASON",
}


def run(parsed: ParsedArgs) -> int:
    """Start a run, and wait for its result unless detached."""
    client = Client(parsed.host)
    service = client.get(f"/services/{path_segment(parsed.args[0])}")
    name = service["Spec"]["Name"]
    quiet = parsed.get_bool("quiet")
    query = "?replace=true" if parsed.get_bool("replace") else ""
    iteration = client.call("POST", f"/swarmpy/v1/services/{service['ID']}/run{query}")["iteration"]
    echo(name)
    if parsed.get_bool("detach"):
        return 0
    if "Schedule" not in service["JobStatus"]:
        wait_for_service(client, name, quiet=quiet)
        return 0
    try:
        ended = _wait_for_run(client, service["ID"], iteration, quiet=quiet)
    except KeyboardInterrupt:
        warn(f"The run continues in the background. Use `swarmpy service runs {name}` to see its result.")
        return 130
    if ended["state"] != "succeeded":
        logs = f"; see `swarmpy service logs {short_id(ended['tasks'][-1])}`" if ended["tasks"] else ""
        verb = "failed" if ended["state"] == "failed" else "was replaced"
        raise CommandError(f"run {ended['number']} of {name} {verb}: {ended['reason']}{logs}")
    if not quiet:
        echo(f"run {ended['number']} succeeded")
    return 0


def list_runs(parsed: ParsedArgs) -> int:
    """List the retained runs of a scheduled job, newest first."""
    runs = Client(parsed.host).get(f"/swarmpy/v1/services/{path_segment(parsed.args[0])}/runs")["runs"]
    rows = [_row(item) for item in runs]
    print_list(rows, _HEADERS, tuple(_HEADERS), format_=parsed.get_str("format"), quiet=False)
    return 0


def _wait_for_run(client: Client, service_id: str, iteration: int, *, quiet: bool) -> dict[str, Any]:
    """Print a line whenever the run's progress changes, and return the run once it has ended."""
    shown = ""
    stall = StallTimer()
    outlook = "The run goes on, so do not start it again: see 'swarmpy service runs'."

    def read() -> tuple[dict[str, Any], list[dict[str, Any]]]:
        return read_status(client, service_id), client.get(f"/swarmpy/v1/services/{service_id}/runs")["runs"]

    while True:
        status, runs = outlast_outage(read, warn, outlook)
        found = next((item for item in runs if item["iteration"] == iteration), None)
        if found is None:
            raise CommandError("the run has left the history, so its result is unknown")
        if found["state"] != "running":
            return found
        if status and not quiet and (line := f"run {found['number']}: {_progress(status)}") != shown:
            shown = line
            echo(line)
        if status and (reason := stall.observe(status, time.monotonic(), count_failures=False)):
            raise CommandError(escape_control(f"run {found['number']} is still waiting: {reason}"))
        time.sleep(POLL_INTERVAL)


def _progress(status: dict[str, Any]) -> str:
    if (held := status.get("held")) and held["first_start"]:
        return str(held["reason"])
    counts = f"{status['completed']} out of {status['total']} complete, {status['running']} running"
    return "; ".join(filter(None, (counts, status["pending"], (status["failing"] or {}).get("summary"))))


def _row(item: dict[str, Any]) -> dict[str, Any]:
    started = item["started_at"]
    ended = item["ended_at"]
    seconds = round(parse_timestamp(ended) - parse_timestamp(started)) if ended else None
    return {
        "Run": str(item["number"]),
        "Scheduled": _to_seconds(item["scheduled_at"]) or "manual",
        "Started": _to_seconds(started),
        "Duration": "" if seconds is None else go_duration(seconds * 10**9),
        "State": item["state"],
        "Task": short_id(item["tasks"][-1]) if item["tasks"] else "",
        "Reason": item["reason"],
    }


def _to_seconds(timestamp: str | None) -> str:
    return f"{timestamp[:19]}Z" if timestamp else ""
