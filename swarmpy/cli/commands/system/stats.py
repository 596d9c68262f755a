"""`swarmpy stats`: the resource usage of tasks on all nodes, once or as a table that refreshes."""

import io
import shutil
import sys
import time
from contextlib import redirect_stdout
from typing import Any
from urllib.parse import urlencode

from swarmpy.cli.format.human import escape_control, format_bytes, natural_sort_key, short_id
from swarmpy.cli.format.output import print_list, warn
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import ApiError, Client

REFRESH_INTERVAL = 2.0
"""Seconds between the starts of two requests."""
_HEADERS = {
    "ID": "ID",
    "Name": "NAME",
    "Service": "SERVICE",
    "Node": "NODE",
    "CPUPerc": "CPU %",
    "CPULimit": "CPU LIMIT",
    "MemUsage": "MEM USAGE / LIMIT",
    "MemPerc": "MEM %",
    "NetIO": "NET I/O",
    "PIDs": "PIDS",
}
_COLUMNS = tuple(field for field in _HEADERS if field != "Service")
_CLEAR_SCREEN = "\x1b[H\x1b[J"


def stats(parsed: ParsedArgs) -> int:
    """Print samples until interrupted, or once with --no-stream. Nodes without samples get a warning."""
    client = Client(parsed.host)
    format_ = parsed.get_str("format")
    path = f"/swarmpy/v1/stats?{urlencode([('service', name) for name in parsed.args])}".rstrip("?")
    once = parsed.get_bool("no-stream")
    redraw = not once and sys.stdout.isatty() and format_.partition(" ")[0] in ("", "table")
    started = time.monotonic()
    table, warnings = _render(client.get(path), format_)
    while True:
        if redraw:
            table = _CLEAR_SCREEN + _fit(table, shutil.get_terminal_size().lines - len(warnings) - 1)
        sys.stdout.write(table)
        sys.stdout.flush()
        for warning in warnings:
            warn(escape_control(f"Warning: {warning}"))
        if once:
            return 0
        time.sleep(max(0.0, started + REFRESH_INTERVAL - time.monotonic()))
        started = time.monotonic()
        try:
            table, warnings = _render(client.get(path), format_)
        except ApiError as error:
            if error.status != 503:
                raise
            table, warnings = "", [error.text]  # such as during an election


def _render(reply: dict[str, Any], format_: str) -> tuple[str, list[str]]:
    """Return the formatted samples, and a warning for each node that is missing from them."""
    rows = sorted(map(_row, reply["tasks"]), key=lambda row: natural_sort_key(row["Name"]))
    with redirect_stdout(io.StringIO()) as table:
        print_list(rows, _HEADERS, _COLUMNS, format_=format_, quiet=False)
    return table.getvalue(), [f"some tasks are not shown: {node['error']}" for node in reply["missing"]]


def _fit(table: str, height: int) -> str:
    """Cut a table to `height` lines, so that its header stays on the screen."""
    lines = table.splitlines(keepends=True)
    kept = max(height - 1, 2)
    if len(lines) <= kept + 1:
        return table
    return "".join(lines[:kept]) + f"({len(lines) - kept} more: name services, or use --no-stream)\n"


def _row(sample: dict[str, Any]) -> dict[str, str]:
    memory = sample["memory_bytes"]
    limit = sample["memory_limit_bytes"]
    row = {
        "ID": short_id(sample["task"]),
        "Name": f"{sample['service_name']}.{sample['slot'] or sample['node']}",
        "Service": sample["service_name"],
        "Node": sample["node_name"],
        "CPUPerc": f"{sample['cpu_percent']:.2f}%",
        "CPULimit": f"{sample['cpu_limit'] * 100:g}%" if sample["cpu_limit"] else "-",
        "MemUsage": f"{format_bytes(memory)} / {format_bytes(limit) if limit else '-'}",
        "MemPerc": f"{memory / limit:.2%}" if limit else "-",
        "NetIO": f"{format_bytes(sample['network_rx_bytes'])} / {format_bytes(sample['network_tx_bytes'])}",
        "PIDs": str(sample["pids"]),
    }
    return {key: escape_control(value) for key, value in row.items()}
