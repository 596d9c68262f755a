"""The leader's part of the WireGuard underlay: addresses, keys, relays, MTUs and switching."""

import base64
import random
import re
from itertools import combinations, permutations

import pytest
from msgspec.structs import replace

from swarmpy.features.wireguard.feature import WireGuard
from swarmpy.features.wireguard.plan import config
from swarmpy.features.wireguard.plan import endpoints as agent
from swarmpy.features.wireguard.plan.admission import for_new_cluster
from swarmpy.features.wireguard.plan.problems import cleartext, tunnel_problems
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.network.host_usage import HostAddress, HostRoute, HostUsage
from swarmpy.model.network.tunnels import PeerReport, TunnelReport, UnderlaySpec
from swarmpy.node import bootstrap
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.network.tables import affected_networks, build_table
from swarmpy.plan.nodes.status import has_same_address
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.restore import restore
from swarmpy.ports import InitRequest
from swarmpy.state.changes import Put
from tests.features.rules import RULES
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.leader import describe_command


def key(name: str) -> str:
    return base64.b64encode(name.encode().ljust(32, b".")).decode()


def node(name: str, local: str, public: str = ""):
    addresses = (HostAddress("docker0", "172.17.0.1"), HostAddress("eth0", local))
    host = HostUsage(addresses=addresses, routes=(HostRoute(f"{local.rpartition('.')[0]}.0/24", "eth0"),))
    made = make_node(name, role=Role.MANAGER if name[0] == "m" else Role.WORKER, host=host)
    return replace(made, id=name, status=replace(made.status, address=public or local))


class Tunnels(PlanHarness):
    """A cluster whose nodes report what the set `cut` of pairs without a direct path implies."""

    def __init__(self, names: str = "m1 m2 w1 w2") -> None:
        super().__init__(*(node(name, f"192.0.2.{i}") for i, name in enumerate(names.split(), 1)))
        self.cut, self.silent, self.plain = set(), set(), True
        self.keys, self.mtus, self.endpoints, self.lines = {}, {}, {}, []
        self.ingress = self.create_ingress()

    def submit(self, command):
        changes, _ = admit(self.now, self.state, command, {}, RULES)
        self.lines += [entry.phrase for entry in describe_command(self.state, command, changes, None)]
        self.put(*changes)
        return changes

    def update_underlay(self, **fields):
        self.submit(c.UpdateUnderlay(spec=UnderlaySpec(**fields)))

    def enabled(self):
        self.update_underlay(mode="wireguard")
        self.settle()
        assert self.state.cluster.wireguard.active
        return self

    def is_direct(self, one, other):
        return not {frozenset({one, other}), frozenset({one}), frozenset({other})} & self.cut

    def relay(self, one, other):
        return config.relay_of(self.state.nodes[one], self.state.nodes[other])

    def config(self, name):
        return config.build(self.state, self.state.nodes[name])

    def is_connected(self, one, other):
        relay = self.relay(one, other)
        legs = [(one, relay), (other, relay)] if relay else [(one, other)]
        return all(self.is_direct(*leg) and not self.relay(*leg) for leg in legs)

    def _report(self, name):
        peers = tuple(
            PeerReport(
                node_id=peer.node_id, direct=self.is_direct(name, peer.node_id), relay=peer.relay, plain=self.plain,
                connected=self.is_connected(name, peer.node_id), mtu=self.mtus.get(peer.node_id, 1420),
                endpoint=self.endpoints.get((name, peer.node_id), ""),
            )
            for peer in self.config(name).peers
        )  # fmt: skip
        return TunnelReport(public_key=self.keys.get(name, key(name)), peers=peers)

    def settle(self):
        for _ in range(10):
            names = [one.id for one, _ in config.members(self.state) if one.id not in self.silent]
            if not self.submit(c.ReportTunnels(reports={name: self._report(name) for name in names})):
                return
        raise AssertionError("the paths do not settle")

    def table(self):
        return build_table(self.state, self.state.networks[self.ingress])


@pytest.fixture
def h():
    return Tunnels().enabled()


def test_overlays_move_only_after_the_check_and_back_again():
    h = Tunnels()
    plain = h.table()
    h.update_underlay(mode="wireguard")
    assert h.table() == plain
    with pytest.raises(FailedPrecondition, match="being checked"):
        h.update_underlay(mode="plain")
    h.settle()
    assert (h.table().peers, h.table().mtu) == (tuple(f"198.19.0.{i}" for i in range(1, 5)), 1370)
    h.update_underlay(mode="plain")
    assert h.config("w1").plain_address == "192.0.2.3"
    h.settle()
    assert (h.table(), h.state.cluster.wireguard, h.config("w1")) == (plain, None, None)
    assert [line for line in h.lines if "key" not in line] == [
        "underlay check started",
        "underlay changed",
    ] * 2


@pytest.mark.parametrize(
    ("target", "fault", "error"),
    [
        ("wireguard", {"cut": {frozenset({"w2"})}}, "node w2: no manager answers .* UDP port 51820"),
        ("wireguard", {"silent": {"w1"}}, "node w1 does not report"),
        ("plain", {"plain": False}, "allow UDP ports 4789 and 7946"),
    ],
)
def test_a_failed_check_changes_nothing(target, fault, error):
    h = Tunnels().enabled() if target == "plain" else Tunnels()
    before = (h.table(), h.state.cluster.wireguard, list(h.state.nodes.rows.keys()))
    tunnels = [one.tunnel for one in h.state.nodes]
    vars(h).update(fault)
    h.update_underlay(mode=target)
    h.settle()
    assert not h.state.cluster.underlay_change.errors
    h.advance(60)
    h.settle()
    assert re.search(error, h.state.cluster.underlay_change.errors[0])
    assert (h.table(), h.state.cluster.wireguard, list(h.state.nodes.rows.keys())) == before
    assert [one.tunnel for one in h.state.nodes] == tunnels
    h.update_underlay(mode=target)  # and it can be tried again


@pytest.mark.parametrize(
    ("fields", "error"),
    [
        ({"mode": None, "mtu": 1300}, "need --underlay wireguard"),
        ({"port": 4790}, "reserved for encrypted networks"),
        ({"port": 70000}, "invalid WireGuard port"),
        ({"port": 5000}, "service dns publishes"),
        ({"mtu": 100}, "invalid WireGuard MTU"),
        ({"subnet": "10.255.128.0/20"}, "overlaps network ingress"),
        ({"subnet": "192.0.0.0/20"}, "overlaps a route of node"),
        ({"subnet": "127.0.0.0/20"}, "loopback"),
        ({"subnet": "fd00::/20"}, "use an IPv4 subnet"),
        ({"subnet": "10.9.0.1/20"}, "has host bits set"),
    ],
)
def test_invalid_settings(fields, error):
    h = Tunnels()
    h.create(
        spec("dns", EndpointSpec={"Ports": [{"Protocol": "udp", "TargetPort": 53, "PublishedPort": 5000}]})
    )
    with pytest.raises(InvalidArgument, match=error):
        h.update_underlay(**{"mode": "wireguard", **fields})


def test_nodes_that_rule_a_switch_out(h):
    plain = Tunnels()
    plain.submit(c.ObserveNode(node="w2", state=NodeState.DOWN))
    with pytest.raises(FailedPrecondition, match="start or remove w2"):
        plain.update_underlay(mode="wireguard")
    h.submit(c.ObserveNode(node="w1", state=NodeState.READY, address="203.0.113.1"))
    with pytest.raises(FailedPrecondition, match="w1 is behind NAT"):
        h.update_underlay(mode="plain")


def test_the_subnet_and_the_port_are_reserved(h):
    with pytest.raises(InvalidArgument, match=r"overlaps 198\.19\.0\.0/20"):
        h.create_network("n", IPAM={"Config": [{"Subnet": "198.19.9.0/24"}]})
    ports = {"Ports": [{"Protocol": "udp", "TargetPort": 1, "PublishedPort": 51820}]}
    with pytest.raises(InvalidArgument, match="WireGuard"):
        h.submit(c.CreateService(id="vpn", spec=spec("vpn", EndpointSpec=ports)))
    with pytest.raises(InvalidArgument, match="WireGuard subnet"):
        h.submit(c.JoinNode(id="w3", role=Role.WORKER, address="198.19.3.3", certificate=""))
    with pytest.raises(FailedPrecondition, match="cannot change while it is in use"):
        h.update_underlay(port=51821)


def test_joining_leaving_and_removal(h):
    h.submit(c.RemoveNode(node="w1", force=True))
    h.submit(c.JoinNode(id="w3", role=Role.WORKER, address="2001:db8::3", certificate=""))
    assert h.state.nodes["w3"].vtep == "198.19.0.5"
    assert [peer.node_id for peer in h.config("m1").peers] == ["m2", "w2"]
    h.submit(c.LeaveCluster(node="w2"))
    h.settle()
    assert [peer.candidates for peer in h.config("m1").peers] == [
        ("192.0.2.2:51820",),
        ("[2001:db8::3]:51820",),
    ]


@pytest.mark.parametrize("claimed", [key("m1"), key("m1")[:-2] + "5=", "not a key", "é" * 44, "A" * 43 + "="])
def test_a_taken_or_invalid_key_is_refused(h, claimed):
    h.keys["w1"] = claimed
    h.settle()
    assert (h.config("w1").public_key, h.config("m1").public_key) == (key("w1"), key("m1"))
    assert h.config("w1").retired_key == (claimed if claimed == key("m1") else "")


def test_rotation_keeps_a_key_until_its_successor_is_known(h):
    h.submit(c.RotateTunnelKeys())
    h.keys["w1"] = key("new")
    h.settle()
    assert [(one.public_key, one.retired_key) for one in map(h.config, ("w1", "w2"))] == [
        (key("new"), key("w1")),
        (key("w2"), key("w2")),
    ]


def test_candidates_prefer_the_lan_and_trust_managers_most(h):
    for name, local in (("w1", "192.168.1.5"), ("w2", "192.168.1.6")):
        h.put(Put(replace(node(name, local, "203.0.113.9"), tunnel=h.state.nodes[name].tunnel)))
    h.endpoints = {("m1", "w2"): "junk", ("m2", "w2"): "203.0.113.9:4000", ("w1", "w2"): "203.0.113.66:1"}
    h.settle()
    public = ("203.0.113.9:4000", "203.0.113.9:51820")
    assert h.config("w1").peers[-1].candidates == ("192.168.1.6:51820", *public)
    assert h.config("m1").peers[-1].candidates == public
    w1, w2 = h.state.nodes["w1"], h.state.nodes["w2"]
    assert (has_same_address(w1, w1), has_same_address(w1, w2)) == (True, False)


def test_a_relay_stays_until_it_fails_and_both_ends_can_be_told(h):
    h.cut = {frozenset({"w1", "w2"})}
    h.settle()
    assert h.relay("w1", "w2") == "m1"
    h.silent = {"m1"}  # its daemon restarts, or it was the leader
    h.settle()
    assert h.relay("w1", "w2") == "m1"
    h.cut.add(frozenset({"m1"}))
    h.silent.add("w2")
    h.settle()
    assert h.relay("w1", "w2") == "m1"
    h.silent.remove("w2")
    h.settle()
    assert h.relay("w1", "w2") == "m2"
    h.cut, h.silent = set(), set()
    h.settle()
    assert not any(tunnel.relays for _, tunnel in config.members(h.state))


@pytest.mark.parametrize("seed", range(10))
def test_every_pair_that_can_be_connected_is_after_any_failures(seed):
    rng, h = random.Random(seed), Tunnels("a1 m1 m2 m3 w1 w2").enabled()
    names = [one.id for one in h.state.nodes]
    for _ in range(15):
        h.cut = {frozenset(pair) for pair in combinations(names, 2) if rng.random() < 0.4}
        h.silent = set(rng.sample(names, 2))
        h.settle()
        h.silent = set()
        h.settle()
        for one, other in permutations(names, 2):
            relays = [m for m in names if m[0] == "m" and h.is_direct(one, m) and h.is_direct(other, m)]
            assert h.is_connected(one, other) == (h.is_direct(one, other) or bool(relays))
            ours, theirs = (
                next(p for p in h.config(a).peers if p.node_id == b) for a, b in ((one, other), (other, one))
            )
            assert (ours.relay, ours.goes_first) == (theirs.relay, not theirs.goes_first)
        own = h.config("w1")
        device = agent.device_peers(own, {peer.node_id: agent.Path() for peer in own.peers}, 0)
        assert sorted(a for peer in device for a in peer.addresses) == sorted(
            a for peer in own.peers for a in (peer.address, peer.probe_address)
        )


def test_an_isolated_node_is_a_problem(h):
    h.cut = {frozenset({"w2"})}
    h.settle()
    [problem] = tunnel_problems(Facts(h.now, h.now, h.state, "m1", frozenset(), {}))
    assert (problem.name, "allow UDP port 51820" in problem.detail) == ("w2", True)


def test_an_isolated_node_gets_only_the_tasks_that_fit_nowhere_else(h):
    assert "w2" in h.tasks_per_node(h.create(spec("before", 4)))
    h.cut = {frozenset({"w2"})}
    h.settle()
    assert h.tasks_per_node(h.create(spec("web", 6))) == {"m1": 2, "m2": 2, "w1": 2}
    assert "allow UDP port 51820" in str(explain(h.state, "web").nodes)
    pinned = spec("pinned", 1, template={"Placement": {"Constraints": ["node.hostname==w2"]}})
    assert h.tasks_per_node(h.create(pinned)) == {"w2": 1}
    h.cut = set()
    h.settle()
    assert "w2" in h.tasks_per_node(h.create(spec("after", 4)))


def test_a_restored_cluster_keeps_its_tunnel(h):
    manager = c.JoinNode(id="m9", role=Role.MANAGER, address="192.0.2.9", certificate="", feature_level=2)
    h.state = restore(h.now, h.state, manager, "192.0.2.9:2377", 10**12, RULES)
    h.cut, h.silent = {frozenset(pair) for pair in (["m1"], ["m2"], ["w1", "w2"])}, {"m1", "m2"}
    h.settle()
    assert (h.state.nodes["m9"].vtep, h.relay("w1", "w2")) == ("198.19.0.5", "m9")


def test_the_mtu_follows_the_paths_unless_it_is_set(h):
    h.mtus["w2"] = 1120
    h.settle()
    assert (h.config("w2").mtu, h.table().mtu) == (1120, 1070)
    h.mtus["w2"] = 0  # being measured again
    h.settle()
    assert h.table().mtu == 1070
    before = h.state
    h.update_underlay(mtu=1300)
    assert (h.config("w2").mtu, h.table().mtu, affected_networks(before, h.state)) == (
        1300,
        1250,
        {h.ingress},
    )
    h.mtus.clear()
    h.update_underlay(mtu=0)
    h.settle()
    assert h.table().mtu == 1370


PUBLIC = "93.184.216.34"
"""Only the planner sees it."""


@pytest.mark.parametrize(
    ("address", "mode", "has_tunnel"),
    [
        (PUBLIC, None, True),
        ("2a01:4f8::1", None, True),
        (PUBLIC, "plain", False),
        *((private, None, False) for private in ("10.0.0.5", "100.64.0.5", "fd00::5", "127.0.0.1")),
        ("10.0.0.5", "wireguard", True),
    ],
)
def test_a_new_cluster_on_a_public_address_gets_wireguard(address, mode, has_tunnel):
    first = replace(node("m1", "192.0.2.1"), data_address=address)
    cluster = for_new_cluster(Tunnels().state.cluster, first, UnderlaySpec(mode=mode))
    assert bool(cluster.wireguard and cluster.wireguard.active) == has_tunnel


def test_public_addresses_without_wireguard_are_a_risk_until_the_switch():
    tunnels = Tunnels("m1 w1")

    def risks():
        return list(cleartext(Facts(tunnels.now, tunnels.now, tunnels.state, "m1", frozenset(), {})))

    assert not risks()
    tunnels.put(Put(replace(node("w1", "192.0.2.2", PUBLIC), data_address="192.0.2.2")))
    assert not risks()
    tunnels.put(Put(node("w1", "192.0.2.2", PUBLIC)))
    [risk] = risks()
    assert "w1" in risk.detail
    assert "51820/udp" in risk.fix
    assert "--underlay wireguard" in risk.fix
    assert tunnels.state.cluster.wireguard is None
    tunnels.enabled()
    assert not risks()


@pytest.mark.parametrize("address", [PUBLIC, "10.0.0.5"])
def test_init_decides_by_the_address_that_overlays_would_use(address):
    created = bootstrap.NewCluster("m1", Tunnels().state.cluster, None)
    description = node("m1", "192.0.2.1").description
    made = bootstrap.with_features(created, InitRequest(), description, address, [WireGuard(None, None)])
    assert (made.cluster.wireguard is not None) == (address == PUBLIC)
