"""The handler for `swarmpy status`."""

import json
import os
import sys

from swarmpy.cli.format.output import echo, echo_lines, echo_verbatim
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.cli.parser.help_text import terminal_width
from swarmpy.client.api import DEFAULT_HOST, ApiError, Client, is_remote
from swarmpy.client.errors import ConnectionLostError, DaemonUnreachableError, RequestTimeoutError
from swarmpy.features.status.cli.screen import Json, format_report
lazy from swarmpy.cli.commands.system.explain import print_explanation
lazy from swarmpy.host.installation import STATE_DIR

LOCAL_TIMEOUT = 8.0
"""Seconds for the answer. The daemon's own timeouts add up to 5 s."""
REMOTE_TIMEOUT = 20.0
"""The TLS listener first waits for a leader, to check the token."""
MAX_EXPLAINED = 2
_DAEMON_LOG = "journalctl -u swarmpy -n 50"


def status(parsed: ParsedArgs) -> int:
    """Print the overview. Exits 0 only if all is known to be well."""
    if "" in parsed.args:
        raise CommandError("the name is empty: name a stack or a service, or leave the argument out")
    client = Client(parsed.host, timeout=REMOTE_TIMEOUT if is_remote(parsed.host) else LOCAL_TIMEOUT)
    stack = parsed.args[0] if parsed.args else ""
    report = _read(client, stack)
    if parsed.get_str("format") == "json":
        echo_verbatim(json.dumps(report))
    else:
        echo_lines(format_report(report, stack, terminal_width() if sys.stdout.isatty() else sys.maxsize))
        if stack and report["cluster"] and report["cluster"]["current"]:
            _print_details(client, stack, report["cluster"])
    return 0 if report["verdict"] == "ok" else 1


def _print_details(client: Client, name: str, cluster: Json) -> None:
    """Explain the named service, or those of the stack that are in trouble, and say where the rest is."""
    troubled = [one["name"] for one in cluster["services"] if one["tone"] in ("warn", "bad")]
    explained = [cluster["service"]] if cluster.get("service") else troubled[:MAX_EXPLAINED]
    for service in explained:
        echo("")
        print_explanation(client, client.get("/swarmpy/v1/explain", ref=service))
    group = "service" if cluster.get("service") else "stack"
    echo_lines(["", f"Logs: swarmpy {group} logs {name}", f"Timeline: swarmpy explain --since 24h {name}"])


def _read(client: Client, stack: str) -> Json:
    """Return the daemon's report, or one that says why there is none."""
    node = "that manager" if is_remote(client.host) else ""
    try:
        report: Json = client.get("/swarmpy/v1/overview", stack=stack)
    except DaemonUnreachableError as error:
        if client.host == DEFAULT_HOST and not os.path.exists(STATE_DIR):
            detail = "create a cluster here, or reach yours with 'swarmpy -H ssh://USER@MANAGER status'"
            return _unknown("Not set up on this machine", detail, "sudo swarmpy init")
        return _unknown("Not reachable", " ".join(error.message.split()), _DAEMON_LOG, node)
    except RequestTimeoutError, ConnectionLostError:
        detail = f"{client.host} took the request, but sent no answer; another manager may"
        return _unknown("Not responding", detail, _DAEMON_LOG, node)
    except ApiError as error:
        if error.status != 503:
            raise
        return _unknown("Not available", error.text, "swarmpy status", node)
    return report


def _unknown(label: str, detail: str, command: str, node: str = "") -> Json:
    problem = {
        "kind": "unchecked",
        "name": "Daemon",
        "severity": "warning",
        "label": label,
        "detail": detail,
        **dict.fromkeys(("reason", "fix", "outage", "link", "stack"), ""),
        "category": "unknown",
        "occurred_at": None,
        "next": {"command": command, "node": node, "admin": True},
    }
    return {"verdict": "unknown", "problems": [problem], "cluster": None}
