"""Each pair's row in `net peers`, and where `net doctor` says that the tunnel's port is blocked."""

from itertools import permutations

import pytest
from msgspec.structs import replace

from swarmpy.features.wireguard.plan import peers
from swarmpy.model.lifecycle import Role
from swarmpy.model.network.host_usage import HostAddress, HostUsage
from swarmpy.model.network.tunnels import PeerReport, Tunnel, TunnelReport
from tests.plan.harness import PlanHarness, make_node


def cluster(names, *, blocked=(), behind_nat=(), relayed=()):
    """Return the state and the reports. Pairs are written "w1-w2", and m1 relays those in `relayed`."""
    nodes, seen = [], {name: [] for name in names}
    for number, name in enumerate(names, 1):
        own = HostAddress("eth0", "192.168.1.2" if name in behind_nat else "192.0.2.1")
        role = Role.MANAGER if name.startswith("m") else Role.WORKER
        relays = {f"node-{other}": "node-m1" for other in names if f"{name}-{other}" in relayed}
        tunnel = Tunnel(address=f"198.19.0.{number}", active=True, relays=relays)
        nodes.append(replace(make_node(name, role=role, host=HostUsage(addresses=(own,))), tunnel=tunnel))
    for one, other in permutations(names, 2):
        pair = "-".join(sorted((one, other)))
        direct, narrow = pair not in blocked, pair == "m1-w2"
        seen[one].append(PeerReport(
            node_id=f"node-{other}", direct=direct, connected=direct or pair in relayed,
            endpoint=f"{other}:51820" if direct else "", mtu=(1200 if narrow else 1420) if direct else 0,
            rtt=0.01, handshake_age=(90.0 if narrow else 5.0) if direct else None,
        ))  # fmt: skip
    reports = {f"node-{name}": TunnelReport(peers=tuple(seen[name])) for name in names}
    return PlanHarness(*nodes).state, reports


def rows(state, reports):
    return {
        f"{pair.node.hostname}-{pair.peer.hostname}": (pair.path, pair.endpoint, pair.handshake_age, pair.mtu)
        for pair in peers.pairs(state, reports)
    }


def test_relayed_pair_has_the_figures_of_its_worse_leg():
    assert rows(*cluster(["w2", "m1", "w1"], blocked=["w1-w2"], relayed=["w1-w2"])) == {
        "m1-w1": ("direct", "w1:51820", 5.0, 1420),
        "m1-w2": ("direct", "w2:51820", 90.0, 1200),
        "w1-w2": ("relayed", "", 90.0, 1200),
    }


def test_one_end_is_enough_and_none_is_unknown():
    state, reports = cluster(["m1", "w1", "w2"], blocked=["m1-w1"])
    paths = {pair: row[0] for pair, row in rows(state, {"node-m1": reports["node-m1"]}).items()}
    assert paths == {"m1-w1": "down", "m1-w2": "direct", "w1-w2": "unknown"}


@pytest.mark.parametrize(
    ("blocked", "behind_nat", "expected"),
    [
        ([], [], []),
        (["w1-w2"], ["w1", "w2"], []),
        (["w1-w2"], ["w1"], ["note w2: no direct path to w1: a manager relays the traffic"]),
        (["m1-m2", "m1-w1", "m1-w2"], [],
         ["problem m1: UDP port 4500 is blocked: no node reaches this manager on it"]),
        (["m1-w1", "m2-w1", "w1-w2"], [],
         ["problem w1: UDP port 4500 is blocked between this node and m1, m2"]),
        (["m2-w2"], [], ["problem w2: UDP port 4500 is blocked between this node and m2"]),
    ],
)  # fmt: skip
def test_blocked_port_is_blamed_on_the_right_node(blocked, behind_nat, expected):
    state, reports = cluster(["m1", "m2", "w1", "w2"], blocked=blocked, behind_nat=behind_nat)
    assert [f"{one.kind} {one.node}: {one.what}" for one in peers.findings(state, reports, 4500)] == expected


def test_node_without_a_tunnel_or_a_report_is_no_blocked_port():
    state, reports = cluster(["m1", "w1", "w2"], blocked=["m1-w1", "m1-w2", "w1-w2"])
    reports = {"node-m1": reports["node-m1"], "node-w1": TunnelReport(problem="no wireguard-go")}
    assert [(one.node, one.what) for one in peers.findings(state, reports, 51820)] == [
        ("w1", "cannot set up the WireGuard tunnel: no wireguard-go")
    ]
