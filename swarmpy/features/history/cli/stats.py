"""`swarmpy stats --since`: what services and nodes have used and served."""

from typing import Any

from swarmpy.cli.commands.system import stats as live
from swarmpy.cli.format.human import escape_control, format_bytes, natural_sort_key
from swarmpy.cli.format.output import print_list, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.features.history.cli import recorded
from swarmpy.model.syntax.durations import NANOSECONDS

_HEADERS = {
    "Time": "TIME",
    "Name": "NAME",
    "Type": "TYPE",
    "CPUPerc": "TOTAL CPU",
    "CPUPeak": "TASK CPU PEAK",
    "MemUsage": "TOTAL MEM",
    "MemPeak": "TASK MEM PEAK / LIMIT",
    "Disk": "DISK",
    "Requests": "REQUESTS",
    "Errors": "5XX",
    "P95": "P95",
}


def stats(parsed: ParsedArgs) -> int:
    """Print a row for each service and node or, with --step, for each of their intervals."""
    if not recorded.asks_for_past(parsed, "until", "step"):
        return live.stats(parsed)
    step = parsed.values["step"] if parsed.has("step") else 0
    if step < 0 or step % NANOSECONDS["m"]:
        raise CommandError("invalid --step: figures are kept by the minute, so use a value such as 1m or 6h")
    reply = recorded.read(parsed, "figures", step=step // NANOSECONDS["s"])
    rows = []
    for series in sorted(
        reply["series"], key=lambda one: (one["scope"] == "node", natural_sort_key(one["name"]))
    ):
        points = series["points"] or [series["total"] | {"time": reply["since"]}]
        rows += [_row(series, point) for point in points]
    columns = tuple(field for field in _HEADERS if step or field != "Time")
    print_list(rows, _HEADERS, columns, format_=parsed.get_str("format"), quiet=False)
    if not rows:
        warn("Nothing was recorded in that time.")
    return 0


def _size(value: int | None) -> str:
    return "-" if value is None else format_bytes(value)


def _number(value: float | None, pattern: str) -> str:
    return "-" if value is None else pattern.format(value)


def _row(series: dict[str, Any], point: dict[str, Any]) -> dict[str, str]:
    return {
        "Time": recorded.local(point["time"], "%Y-%m-%d %H:%M"),
        "Name": escape_control(series["name"]),
        "Type": series["scope"],
        "CPUPerc": _number(point["cpu_percent"], "{:.2f}%"),
        "CPUPeak": _number(point["cpu_peak_percent"], "{:.2f}%"),
        "MemUsage": _size(point["memory_bytes"]),
        "MemPeak": f"{_size(point['memory_peak_bytes'])} / {_size(point['memory_limit_bytes'])}",
        "Disk": _size(point["disk_bytes"]),
        "Requests": str(point["requests"]),
        "Errors": str(point["errors"]),
        "P95": _number(point["p95_ms"], "{:.0f}ms"),
    }
