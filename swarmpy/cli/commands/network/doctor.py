"""`swarmpy net doctor`: print the daemon's overlay network diagnostics.

Exits 1 if there are problems and 0 otherwise. Drift that was already repaired is not a problem.
"""

from typing import Any

from swarmpy.cli.format.output import echo_lines, echo_verbatim
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
lazy from swarmpy.gotemplate.values import go_json


def doctor(parsed: ParsedArgs) -> int:
    """Print the daemon's findings."""
    if parsed.get_str("format") not in ("", "text", "json"):
        raise CommandError(f'invalid --format "{parsed.get_str("format")}": text and json are supported')
    query = {"network": parsed.args[0]} if parsed.args else {}
    response = Client(parsed.host).get("/swarmpy/v1/net/doctor", **query)
    if parsed.get_str("format") == "json":
        echo_verbatim(go_json(response))
    else:
        echo_lines(format_report(response))
    return 0 if response.get("healthy") else 1


def format_report(response: dict[str, Any]) -> list[str]:
    """Format the findings as lines: problems, notes, then repairs."""
    networks = ", ".join(str(item["name"]) for item in response.get("networks") or []) or "none"
    reported = response.get("reported") or []
    unresponsive = response.get("silent") or []
    lines = [
        f"Networks: {networks}",
        f"Nodes: {len(reported)} reported, {len(unresponsive)} did not; {response.get('tried', 0)} "
        "node-to-node paths probed",
    ]
    for finding in response.get("findings") or []:
        location = " ".join(
            part
            for part in (finding["node"], f"({finding['network']})" if finding["network"] else "")
            if part
        )
        label = "REPAIRED" if finding["kind"] == "mended" else str(finding["kind"]).upper()
        lines += ["", f"{label} {location}: {finding['what']}"]
        if finding.get("help"):
            lines.append(f"  Fix: {finding['help']}")
    return [*lines, "", _summary_line(response)]


def _summary_line(response: dict[str, Any]) -> str:
    if not response.get("healthy"):
        return "Problems found."
    if any(finding["kind"] == "note" for finding in response.get("findings") or []):
        return "No problems found, but see the notes above."
    return "No problems found."
