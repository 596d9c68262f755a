"""A site of single replicas across broken paths. Nodes have one letter, and "ab" is a path."""

from itertools import pairwise, product

import pytest
from msgspec.structs import replace

from swarmpy.features.history.plan import events
from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network.paths import BrokenPath
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.paths import path_problems
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND, PlanHarness, make_node, spec

CAPABLE = {"features": ("encryption", "nftables", "overlay"), "feature_level": FEATURE_LEVEL}
SINGLE_FAULTS = ("ab", "ac", "bc", "ab ac", "ab bc", "ac bc")


def with_volume(name):
    return {"ContainerSpec": {"Image": "app", "Mounts": [{"Type": "volume", "Source": name, "Target": "/d"}]}}


class Site(PlanHarness):
    """Each service starts on its given node, and depends on the next. `web` has the route, `db` a volume."""

    def __init__(self, web_template=None, *, replaces=True, **placement):
        super().__init__(*(make_node(node, **CAPABLE) for node in "abc"))
        self.put(Put(replace(self.state.cluster, replace_ejected=replaces)))
        self.names = list(placement)
        self.create_ingress()
        network = {"Networks": [{"Target": self.create_network("inner")}]}
        templates = {"web": web_template or {}, "db": with_volume("data")}
        for name, following in reversed(list(pairwise([*placement, ""]))):
            labels = {dependencies.ORDER_LABEL: following} if following else {}
            if name == "web":
                labels[ROUTES_LABEL] = "shop.test,port=80,tls=off"
            self.activate(placement[name])
            self.create(spec(name, template=network | templates.get(name, {}), Labels=labels))
            self.run_agents()
        self.activate("abc")
        assert self.hosts() == "".join(placement.values())

    def activate(self, nodes):
        for node in "abc":
            self.set_node(node, availability="active" if node in nodes else "pause")

    def cut(self, paths):
        for node in "abc":
            peers = [path.replace(node, "") for path in paths.split() if node in path]
            self.set_node(node, about={"broken_paths": tuple(BrokenPath(f"node-{one}") for one in peers)})

    def wait(self, seconds):
        for _ in range(seconds // 5):
            self.advance(5)
            self.run_agents()
            assert not self.plan().changes

    def hosts(self):
        return "".join(task.node_id[-1] for name in self.names for task in self.running(f"service-{name}"))


@pytest.mark.parametrize("paths", SINGLE_FAULTS)
@pytest.mark.parametrize(("web", "app"), list(product("abc", "ab")))
def test_after_any_single_fault_each_tier_reaches_the_next_and_none_moves_twice(web, app, paths):
    site = Site(web=web, app=app, db="a")
    site.cut(paths)
    site.wait(150)
    assert not {"".join(sorted(pair)) for pair in pairwise(site.hosts())} & set(paths.split())
    assert len(site.tasks("service-db")) == 1
    assert max(len(site.tasks(f"service-{name}")) for name in site.names) <= 2


@pytest.mark.parametrize("paths", ["", "ac", "bc", "ac bc"])
def test_nothing_moves_while_the_site_works(paths):
    site = Site(web="a", db="b")
    site.cut(paths)
    site.wait(30)
    assert len(site.tasks()) == 2


def test_a_short_fault_moves_nothing():
    site = Site(web="a", db="b")
    site.cut("ab")
    site.wait(5)
    site.cut("")
    site.wait(30)
    assert len(site.tasks()) == 2


@pytest.mark.parametrize(
    "options",
    [
        {"web_template": with_volume("uploads")},
        {"web_template": {"Placement": {"Constraints": ["node.hostname!=b"]}}},
        {"web_template": {"RestartPolicy": {"Condition": "none"}}},
        {"replaces": False},
    ],
)
def test_a_task_that_cannot_move_stays_and_is_named(options):
    site = Site(web="a", db="b", **options)
    site.cut("ab bc")
    site.wait(30)
    assert len(site.tasks()) == 2
    [problem] = path_problems(Facts(site.now, site.now, site.state, None, frozenset(), {}))
    assert (problem.severity, problem.detail.split("; ")[1]) == ("critical", "web cannot reach db")


def test_the_move_is_in_the_timeline_and_a_later_crash_does_not_undo_it():
    site = Site(web="a", db="b")
    site.cut("ab bc")
    before = site.state
    site.advance(10)
    [event] = events.between(before, site.state)
    assert event.details[0].startswith("moved, because a broken network path")
    site.wait(30)
    site.report(site.running("service-web")[0], TaskState.FAILED)
    site.wait(30)
    assert (site.hosts(), len(site.tasks())) == ("bb", 4)


def test_a_pause_of_repairs_puts_the_move_off():
    site = Site(web="a", db="b")
    site.put(Put(replace(site.state.cluster, repairs_paused_until=site.now + 60 * SECOND)))
    site.cut("ab bc")
    before = site.state
    site.wait(55)
    assert site.hosts() == "ab"
    assert [event.kind for event in events.between(before, site.state)] == ["repair-withheld"]
    site.wait(30)
    assert site.hosts() == "bb"
