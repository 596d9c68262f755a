"""`swarmpy doctor --cluster`: print a manager's report on the whole cluster."""

import json
from collections import Counter
from typing import Any

from swarmpy.cli.format.output import echo_lines, echo_verbatim
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import REQUEST_TIMEOUT, ApiError, Client
from swarmpy.client.errors import RequestTimeoutError


def doctor(parsed: ParsedArgs) -> int:
    """Print the findings, worst first. Exits 1 if any is critical."""
    without = [*parsed.get_list("without"), *parsed.args]
    if not all(without):
        raise CommandError("--without needs the name or ID of a node")
    try:
        report = Client(parsed.host).get(
            "/swarmpy/v1/doctor", **({"without": ",".join(without)} if without else {})
        )
    except RequestTimeoutError:
        raise CommandError(
            f"no answer after {REQUEST_TIMEOUT:g} s: still waiting for the manager itself, whose daemon or "
            "disk may hang. Ask another manager with -H"
        ) from None
    except ApiError as error:
        if error.reason != "no-leader":
            raise
        report = _without_leader(error.message, without)
    if parsed.get_str("format") == "json":
        echo_verbatim(json.dumps(report))
    else:
        echo_lines(format_report(report))
    return 0 if report["healthy"] else 1


def _without_leader(message: str, without: list[str]) -> dict[str, Any]:
    finding = {
        "kind": "lost-quorum",
        "name": "Cluster",
        "severity": "critical",
        "reason": "",
        "label": "Quorum lost",
        "detail": message,
        "fix": "try another manager, as this one may be cut off; otherwise bring managers back, "
        "or if they are gone for good, run 'swarmpy init --force-new-cluster'",
        "link": "nodes",
        "stack": "",
    }
    caveat = "Nothing else can be checked without a leader."
    return {
        "healthy": False,
        "findings": [finding],
        "without": without,
        "nodes": 0,
        "services": 0,
        "caveat": caveat,
    }


def format_report(report: dict[str, Any]) -> list[str]:
    """Format the findings and a summary as lines."""
    lines = []
    for finding in report["findings"]:
        lines.append(f"{finding['severity'].upper():10}{finding['name']}: {finding['label']}")
        if finding["detail"]:
            lines.append(f"{'':10}{finding['detail']}")
        lines += [f"{'':10}Fix: {finding['fix']}", ""]
    counts = Counter(finding["severity"] for finding in report["findings"])
    if counts:
        words = []
        for name, count in counts.items():
            is_plural = count > 1 and name != "critical"
            words.append(f"{count} {name}s" if is_plural else f"{count} {name}")
        lines.append(f"{', '.join(words)}.")
    elif report["without"]:
        lines.append(f"Every service would keep running without {', '.join(report['without'])}.")
    else:
        lines.append("No findings. Every service would survive the loss of any one node.")
    return [*lines, report["caveat"]]
