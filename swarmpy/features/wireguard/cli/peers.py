"""`swarmpy net peers`: list the WireGuard path between every two nodes."""

from typing import Any

from swarmpy.cli.format.human import human_duration
from swarmpy.cli.format.output import print_list, warn
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client

_HEADERS = {
    "Node": "NODE",
    "Peer": "PEER",
    "Path": "PATH",
    "Via": "VIA",
    "Handshake": "LAST HANDSHAKE",
    "RTT": "RTT",
    "MTU": "MTU",
}


def peers(parsed: ParsedArgs) -> int:
    """Print one row for each pair, and warn of nodes that did not report or have no tunnel."""
    query = {"node": parsed.args[0]} if parsed.args else {}
    report = Client(parsed.host).get("/swarmpy/v1/net/peers", **query)
    rows = list(map(_row, report["pairs"]))
    print_list(rows, _HEADERS, tuple(_HEADERS), format_=parsed.get_str("format"), quiet=False)
    for node in report["nodes"]:
        if node["error"]:
            warn(f"WARNING: {node['name']}: {node['error']}")
    return 0


def _row(pair: dict[str, Any]) -> dict[str, str]:
    age = pair["handshake_seconds"]
    rtt = pair["rtt_seconds"]
    return {
        "Node": pair["node"]["name"],
        "Peer": pair["peer"]["name"],
        "Path": pair["path"],
        "Via": pair["relay"]["name"] if pair["relay"] else pair["endpoint"],
        "Handshake": "" if age is None else f"{human_duration(age)} ago",
        "RTT": "" if rtt is None else f"{rtt * 1000:.1f}ms",
        "MTU": str(pair["mtu"] or ""),
    }
