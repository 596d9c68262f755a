"""Which nodes a DNS name leads to, what is reported about it, and what a reboot waits for."""

from types import SimpleNamespace

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.features.addresses.api.dns import DnsNames
from swarmpy.features.addresses.plan import dns_nodes, dns_sets
from swarmpy.features.addresses.plan.dns_problems import dns_problems
from swarmpy.features.addresses.plan.dns_sets import Candidates, RecordSet
from swarmpy.features.addresses.plan.public_addresses import LABEL, public_addresses
from swarmpy.features.maintenance.plan import dns as reboots
from swarmpy.model.dns_records import DnsRecords
from swarmpy.model.labels import reboot
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network.paths import PathVerdict
from swarmpy.model.objects import Address
from swarmpy.model.specs import SECOND
from swarmpy.plan.problem_types import Facts
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.plan.harness import START, make_node

REBOOTING = {reboot.LABEL: str(reboot.Reboot("1", START + 600 * SECOND))}


def ip(number):
    return f"203.0.113.{number}"


class Site:
    """Nodes 1 to `count`, whose numbers end their addresses, and a name that leads to `published`."""

    def __init__(self, count, *published, ttl=60):
        self.now, self.records, self.health, self.nodes = START, DnsRecords(), {}, {}
        self.sets = {"A": RecordSet(frozenset(map(ip, published)), ttl), "AAAA": RecordSet()}
        for number in range(1, count + 1):
            self.put(number)
        self.after(0)

    def put(self, number, labels=(), **fields):
        self.nodes[number] = make_node(str(number), labels={LABEL: ip(number), **dict(labels)}, **fields)

    @property
    def name(self):
        return Address(id="a", name="edge.test", dns=self.records)

    @property
    def state(self):
        return ClusterState().with_changes(list(map(Put, (self.name, *self.nodes.values()))), 1, START)

    def after(self, seconds, failing=(), answer=None):
        """Return where the name leads once the nodes `failing` have given `answer` for so long."""
        for step in (0, seconds):
            self.now += step * SECOND
            nodes = dns_nodes.eligible_nodes(self.state, self.name)
            answers = dict.fromkeys(nodes, True) | dict.fromkeys(map(ip, failing), answer)
            self.health = dns_nodes.judge(self.now, self.health, nodes, answers)
            ranked = dns_nodes.candidates(self.now, self.state, self.name, self.health)
            records, changes = dns_sets.plan(self.now, self.records, self.sets, ranked, 10)
            self.sets |= changes
            self.records = dns_sets.observed(self.now, records, self.sets, ranked, 10)
        return {int(address.split(".")[3]) for address in self.sets["A"].addresses}

    def problems(self, **status):
        self.records = replace(self.records, **status)
        facts = Facts(self.now, self.now, self.state, "node-1", frozenset(), {})
        return {(problem.severity, problem.label) for problem in dns_problems(facts)}

    def listed(self):
        api = DnsNames(SimpleNamespace(clock=SimpleNamespace(now=lambda: self.now)), None)
        return [{"address": "edge.test", "type": "dns", **api.describe(self.state, self.name)}]


def test_a_silent_node_is_withdrawn_soon_and_returns_slowly():
    site = Site(3)
    assert [site.after(4, [2]), site.after(1, [2])] == [{1, 2, 3}, {1, 3}]
    assert [site.after(29), site.after(1)] == [{1, 3}, {1, 2, 3}]


def test_a_spare_takes_the_place_and_keeps_it():
    site = Site(5)
    assert site.after(5, [1]) == site.after(600) == {2, 3, 4}


def test_a_stopped_daemon_counts_only_if_no_health_path_answers():
    site = Site(3)
    site.put(2, state=NodeState.DOWN)
    assert site.after(60) == {1, 2, 3}
    assert site.after(5, [1, 2, 3]) == {1, 3}


def test_the_last_records_stay_until_any_node_recovers():
    site = Site(4)
    assert site.after(60, [1, 2, 3, 4], False) == {1, 2, 3}
    assert site.after(0, [1, 2, 3], False) == {4}


def test_adopted_addresses_go_with_their_nodes_and_others_stay():
    site = Site(4, 1, 2, 3, 4, 99)
    assert site.after(0) == {1, 2, 3, 4, 99}
    del site.nodes[1]
    site.put(2, {LABEL: ip(22)})
    site.put(3, availability="drain")
    assert site.after(0) == {22, 4, 99}
    assert site.problems() == {("warning", "Unmanaged records")}
    site.after(600)
    assert site.records.owned == (ip(22), ip(4))


@pytest.mark.parametrize("earlier_ttl", [60, 3600])
def test_a_reboot_waits_for_the_longest_ttl_that_may_be_cached(earlier_ttl):
    site = Site(2, 1, 2, ttl=earlier_ttl)
    assert not reboots.outages(site.listed(), "node-1")
    assert reboots.published(site.listed(), "node-1") == {"edge.test"}
    site.put(1, REBOOTING)
    assert site.after(5) == {2}
    assert not reboots.published(site.listed(), "node-1")
    assert reboots.cached_until(site.listed(), "node-1") == START + (earlier_ttl + 10) * SECOND
    assert "no other node" in reboots.outages(site.listed(), "node-2")["edge.test"]
    assert site.after(5, [2]) == {1}


def test_problems_are_critical_when_visitors_are_affected():
    site = Site(2)
    assert site.problems() == set()
    assert site.problems(error="refused") == {("warning", "Records not maintained")}
    assert reboots.outages(site.listed(), "node-1") == {"edge.test": "refused"}
    assert site.problems(failing=(ip(2),)) == {
        ("critical", f"Cannot withdraw {ip(2)}"),
        ("warning", "Node left out"),
    }
    assert ("critical", "No node serves") in site.problems(error="", failing=(ip(1), ip(2)))
    assert site.problems(failing=(), unprobed=(ip(1),)) == {("note", "Health not checked")}


@pytest.mark.parametrize(
    ("advertised", "labels", "expected"),
    [
        ("11.0.0.1", {}, ("11.0.0.1",)),
        ("11.0.0.1", {LABEL: "none"}, ()),
        ("11.0.0.1", {LABEL: "invalid"}, ()),
        *((private, {}, ()) for private in ("10.0.0.1", "100.64.0.1", "fd00::1", "")),
        ("10.0.0.1", {LABEL: "10.0.0.1, 2001:DB8:0::1"}, ("10.0.0.1", "2001:db8::1")),
    ],
)
def test_a_private_address_is_public_only_by_the_label(advertised, labels, expected):
    node = make_node("1", labels=labels)
    assert public_addresses(replace(node, status=replace(node.status, address=advertised))) == expected


SOME = st.frozensets(st.sampled_from([ip(number) for number in range(6)]))


@given(SOME, SOME, st.lists(SOME, min_size=5, max_size=5))
def test_no_plan_empties_a_set_or_changes_what_is_not_owned(current, owned, groups):
    known, eligible, retained, passing, settled = (frozenset().union(*groups[start:]) for start in range(5))
    nodes = Candidates(known, eligible, retained, sorted(passing), settled)
    sets = {"A": RecordSet(current, 60)}
    records, changes = dns_sets.plan(START, DnsRecords(published=(), owned=tuple(owned)), sets, nodes, 0)
    assert set(records.owned) <= owned | eligible
    for new in changes.values():
        assert new.addresses
        assert new.addresses ^ current <= set(records.owned)
        assert new.addresses - current <= passing
    assert not dns_sets.plan(START, records, sets | changes, nodes, 0)[1]


def test_a_broken_path_fails_a_node_that_has_no_health_path():
    nodes = {ip(1): make_node("1"), ip(2): make_node("2", path_verdict=PathVerdict(unavailable=True))}
    assert [one.passes for one in dns_nodes.judge(START, {}, nodes, {}).values()] == [True, False]
