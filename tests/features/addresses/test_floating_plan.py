"""Decisions about floating addresses: admission, assignments, priorities and problems."""

import itertools
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.adapters.disk import FileDisk
from swarmpy.features.addresses.adapter.vrrp.host import KeepalivedHost
from swarmpy.features.addresses.agent.part import FloatingPart
from swarmpy.features.addresses.plan import election, floating_admission, members
from swarmpy.features.addresses.plan.floating_status import lone_holders, status_of
from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.network import floating as f
from swarmpy.model.network.host_usage import HostAddress, HostUsage
from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.objects import Address, NodeDescription
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.restore import restore
from tests.features.rules import RULES
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.leader import describe_command
from tests.plan.problems.harness import facts_of

IP = "192.0.2.100"
SOURCES = {"a": "192.0.2.11", "b": "192.0.2.12", "c": "192.0.2.13"}
NEW = Address(id="x", name=IP, constraints=("node.labels.edge!=no",), floating=f.Floating())
MAC = "02:00:00:00:00:09"


class Site(PlanHarness):
    def __init__(self):
        super().__init__(*(make_node(name) for name in SOURCES))

    @property
    def address(self):
        return self.state.addresses["x"]

    def submit(self, command):
        changes, _ = RULES.table.find(command).admit(self.now, self.state, command)
        self.audit = [entry.phrase for entry in describe_command(self.state, command, changes, None)]
        self.put(*changes)

    def admit(self, address=NEW, on="abc", **found):
        surveys = {}
        for name, source in SOURCES.items():
            survey = f.Survey(source=source, subnet="192.0.2.0/24")
            surveys[f"node-{name}"] = replace(survey, **found) if name in on else survey
        return floating_admission.admit(self.state, address, surveys, {})

    def hear(self, errors=None, **states):
        """Record the reports of the nodes that have a session. One with the state None has no address."""
        reports = {}
        for name, state in states.items():
            report = f.MemberReport(source=SOURCES[name], state=state, error=(errors or {}).get(name, ""))
            reports[f"node-{name}"] = f.FloatingReport(addresses={IP: report} if state else {})
        self.submit(c.ReportFloating(reports=reports))
        assert members.record_reports(self.state, reports) == []

    def sent(self, name):
        return members.assignments(self.state, self.state.nodes[f"node-{name}"])

    def status(self):
        return status_of(self.state, self.address)[:2]

    def problems(self):
        return [problem for problem in find_problems(facts_of(self), RULES) if problem.kind == "address"]


@pytest.fixture
def site():
    made = Site()
    made.submit(c.AddAddress(address=replace(NEW, floating=made.admit()[0])))
    assert (made.audit, made.status()) == (["address added"], ("pending", []))
    made.hear(a=f.HOLDER, b=f.STANDBY, c=f.STANDBY)
    assert (made.status(), made.problems()) == (("ok", ["a"]), [])
    return made


@pytest.mark.parametrize(
    "text", ["", "shop.test", f"{IP}/24", f"{IP}:80", "127.0.0.1", "::", "224.0.0.18", "fe80::1", "fd00::1%a"]
)
def test_only_a_hosts_address_is_accepted(text):
    with pytest.raises(InvalidArgument):
        floating_admission.parse_address(text)


@pytest.mark.parametrize(
    ("found", "reason"),
    [
        ({"on": "b", "answered_by": (MAC,)}, f"in use by {MAC}"),
        ({"on": "b", "is_local": True}, "belongs to node b"),
        ({"source": ""}, "on no eligible node's network"),
        ({"has_keepalived": False}, "install the package keepalived"),
        ({"address": replace(NEW, name="192.0.2.255")}, "reserved"),
    ],
)
def test_an_address_that_cannot_work_is_refused(found, reason):
    with pytest.raises(FailedPrecondition, match=reason):
        Site().admit(**found)


def test_the_cluster_state_rules_some_addresses_out(site):
    with pytest.raises(FailedPrecondition, match="belongs to node"):
        floating_admission.check_cluster(site.state, replace(NEW, name="192.0.2.1"))
    other = replace(NEW, id="y", name="192.0.2.101")
    for address, reason in (
        (NEW, "already has"),
        (replace(other, constraints=("edge",)), "invalid constraint"),
        (replace(other, constraints=("node.labels.edge==true",)), "no node satisfies"),
    ):
        with pytest.raises(ClusterError, match=reason):
            site.submit(c.AddAddress(address=address))


def test_nodes_that_are_left_out_are_named_and_router_ids_in_use_are_avoided():
    floating, warnings = Site().admit(on="bc", source="", router_ids=tuple(range(2, 256)))
    assert (list(floating.members), floating.router_id) == (["node-a"], 1)
    assert "node b is not on its network" in warnings[0]
    assert "only one node" in warnings[-1]


def test_a_standby_outranks_a_holder_exactly_if_it_is_healthier():
    ranked = [election.FAILING, election.CUT_OFF, election.DRAINING, election.OK]
    for holder, standby, held, standing in itertools.product(ranked, ranked, range(4), range(4)):
        defence = election.priority(holder, holds=True, contacts=held)
        attack = election.priority(standby, holds=False, contacts=standing)
        assert (attack > defence) == (ranked.index(standby) > ranked.index(holder))
        assert attack - election.LEASE_PENALTY > election.LEAVING_PRIORITY


def test_a_dead_holder_is_not_counted_beside_its_successor(site):
    site.hear(b=f.HOLDER, c=f.STANDBY)
    assert (site.status(), site.audit) == (("ok", ["b"]), ["address moved"])
    assert site.sent("b").addresses[0].peers == (SOURCES["a"], SOURCES["c"])
    site.remove_node("a")
    site.hear(b=f.HOLDER, c=f.STANDBY)
    assert site.sent("b").addresses[0].peers == (SOURCES["c"],)


def test_a_holder_whose_daemon_is_down_still_holds(site):
    site.set_node("a", state=NodeState.DOWN)
    site.hear(b=f.STANDBY, c=f.STANDBY)
    assert (site.status(), site.problems()) == (("ok", ["a"]), [])


def test_a_node_that_stops_being_eligible_is_a_peer_until_it_has_handed_over(site):
    site.set_node("a", labels={"edge": "no"})
    site.set_node("c", availability="drain")
    site.hear(a=f.HOLDER, b=f.STANDBY, c=f.STANDBY)
    assert (site.sent("a").addresses, site.sent("b").draining, site.sent("c").draining) == ((), False, True)
    assert SOURCES["a"] in site.sent("b").addresses[0].peers
    assert site.sent("a").ineligible == (IP,)
    site.hear(a=None, b=f.HOLDER, c=f.STANDBY)
    assert site.sent("b").addresses[0].peers == (SOURCES["c"],)


def test_several_holders_or_none_are_critical_and_name_the_cause(site):
    site.hear(a=f.HOLDER, b=f.HOLDER, c=f.STANDBY)
    [problem] = site.problems()
    assert (problem.severity, problem.label, "protocol 112" in problem.fix) == (
        "critical",
        "Several holders",
        True,
    )
    errors = dict.fromkeys("bc", election.NO_KEEPALIVED)
    site.hear(errors, a=f.HOLDER, b=f.STOPPED, c=f.STOPPED)
    assert [problem.severity for problem in site.problems()] == ["warning"]
    assert [risk.detail for risk in lone_holders(facts_of(site))] == ["only a can hold it"]
    site.set_node("a", state=NodeState.DOWN)
    [problem] = site.problems()
    assert (problem.severity, problem.label) == ("critical", "No holder")
    assert problem.detail.startswith("a is down; b: keepalived is not installed")


def test_a_network_that_ignores_the_holder_is_a_problem(site):
    fault = election.network_fault(f.Survey(advertised_by=(SOURCES["a"],)))
    site.hear({"b": fault}, a=f.HOLDER, b=f.STANDBY, c=f.STANDBY)
    [problem] = site.problems()
    assert (problem.label, "load balancer" in problem.detail) == ("Unreachable", True)


@pytest.mark.parametrize("source", ["192.0.2.5\n}", "fe80::1", "a"])
def test_a_malformed_source_is_sent_to_no_node(site, source):
    report = f.FloatingReport(addresses={IP: f.MemberReport(source=source)})
    site.submit(c.ReportFloating(reports={"node-c": report}))
    assert site.sent("a").addresses[0].peers == (SOURCES["b"],)


def test_a_restored_cluster_waits_for_a_person_and_for_the_original_to_stop(site):
    manager = c.JoinNode(id="node-new", role=Role.MANAGER, address="192.0.2.50", certificate="")
    site.state = restore(site.now, site.state, manager, "192.0.2.50:2377", 10**12, RULES)
    site.remove_node("new")
    assert site.sent("a").addresses[0].suspended
    assert [problem.label for problem in site.problems()] == ["Suspended"]
    with pytest.raises(FailedPrecondition, match="stop the original"):
        site.admit(site.address, answered_by=(MAC,))
    site.hear(a=f.HOLDER)  # it has reconnected, and still has the address
    site.admit(site.address, on="bc", answered_by=(MAC,))
    site.submit(c.ResumeAddress(id="x"))
    assert (site.audit, site.sent("a").addresses[0].suspended) == (["address resumed"], False)


async def test_a_holder_does_not_report_the_address_as_its_own(tmp_path):
    (tmp_path / IP).mkdir()
    part = FloatingPart(SimpleNamespace(disk=FileDisk(tmp_path)), KeepalivedHost(tmp_path))
    await part.restore()
    host = HostUsage(addresses=(HostAddress("eth0", SOURCES["a"]), HostAddress("eth0", IP)))
    assert part.describe(NodeDescription(host=host)).host.lan_addresses == [SOURCES["a"]]


def test_connections_are_relayed_to_a_drained_holder_only_while_it_is_up(site):
    def targets():
        return {site.sent(name).addresses[0].drained_holder for name in "bc"}

    site.set_node("c", availability="drain")
    assert targets() == {""}
    site.set_node("a", availability="drain")
    assert targets() == {SOURCES["a"]}
    site.hear(a=f.STANDBY, b=f.HOLDER, c=f.STANDBY)
    site.set_node("a", availability="active")
    assert targets() == {SOURCES["a"]}
    site.set_node("a", state=NodeState.DOWN)
    assert targets() == {""}
    site.remove_node("a")
    assert targets() == {""}
    site.hear(b=f.HOLDER, c=f.STANDBY)
    assert targets() == {""}


def test_nothing_is_relayed_to_a_node_that_held_the_address_again_and_failed(site):
    site.set_node("a", availability="drain")
    site.hear(a=f.STANDBY, b=f.HOLDER, c=f.STANDBY)
    site.set_node("a", availability="active")
    for states in ({"a": f.HOLDER, "b": f.STANDBY}, {"b": f.HOLDER}):
        site.hear(**states, c=f.STANDBY)
        assert site.sent("b").addresses[0].drained_holder == ""


def test_one_of_two_members_that_are_cut_apart_gives_way(site):
    def giving_way(**fields):
        for name, peer in ("ab", "ba"):
            site.set_node(name, about={"broken_paths": (BrokenPath(f"node-{peer}", **fields),)})
        return [name for name in SOURCES if site.sent(name).addresses[0].rivals]

    assert giving_way(peer_answers=True) == [], "VRRP does not use the overlay"
    assert giving_way() == ["b"]
    failing = f.MemberReport(source=SOURCES["a"], state=f.HOLDER, health=election.FAILING)
    site.submit(c.ReportFloating(reports={"node-a": f.FloatingReport(addresses={IP: failing})}))
    assert giving_way() == ["a"]
    site.hear({"a": election.NO_KEEPALIVED}, a=f.STOPPED)
    assert giving_way() == []


@pytest.mark.parametrize(
    ("mode", "replicas", "named"), [("host", 1, True), ("host", None, False), ("ingress", 1, False)]
)
def test_a_host_port_that_a_possible_holder_does_not_serve_is_named(site, mode, replicas, named):
    site.create_ingress()
    ports = [{"PublishedPort": 25, "TargetPort": 25, "PublishMode": mode}]
    site.create(spec("mail", replicas, EndpointSpec={"Ports": ports}))
    site.run_agents()
    text = f"port 25 has mode=host, and does not answer on {IP} while that is on "
    risks = [risk.detail for source in RULES.risks for risk in source(facts_of(site))]
    assert any(text in detail for detail in risks) == named
    assert (text in str(explain(site.state, "mail", rules=RULES))) == named
