"""What the leader concludes from broken overlay paths. Nodes have one letter, and "ab" is a path."""

import pytest

from swarmpy.features.history.plan import events
from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.network.paths import MAX_REPORTED, BrokenPath, bounded
from swarmpy.model.network.tables import digest
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.network.tables import build_table
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.paths import path_problems
from tests.plan.harness import PlanHarness, make_node, spec

CAPABLE = {"features": ("encryption", "nftables", "overlay"), "feature_level": FEATURE_LEVEL}
ROUTED = ("web", "blog", "front")
NETWORKS = {"front": ["outer"], "api": ["outer", "inner"], "blog": []}


class Site(PlanHarness):
    """Each service has a task on each of the nodes that are given for it. Only `db` has a volume."""

    def __init__(self, *, encrypted=False, **placement):
        labels = {node: {name: "yes" for name, hosts in placement.items() if node in hosts} for node in "abc"}
        super().__init__(*(make_node(node, labels=own, **CAPABLE) for node, own in labels.items()))
        self.create_ingress()
        self.create_network("outer")
        self.create_network("inner", Options={"encrypted": ""} if encrypted else {})
        for name in placement:
            mounts = [{"Type": "volume", "Source": "data", "Target": "/data"}] if name == "db" else []
            template = {
                "ContainerSpec": {"Image": "app", "Mounts": mounts},
                "Networks": [{"Target": f"network-{one}"} for one in NETWORKS.get(name, ["inner"])],
                "Placement": {"Constraints": [f"node.labels.{name}==yes"]},
            }
            routed = {ROUTES_LABEL: f"{name}.test,port=80,tls=off", dependencies.ORDER_LABEL: "cache"}
            self.create(spec(name, None, template=template, Labels=routed if name in ROUTED else {}))
        self.run_agents()
        assert all(len(self.running(f"service-{name}")) == len(hosts) for name, hosts in placement.items())

    def tell(self, node, peers, **fields):
        paths = tuple(BrokenPath(f"node-{peer}", **fields) for peer in peers)
        self.set_node(node, about={"broken_paths": paths})

    def cut(self, paths, **fields):
        for node in "abc":
            self.tell(node, [path.replace(node, "") for path in paths.split() if node in path], **fields)
        assert not self.plan().changes

    def verdicts(self):
        """Return the nodes that have avoided tasks, that are unavailable, and that are ranked last."""
        found = {node.hostname: node.description.path_verdict for node in self.state.nodes}
        fields = ("avoided", "unavailable", "last_resort")
        return tuple(
            "".join(key for key, one in found.items() if one and getattr(one, name)) for name in fields
        )

    def problems(self):
        return list(path_problems(Facts(self.now, self.now, self.state, None, frozenset(), {})))


CASES = {
    "one node is blocked": ({"web": "abc", "db": "b"}, "ac bc", ("c", "c", "c")),
    "it has the database": ({"web": "abc", "db": "c"}, "ac bc", ("ab", "ab", "ab")),
    "it has a declared dependency": ({"cache": "c", "web": "abc"}, "ac bc", ("ab", "ab", "ab")),
    "it has a worker": ({"web": "abc", "db": "b", "worker": "c"}, "ac bc", ("c", "c", "c")),
    "a worker takes no majority out": ({"web": "abc", "worker": "c"}, "ac bc", ("", "", "c")),
    "a monitor attracts no tasks": ({"exporter": "abc", "db": "c"}, "ac bc", ("ab", "", "c")),
    "it needs no other node": ({"web": "abc"}, "ac bc", ("", "", "c")),
    "it has no replica": ({"web": "ab"}, "ac bc", ("", "c", "c")),
    "no replica reaches the database": ({"web": "ab", "db": "c"}, "ac bc", ("", "c", "c")),
    "each side has one site": ({"web": "a", "blog": "c"}, "ac bc", ("", "", "c")),
    "three tiers": ({"front": "abc", "api": "abc", "db": "b"}, "ac bc", ("c", "c", "c")),
    "a way around": ({"web": "abc", "db": "b"}, "bc", ("c", "", "c")),
    "both ends lack something": ({"web": "abc", "db": "b", "worker": "c"}, "bc", ("c", "", "c")),
    "no way around": ({"web": "bc", "db": "b", "worker": "c"}, "bc", ("c", "c", "c")),
    "all paths": ({"web": "abc", "db": "b"}, "ab ac bc", ("ac", "ac", "ac")),
}


@pytest.mark.parametrize("name", CASES)
def test_traffic_moves_only_to_what_does_better(name):
    placement, paths, expected = CASES[name]
    site = Site(**placement)
    site.cut(paths)
    assert site.verdicts() == expected
    site.cut("")
    assert (site.verdicts(), site.problems()) == (("", "", ""), [])


def test_a_peer_that_may_be_dead_is_no_broken_path():
    site = Site(web="abc", db="c")
    for node in "ab":
        site.tell(node, "c")
    assert (site.verdicts(), site.problems()) == (("", "", ""), [])
    site.cut("ac bc", peer_answers=True)
    site.set_node("c", state=NodeState.DOWN)
    assert (site.verdicts(), site.problems()) == (("", "", ""), [])


def test_a_report_takes_no_other_node_out():
    site = Site(web="abc", db="c")
    site.tell("c", "abcx", peer_answers=True)
    assert site.verdicts()[:2] == ("", "")


@pytest.mark.parametrize(("encrypted", "expected"), [(True, "c"), (False, "")])
def test_blocked_esp_concerns_only_encrypted_networks(encrypted, expected):
    site = Site(encrypted=encrypted, web="abc", db="b")
    site.cut("ac bc", encrypted=True)
    assert site.verdicts() == (expected, "", "c")


def test_the_verdict_reaches_the_tables_and_the_scheduler():
    site = Site(web="abc", db="b")
    healthy = build_table(site.state, site.state.ingress_network())
    site.cut("ac bc")
    table = build_table(site.state, site.state.ingress_network())
    assert tuple(site.state.tasks[key].node_id for key in table.avoided) == table.unavailable == ("node-c",)
    assert digest(table) == digest(healthy), "the previous release computes it without the verdicts"
    assert site.tasks_per_node(site.create(spec("new", 4))) == {"a": 2, "b": 2}


@pytest.mark.parametrize(
    ("fields", "fix"), [({}, "UDP port 4789"), ({"encrypted": True}, "ESP"), ({"size": 1450}, "MTU")]
)
def test_one_problem_names_the_nodes_and_the_fix(fields, fix):
    site = Site(web="abc", db="b")
    site.cut("ac bc", **fields)
    [problem] = site.problems()
    assert "lost between c and a, b" in problem.detail
    assert fix in problem.fix


def test_the_timeline_has_the_fault_and_its_end():
    site = Site(web="abc", db="b")
    texts = []
    for peers in ("ab", "ba", ""):
        before = site.state
        site.tell("c", peers, peer_answers=True)
        texts += [event.text for event in events.between(before, site.state)]
    assert texts == [
        "overlay traffic is lost to or from a, b; replicas on other nodes are preferred; "
        "visitors are sent to other nodes",
        "recovered: overlay traffic passes again",
    ]


def test_dead_peers_crowd_no_live_one_out_of_a_report():
    alive = BrokenPath("z", peer_answers=True)
    report = bounded([*(BrokenPath(str(number)) for number in range(500)), alive, BrokenPath("!" * 1000)])
    assert (len(report), report[:2]) == (MAX_REPORTED, (alive, BrokenPath("0")))
