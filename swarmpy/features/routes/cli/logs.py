"""`swarmpy route logs`: print the access log of the proxies on all nodes."""

import json
import sys
from collections.abc import Callable
from typing import Any
from urllib.parse import urlencode

from swarmpy.cli.commands.service.log_search import REQUESTS_PATH, search_query
from swarmpy.cli.commands.service.logs import parse_tail
from swarmpy.cli.format.human import short_id
from swarmpy.cli.format.output import echo_lines, echo_verbatim, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.frames import read_lines
lazy from swarmpy.cli.format.template import Template
lazy from swarmpy.gotemplate.values import go_json

Entry = dict[str, Any]
_FIELDS = {
    "Time": "time", "Node": "node_name", "Client": "client", "Method": "method", "Host": "host",
    "Path": "path", "Status": "status", "Bytes": "bytes", "DurationMs": "duration_ms",
    "Service": "service_name", "Task": "task", "Reason": "reason",
    "RequestID": "request_id", "Referrer": "referrer", "UserAgent": "user_agent",
}  # fmt: skip


def logs(parsed: ParsedArgs) -> int:
    """Print the requests. Without --follow, the exit code is 1 if a node's log is missing."""
    show = _printer(parsed.get_str("format"))
    follow = parsed.get_bool("follow")
    status = 0
    query = [("tail", parse_tail(parsed.get_str("tail"))), ("follow", str(int(follow)))]
    query += search_query(parsed).items()
    query += [("ref", reference) for reference in parsed.args]
    if parsed.has("min-duration"):
        query.append(("min_duration_ms", str(-(-parsed.values["min-duration"] // 10**6))))
    path = REQUESTS_PATH if search_query(parsed) else "/swarmpy/v1/routes/logs"
    for line in read_lines(Client(parsed.host).stream(f"{path}?{urlencode(query)}", {})):
        entry = json.loads(line)
        if "warning" in entry:
            warn(f"Warning: {entry['warning']}")
        elif "error" in entry:
            warn(f"Warning: the log is incomplete: {entry['error']}")
            status = 1
        else:
            show({name: entry.get(key, "") for name, key in _FIELDS.items()})
            sys.stdout.flush()
    if follow and not parsed.get_str("until"):
        raise CommandError("the log ended because the daemon stopped: run the command again with --since")
    return status


def _printer(format_: str) -> Callable[[Entry], None]:
    if not format_:
        return lambda entry: echo_lines([_format(entry)])
    if format_ == "json":
        return lambda entry: echo_verbatim(go_json(entry))
    template = Template(format_)
    return lambda entry: echo_lines([template.render(entry, strict=True)])


def _format(entry: Entry) -> str:
    task = f".{short_id(entry['Task'])}" if entry["Task"] else ""
    reason = f" ({entry['Reason']})" if entry["Reason"] else ""
    labels = {"id": "RequestID", "referrer": "Referrer", "agent": "UserAgent"}
    sender = "".join(f" {label}={json.dumps(entry[name])}" for label, name in labels.items() if entry[name])
    whole, _, fraction = entry["Time"].removesuffix("Z").partition(".")
    return (
        f"{whole}.{fraction[:3]:0<3}Z {entry['Node']} {entry['Client']} {entry['Method']} "
        f"{entry['Host']}{entry['Path']} {entry['Status'] or '-'} {entry['Bytes']}B {entry['DurationMs']}ms "
        f"{entry['Service'] or '-'}{task}{reason}{sender}"
    )
