"""What a node says of its networks when it is examined (`net doctor`), and what is made of it.

What belongs here: the shapes that cross between nodes and out of the API. What does not: judging
(plan/network/diagnostics), looking (agent/network/diagnostics).
"""

from __future__ import annotations

import msgspec


class UnderlayPath(msgspec.Struct, frozen=True):
    """The underlay's way to a peer: whether it passes small datagrams, and those of `size` bytes whole."""

    peer: str
    size: int
    small: bool
    full: bool


class OverlayPath(msgspec.Struct, frozen=True):
    """The way through a network to a task (or node, in the ingress network) on another node."""

    network_id: str
    node_id: str
    address: str
    small: bool
    full: bool


class RepairRecord(msgspec.Struct, frozen=True):
    """Something that others had changed in the kernel and that the agent put right, `ago` seconds ago."""

    network_id: str
    what: str
    ago: float = 0.0


class NetworkProblem(msgspec.Struct, frozen=True):
    """What is not as it should be and could not be mended."""

    network_id: str
    what: str
    help: str = ""
    """What would help, where that is not what usually does."""


class NodeReport(msgspec.Struct, frozen=True, kw_only=True):
    """All that one node says. `digests`: of its tables, by network id; `paths` and `crossings`: those that
    failed, of so many that were `tried`."""

    node_id: str
    digests: dict[str, str] = {}
    problems: tuple[NetworkProblem, ...] = msgspec.field(default=(), name="wrong")
    repairs: tuple[RepairRecord, ...] = msgspec.field(default=(), name="mended")
    paths: tuple[UnderlayPath, ...] = ()
    overlay_paths: tuple[OverlayPath, ...] = msgspec.field(default=(), name="crossings")
    tried: int = 0
    unreachable: tuple[str, ...] = msgspec.field(default=(), name="lost")
    """Underlay addresses that its probes do not hear."""


class Finding(msgspec.Struct, frozen=True, order=True):
    """One thing that a user reads. `kind`: problem, note or mended. Names, not ids."""

    kind: str
    node: str
    network: str
    what: str
    help: str = ""


class NetworkSyncStatus(msgspec.Struct, frozen=True, kw_only=True):
    """How far a node is known to have followed a network: digest of the table that it was told, and the
    cluster's version up to which its kernel is known to be as told."""

    digest: str
    version: int
