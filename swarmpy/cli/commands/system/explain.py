"""`swarmpy explain`: print the daemon's explanation of a task's or service's placement.

Shows the summary, what each task is waiting for, each node's verdict and the smallest change that would help.
Unknown fields from a newer daemon are printed as JSON.
"""

from typing import Any

from swarmpy.cli.format.human import capitalize, human_duration
from swarmpy.cli.format.output import align_columns, echo, echo_lines, echo_verbatim
from swarmpy.cli.format.task_logs import last_log_lines
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client
from swarmpy.gotemplate.values import go_json


def wants_json(parsed: ParsedArgs) -> bool:
    """Return whether either of the flags asks for JSON."""
    return parsed.get_bool("json") or parsed.get_str("format") == "json"


def explain(parsed: ParsedArgs) -> int:
    """Print the daemon's explanation."""
    client = Client(parsed.host)
    response = client.get("/swarmpy/v1/explain", ref=parsed.args[0])
    if wants_json(parsed):
        echo_verbatim(go_json(response))
    else:
        print_explanation(client, response)
    return 0


def print_explanation(client: Client, response: dict[str, Any]) -> None:
    """Print an explanation, and the last log lines of the task that it blames."""
    echo_lines(format_explanation(response))
    if log_lines := last_log_lines(client.host, response.get("log_task", "")):
        echo("\n".join(["", *log_lines]))


_KNOWN_KEYS = {
    "kind",
    "id",
    "name",
    "summary",
    "at",
    "tasks",
    "nodes",
    "smallest_change",
    "notes",
    "log_task",
}


def format_explanation(response: dict[str, Any]) -> list[str]:
    """Format an explanation as lines."""
    lines = [f"{response.get('name', '')}: {response.get('summary', '')}"]
    tasks = response.get("tasks") or []
    if tasks:
        rows = [_task_row(task, int(response.get("at") or 0)) for task in tasks]
        lines += ["", *align_columns([["TASK", "STATE", "DESIRED", "NODE", "DETAILS"], *rows])]
    nodes = response.get("nodes") or []
    if nodes:
        header = ["NODE", "FITS", "REASON", "SUGGESTED CHANGE"]
        waiting = any(task.get("state") in ("new", "pending") for task in tasks)
        table = [row if waiting else row[:-1] for row in (header, *map(_node_row, nodes))]
        lines += ["", *align_columns(table)]
    if response.get("smallest_change"):
        lines += ["", f"Smallest change: {response['smallest_change']}"]
    if response.get("notes"):
        lines += ["", *(str(note) for note in response["notes"])]
    extra = [f"{key}: {go_json(value)}" for key, value in response.items() if key not in _KNOWN_KEYS]
    if extra:
        lines += ["", *extra]
    return [line.rstrip() for line in lines]


def _task_row(task: dict[str, Any], at: int) -> list[str]:
    name = str(task.get("name", "")).removesuffix(f".{task.get('id', '')}")
    waits = _cell(task.get("waits"))
    remaining = int(task.get("until") or 0) - at
    if remaining > 0:
        waits += f" (for {human_duration(remaining / 1e9).lower()} more)"
    state = capitalize(str(task.get("state", "")))
    desired = capitalize(str(task.get("desired", "")))
    return [name, state, desired, _cell(task.get("node")), waits]


def _node_row(verdict: dict[str, Any]) -> list[str]:
    name = str(verdict.get("node") or verdict.get("node_id", ""))
    fits = "yes" if verdict.get("fits") else "no"
    return [name, fits, _cell(verdict.get("reasons")), _cell(verdict.get("change"))]


def _cell(value: Any) -> str:
    return (", ".join(value) if isinstance(value, list) else str(value or "")) or "-"
