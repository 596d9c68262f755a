"""Guesses never outvote a declaration. Nodes have one letter, and "ab" is a path."""

from itertools import combinations, pairwise

import pytest
from hypothesis import Phase, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.network.paths import BrokenPath
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.paths import path_problems
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node, spec

CAPABLE = {"features": ("encryption", "nftables", "overlay"), "feature_level": FEATURE_LEVEL}


class Cluster(PlanHarness):
    """All services share one network."""

    def __init__(self, nodes="abc"):
        super().__init__(*(make_node(node, **CAPABLE) for node in nodes))
        self.put(Put(replace(self.state.cluster, replace_ejected=True)))
        self.names = nodes
        self.paths = []
        self.create_ingress()
        self.network = self.create_network("inner")

    def add(self, name, hosts, *, declares="", routed=False, volume=False, movable=False):
        """Start a task on each of `hosts`."""
        mounts = [{"Type": "volume", "Source": name, "Target": "/data"}] if volume else []
        template = {
            "ContainerSpec": {"Image": "app", "Mounts": mounts},
            "Networks": [{"Target": self.network}],
        }
        labels = {dependencies.ORDER_LABEL: declares} if declares else {}
        if routed:
            labels[ROUTES_LABEL] = f"{name}.test,port=80,tls=off"
        others = [node for node in self.names if node not in hosts]
        if not movable:
            template["Placement"] = {"Constraints": [f"node.hostname!={node}" for node in others]}
        for node in others:
            self.set_node(node, availability="pause")
        self.create(spec(name, len(hosts) if movable else None, template=template, Labels=labels))
        self.run_agents()
        for node in others:
            self.set_node(node, availability="active")
        assert self.hosts(name) == set(hosts)

    def cut(self, *paths):
        self.paths = [set(path) for path in paths]
        for node in self.names:
            peers = (peer for peer in self.names if not self.reaches(node, peer))
            self.set_node(node, about={"broken_paths": tuple(BrokenPath(f"node-{one}") for one in peers)})
        assert not self.plan().changes

    def wait(self, seconds):
        for _ in range(seconds // 5):
            self.advance(5)
            self.run_agents()

    def reaches(self, node, peer):
        return {node, peer} not in self.paths

    def hosts(self, name):
        return {task.node_id[-1] for task in self.running(f"service-{name}")}

    def verdict(self, node):
        return self.state.nodes[f"node-{node}"].description.path_verdict

    def in_use(self, name):
        """Return the nodes whose task of the service gets traffic."""
        verdicts = {node: self.verdict(node) for node in self.hosts(name)}
        return {node for node, one in verdicts.items() if not (one and f"service-{name}" in one.avoided)}

    def targets(self, node, name):
        """Return where a node sends its requests for the service. It keeps its last backends."""
        reached = {peer for peer in self.hosts(name) if self.reaches(node, peer)}
        return reached & self.in_use(name) or reached

    def entries(self):
        """Return the nodes that pass their health path."""
        return {node for node in self.names if not (self.verdict(node) and self.verdict(node).unavailable)}


def monitored(declares="db", hosts="abc", *, movable=False):
    """The database is on b, and two monitoring services with volumes are on c."""
    cluster = Cluster()
    cluster.add("db", "b", volume=True)
    cluster.add("metrics", "c", volume=True)
    cluster.add("logs", "c", volume=True)
    cluster.add("web", hosts, declares=declares, routed=True, movable=movable)
    return cluster


def test_two_guesses_do_not_outvote_a_declaration():
    cluster = monitored()
    cluster.cut("ac", "bc")
    assert cluster.in_use("web") == cluster.entries() == {"a", "b"}
    [problem] = path_problems(Facts(cluster.now, cluster.now, cluster.state, None, frozenset(), {}))
    assert "web cannot reach db" not in problem.detail


def test_guesses_that_contradict_each_other_take_nothing_out():
    cluster = monitored(declares="")
    cluster.cut("ac", "bc")
    assert cluster.in_use("web") == cluster.entries() == {"a", "b", "c"}


def test_a_guess_decides_among_replicas_that_reach_what_they_declare():
    cluster = Cluster()
    cluster.add("cache", "abc")
    cluster.add("db", "c", volume=True)
    cluster.add("web", "abc", declares="cache", routed=True)
    cluster.cut("ac", "bc")
    assert cluster.in_use("web") == cluster.entries() == {"c"}


@pytest.mark.parametrize("start", "ac")
def test_guesses_neither_prevent_nor_cause_a_move_that_a_declaration_decides(start):
    cluster = monitored(hosts=start, movable=True)
    cluster.cut("ac", "bc")
    cluster.wait(150)
    assert cluster.hosts("web") <= {"a", "b"}
    assert len(cluster.tasks("service-web")) == (1 if start == "a" else 2)


def test_more_routes_on_one_node_do_not_take_the_other_nodes_out():
    cluster = Cluster()
    cluster.add("web", "ab", routed=True)
    cluster.add("graphs", "c", routed=True)
    cluster.add("uptime", "c", routed=True)
    cluster.cut("ac", "bc")
    assert cluster.entries() == {"a", "b", "c"}


NODES = "abcd"
some_nodes = st.sets(st.sampled_from(NODES), min_size=1).map(sorted).map("".join)


@settings(max_examples=40, deadline=None, derandomize=True, phases=[Phase.generate])
@given(
    tiers=st.lists(some_nodes, min_size=2, max_size=3),
    volumes=st.lists(st.sampled_from(NODES), max_size=3),
    other_sites=st.integers(0, 2),
    paths=st.sets(st.sampled_from(list(combinations(NODES, 2))), min_size=1),
)
def test_a_site_that_can_work_as_declared_does_so_whatever_is_guessed(tiers, volumes, other_sites, paths):
    cluster = Cluster(NODES)
    names = [f"tier{number}" for number in range(len(tiers))]
    for (name, following), hosts in reversed(list(zip(pairwise([*names, ""]), tiers, strict=True))):
        cluster.add(name, hosts, declares=following, routed=name == names[0])
    for number, node in enumerate(volumes):
        cluster.add(f"volume{number}", node, volume=True)
    for number in range(other_sites):
        cluster.add(f"site{number}", NODES, routed=True)
    cluster.cut(*paths)

    # From the last tier up to the visitors: where a request could succeed, and where every request does.
    possible = works = set(tiers[-1])
    for callers, called in reversed(list(zip([NODES, *tiers], names, strict=False))):
        possible = {node for node in callers if any(cluster.reaches(node, peer) for peer in possible)}
        works = {node for node in callers if set() < cluster.targets(node, called) <= works}
    if possible:
        assert works & cluster.entries()
        assert other_sites or cluster.entries() <= works
