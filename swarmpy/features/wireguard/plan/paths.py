"""Turns the nodes' reports into their keys, public endpoints and MTUs, and each pair's path.

WireGuard accepts a source address only from the peer that it routes the address to. A pair therefore works
only while both ends use the same path, so the leader chooses it, and only while it can tell both.
"""

import base64
from collections.abc import Mapping
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.features.wireguard.plan.config import members, relay_of
from swarmpy.model.lifecycle import Role
from swarmpy.model.network.tunnels import (
    DEFAULT_MTU,
    MIN_MTU,
    PeerReport,
    Tunnel,
    TunnelReport,
    join_endpoint,
    split_endpoint,
)
from swarmpy.model.objects import Node
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState

MAX_PROBLEM_LENGTH = 400

Reports = Mapping[str, TunnelReport]
"""By node ID, the latest report of each node that has a responsive session. Reports are untrusted."""


def plan(state: ClusterState, reports: Reports) -> list[Change]:
    """Return the changes to the nodes' tunnels."""
    view = Connectivity(state, reports)
    keys = {tunnel.public_key for _, tunnel in view.members}
    changes: list[Change] = []
    for node, tunnel in view.members:
        updated = replace(tunnel, endpoint=view.public_endpoint(node, tunnel), relays=view.relays(node))
        if (report := reports.get(node.id)) is not None:
            problem = "".join(filter(str.isprintable, report.problem[:MAX_PROBLEM_LENGTH]))
            updated = replace(updated, problem=problem or view.isolation(node), mtu=view.mtu(node, tunnel))
            updated = _with_key(updated, report.public_key, keys)
            keys.add(updated.public_key)
        if updated != tunnel:
            changes.append(Put(replace(node, tunnel=updated), "tunnel reports"))
    return changes


def _with_key(tunnel: Tunnel, key: str, taken: set[str]) -> Tunnel:
    """Accept a new key. Another node's key would take over that node's traffic, so it must be replaced."""
    if key in (tunnel.public_key, tunnel.retired_key) or not _is_key(key):
        return tunnel
    return replace(tunnel, retired_key=key) if key in taken else replace(tunnel, public_key=key)


def _is_key(text: str) -> bool:
    """Accept only the canonical encoding, so that equal keys are equal strings."""
    try:
        raw = base64.b64decode(text[:44])
    except ValueError:
        return False
    return len(raw) == 32 and any(raw) and base64.b64encode(raw).decode() == text


class Connectivity:
    """The reports, indexed by pair."""

    def __init__(self, state: ClusterState, reports: Reports) -> None:
        self.members = members(state)
        self._port = state.cluster.wireguard.port if state.cluster and state.cluster.wireguard else 0
        self._nodes = {node.id: node for node, _ in self.members}
        self._managers = [key for key, node in self._nodes.items() if node.role is Role.MANAGER]
        self._seen = {
            (key, peer.node_id): peer
            for key, report in reports.items()
            for peer in report.peers[: len(state.nodes)]
            if key in self._nodes and peer.node_id in self._nodes
        }

    def seen(self, node_id: str, peer_id: str) -> PeerReport | None:
        """Return what a node reports about a peer."""
        return self._seen.get((node_id, peer_id))

    def relays(self, node: Node) -> dict[str, str]:
        """Return the relays of the pairs that are stored at `node`."""
        chosen = {key: self._relay(node, peer) for key, peer in self._nodes.items() if node.id < key}
        return {key: relay for key, relay in chosen.items() if relay}

    def _relay(self, one: Node, other: Node) -> str:
        current = relay_of(one, other) if relay_of(one, other) in self._nodes else ""
        if not (self.seen(one.id, other.id) and self.seen(other.id, one.id)):
            return current
        if self._is_direct(one.id, other.id):
            return ""
        usable = [key for key in self._managers if self._is_leg(one, key) and self._is_leg(other, key)]
        if current in self._managers and not any(self._has_lost(end.id, current) for end in (one, other)):
            return current  # it forwards even while its daemon is down
        return usable[0] if usable else current

    def _is_direct(self, one: str, other: str) -> bool:
        directions = (self.seen(one, other), self.seen(other, one))
        return all(seen and seen.direct for seen in directions)

    def _is_leg(self, end: Node, relay: str) -> bool:
        """Return whether `end` reaches `relay` directly, and their own pair uses that path."""
        seen = self.seen(end.id, relay)
        return seen is not None and seen.direct and not relay_of(end, self._nodes[relay])

    def _has_lost(self, end: str, relay: str) -> bool:
        seen = self.seen(end, relay)
        return (seen is not None and not seen.direct) or bool(relay_of(self._nodes[end], self._nodes[relay]))

    def isolation(self, node: Node) -> str:
        """Return a message if the node reaches no other node, although a manager's tunnel is running."""
        others = [self.seen(node.id, key) for key in self._nodes if key != node.id]
        if any(seen and seen.direct for seen in others):
            return ""
        if not any(self.seen(key, node.id) and self.seen(node.id, key) for key in self._managers):
            return ""
        return f"no manager answers through the tunnel: allow UDP port {self._port} from this node to them"

    def public_endpoint(self, node: Node, tunnel: Tunnel) -> str:
        """Return where the node's NAT maps its port. Workers are believed only if no manager sees a NAT."""
        for observers in (self._managers, self._nodes):
            reported = (seen for key in observers if (seen := self.seen(key, node.id)) and seen.direct)
            endpoints = [found for seen in reported if (found := _translated(node, seen.endpoint))]
            if endpoints:
                return tunnel.endpoint if tunnel.endpoint in endpoints else endpoints[0]
        return tunnel.endpoint

    def mtu(self, node: Node, tunnel: Tunnel) -> int:
        """Return the smallest MTU of the node's direct paths. It rises only once all are measured."""
        sizes = [
            seen.mtu if seen else 0
            for key in self._nodes
            if key != node.id
            if (seen := self.seen(node.id, key)) is None or seen.direct
        ]
        measured = [min(max(size, MIN_MTU), DEFAULT_MTU) for size in sizes if size]
        if tunnel.mtu and len(measured) < len(sizes):
            measured.append(tunnel.mtu)
        return min(measured, default=tunnel.mtu)


def _translated(node: Node, endpoint: str) -> str:
    """Return the endpoint in canonical form, or "" if it is invalid or on one of the node's interfaces."""
    with suppress(ValueError):
        host, port = split_endpoint(endpoint)
        if all(item.address != host for item in node.host_usage.addresses):
            return join_endpoint(host, port)
    return ""
