"""`swarmpy info`: this node's cluster status. For Engine details, use `docker info` on the same socket."""

from typing import Any

from swarmpy.cli.format.human import go_duration
from swarmpy.cli.format.output import echo, echo_verbatim
from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import Client
lazy from swarmpy.cli.format.template import Template
lazy from swarmpy.gotemplate.values import go_json


def info(parsed: ParsedArgs) -> int:
    """Print the node's cluster status."""
    client = Client(parsed.host)
    data = client.get("/info")
    format_ = parsed.get_str("format")
    if format_:
        echo_verbatim(go_json(data) if format_ == "json" else Template(format_).render(data))
        return 0
    for line in [*_swarm_lines(data.get("Swarm") or {}), *(data.get("Warnings") or [])]:
        echo(line)
    return 0


def _swarm_lines(swarm: dict[str, Any]) -> list[str]:
    state = swarm.get("LocalNodeState") or "inactive"
    lines = [f"Swarm: {state}"]
    if swarm.get("Error"):
        lines.append(f" Error: {swarm['Error']}")
    if state in ("inactive", "locked"):
        return lines
    manager = bool(swarm.get("ControlAvailable"))
    lines += [f" NodeID: {swarm.get('NodeID', '')}", f" Is Manager: {'true' if manager else 'false'}"]
    if manager:
        lines += _manager_lines(swarm)
    lines.append(f" Node Address: {swarm.get('NodeAddr', '')}")
    lines.append(f" Swarmpy Version: {swarm.get('SwarmpyVersion', '')}")
    if swarm.get("SwarmpyBalancer"):
        lines.append(f" Load Balancer: {swarm['SwarmpyBalancer']}")
    remote = sorted(str(item.get("Addr", "")) for item in swarm.get("RemoteManagers") or [])
    if remote:
        lines += [" Manager Addresses:", *(f"  {address}" for address in remote)]
    return lines + [f"WARNING: {text}" for text in swarm.get("Warnings") or []]


def _manager_lines(swarm: dict[str, Any]) -> list[str]:
    cluster = swarm.get("Cluster") or {}
    spec = cluster.get("Spec") or {}
    lines = [
        f" ClusterID: {cluster.get('ID', '')}",
        f" Managers: {swarm.get('Managers', 0)}",
        f" Nodes: {swarm.get('Nodes', 0)}",
    ]
    for text, value in (
        ("Data Path Port", cluster.get("DataPathPort")),
        ("API Port", swarm.get("SwarmpyApiPort")),
        ("Task History Retention Limit", (spec.get("Orchestration") or {}).get("TaskHistoryRetentionLimit")),
        ("Snapshot Interval", (spec.get("Raft") or {}).get("SnapshotInterval")),
        ("Heartbeat Period", _format_duration((spec.get("Dispatcher") or {}).get("HeartbeatPeriod"))),
        ("Certificate Expiry", _format_duration((spec.get("CAConfig") or {}).get("NodeCertExpiry"))),
    ):
        if value:
            lines.append(f" {text}: {value}")
    locked = bool((spec.get("EncryptionConfig") or {}).get("AutoLockManagers"))
    return [*lines, f" Autolock Managers: {'true' if locked else 'false'}"]


def _format_duration(nanoseconds: Any) -> str:
    return go_duration(int(nanoseconds)) if nanoseconds else ""
