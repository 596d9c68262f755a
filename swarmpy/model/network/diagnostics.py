"""Reports and findings of network diagnostics (`net doctor`), as sent between nodes and by the API."""

import msgspec

from swarmpy.model.network.host_usage import HostUsage


class UnderlayPath(msgspec.Struct, frozen=True):
    """An underlay probe result: whether small and unfragmented `size`-byte datagrams reach a peer."""

    peer: str
    size: int
    small: bool
    full: bool


class OverlayPath(msgspec.Struct, frozen=True):
    """An overlay probe result for a task on another node, or for a node on the ingress network."""

    network_id: str
    node_id: str
    address: str
    small: bool
    full: bool


class RepairRecord(msgspec.Struct, frozen=True):
    """Kernel state drift that the agent repaired `ago` seconds ago."""

    network_id: str
    what: str
    ago: float = 0.0


class NetworkProblem(msgspec.Struct, frozen=True):
    """A problem that the agent could not repair."""

    network_id: str
    what: str
    help: str = ""
    """Suggested fix, if it differs from the usual one."""


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """One node's diagnostics report.

    `digests` are its table digests by network ID. `paths` and `overlay_paths` list the failed probes, out of
    `tried`.
    """

    node_id: str
    digests: dict[str, str] = {}
    problems: tuple[NetworkProblem, ...] = msgspec.field(default=(), name="wrong")
    repairs: tuple[RepairRecord, ...] = msgspec.field(default=(), name="mended")
    paths: tuple[UnderlayPath, ...] = ()
    overlay_paths: tuple[OverlayPath, ...] = msgspec.field(default=(), name="crossings")
    tried: int = 0
    unreachable: tuple[str, ...] = msgspec.field(default=(), name="lost")
    """Underlay addresses that do not answer the node's probes."""
    host: HostUsage | None = None
    """What the host uses at this moment; None if it could not be read in time."""


class Finding(msgspec.Struct, frozen=True, order=True):
    """A user-facing finding, with names instead of IDs. `kind` is "problem", "note" or "mended"."""

    kind: str
    node: str
    network: str
    what: str
    help: str = ""


class NetworkSyncStatus(msgspec.Struct, frozen=True, kw_only=True):
    """A node's progress on one network.

    `digest` is that of the last table sent to it. `version` is the cluster state version that its kernel is
    known to have applied.
    """

    digest: str
    version: int


def mtu_error_message(peer: str, size: int) -> str:
    """Return the error message for a path that passes only small packets."""
    header_size = 48 if ":" in peer else 28
    return (
        f"the path to {peer} passes small packets but drops packets of {size + header_size} bytes: "
        "large transfers over the overlay will hang. Raise the MTU along the path (switch, tunnel, "
        "cloud network), or create the network with a lower --opt com.docker.network.driver.mtu"
    )
