"""Updates, drains and new tasks while a node is Ready, but its agent gets nothing done."""

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import ObserveNode
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.admission.node import observe
from swarmpy.plan.diagnostics.drain_progress import departures
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.nodes import sickness
from tests.plan.harness import PlanHarness, make_node, spec
from tests.plan.oracle import checked_planner
from tests.sim.selection import combinations

PROBLEM = "node w1 reports a problem (it hangs)"
ORDERS = ["stop-first", "start-first"]


class Cluster(PlanHarness):
    """Three nodes. Every plan is checked against the planner without a cache, and must be final."""

    def __init__(self):
        super().__init__(*(make_node(name) for name in ("w1", "w2", "w3")), planner=checked_planner())
        self.hung = set()

    def _next_state(self, task):
        return None if task.node_id in self.hung else super()._next_state(task)

    def hang(self, name="w1", problem="it hangs"):
        self.hung.add(f"node-{name}")
        self.set_node(name, about={"problem": problem})

    def recover(self):
        self.hung.clear()
        self.set_node("w1", about={"problem": ""})

    def run_for(self, seconds):
        for _ in range(seconds // 5):
            self.run_agents()
            self.advance(5)

    def images(self, key):
        return sorted(task.view.container.image for task in self.running(key))

    def waits(self):
        return " ".join(wait for task in explain(self.state, "web", self.now).tasks for wait in task.waits)


def with_volume(image):
    return {"ContainerSpec": {"Image": image, "Mounts": [{"Source": "data{{.Task.Slot}}", "Target": "/d"}]}}


def one_each(_image):
    return {"Placement": {"MaxReplicas": 1}}


def test_a_task_that_was_just_assigned_goes_elsewhere():
    cluster = Cluster()
    key = cluster.create(spec("web", 3))
    cluster.hang()
    cluster.run_for(100)
    assert len(cluster.running(key)) == 3
    cluster.recover()
    cluster.run_agents()
    [evicted] = cluster.state.tasks_on("node-w1")
    assert (evicted.status.state, PROBLEM in evicted.status.err) == (TaskState.REJECTED, True)


@pytest.mark.parametrize("template", [with_volume("app:1"), {"RestartPolicy": {"Condition": "none"}}])
def test_a_task_that_cannot_leave_says_why_it_waits(template):
    cluster = Cluster()
    key = cluster.create(spec("web", 3, template=template))
    cluster.survey()
    cluster.hang()
    cluster.run_for(200)
    assert len(cluster.tasks(key)) == len(cluster.live(key)) == 3
    assert f"has not started, because {PROBLEM}" in cluster.waits()


@pytest.mark.parametrize(
    ("names", "problem", "seconds"), [("w1", "restarting", 25), ("w1", "", 300), ("w1 w2 w3", "slow", 300)]
)
def test_an_engine_restart_a_busy_node_and_a_shared_cause_evict_nothing(names, problem, seconds):
    cluster = Cluster()
    key = cluster.create(spec("web", 3))
    for name in names.split():
        cluster.hang(name, problem)
    cluster.run_for(seconds)
    assert len(cluster.tasks(key)) == len(cluster.live(key)) == 3


@pytest.mark.parametrize(("order", "is_known"), combinations(ORDERS, [True, False]))
@pytest.mark.parametrize("template", [with_volume, one_each])
def test_an_update_spares_a_task_that_only_its_sick_node_could_replace(order, template, is_known):
    cluster = Cluster()
    old, new = (
        spec("web", 3, image=image, template=template(image), UpdateConfig={"Order": order, "Parallelism": 1})
        for image in ("app:1", "app:2")
    )
    key = cluster.create(old)
    cluster.run_agents()
    cluster.hang(problem="it hangs" if is_known else "")
    cluster.update(key, new)
    cluster.run_for(15)
    cluster.hang()
    cluster.run_for(200)
    assert cluster.images(key) == ["app:1", "app:2", "app:2"]
    assert f"keeps running its old version, because {PROBLEM}" in cluster.waits()
    cluster.recover()
    cluster.run_for(30)
    assert (cluster.images(key), cluster.state.services[key].update.state) == (["app:2"] * 3, "completed")


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize(("replicas", "updated"), [(3, 3), (None, 2)])
def test_an_update_gets_past_a_node_that_hangs_in_its_turn(order, replicas, updated):
    cluster = Cluster()
    key = cluster.create(spec("web", replicas, UpdateConfig={"Order": order, "Parallelism": 1}))
    cluster.run_agents()
    cluster.hang(problem="")
    cluster.update(key, spec("web", replicas, image="app:2", UpdateConfig={"Order": order, "Parallelism": 1}))
    cluster.run_for(15)
    cluster.hang()
    cluster.run_for(200)
    assert cluster.images(key).count("app:2") == updated
    cluster.recover()
    cluster.run_for(30)
    assert (cluster.images(key), cluster.state.services[key].update.state) == (["app:2"] * 3, "completed")


@pytest.mark.parametrize(("problem", "cause"), [("it hangs", PROBLEM), ("", "check its disk and Engine")])
def test_a_drain_says_why_a_task_does_not_stop(problem, cause):
    cluster = Cluster()
    key = cluster.create(spec("web", 3))
    cluster.run_agents()
    cluster.hang(problem=problem)
    cluster.set_node("w1", availability="drain")
    cluster.run_for(80)
    [departure] = departures(cluster.state, cluster.state.nodes["node-w1"], cluster.now)
    assert cause in departure.detail
    assert (bool(departure.error), len(cluster.running(key))) == (bool(problem), 3)


@pytest.mark.parametrize(
    ("mounts", "running"), [([], 1), ([{"Type": "bind", "Source": "/nfs", "Target": "/d"}], 0)]
)
def test_a_lone_replica_without_data_leaves_a_sick_node_as_it_would_a_dead_one(mounts, running):
    cluster = Cluster()
    key = cluster.create(spec("web", template={"ContainerSpec": {"Image": "app", "Mounts": mounts}}))
    cluster.run_agents()
    [home] = cluster.tasks_per_node(key)
    cluster.hang(home)
    cluster.run_for(30)
    cluster.set_node(home, availability="drain")
    cluster.run_for(40)
    assert cluster.tasks_per_node(key).keys().isdisjoint([home])
    assert len(cluster.running(key)) == running


def test_the_timeout_runs_from_the_start_of_the_problem_whatever_else_changes():
    h = Cluster()

    def is_overdue_after_report(**fields):
        description = replace(h.state.nodes["node-w1"].description, **fields)
        command = ObserveNode(node="node-w1", state=NodeState.READY, description=description)
        h.put(*observe(h.now, h.state, command)[0])
        h.advance(20)
        return sickness.is_overdue(h.now, h.state.nodes["node-w1"])

    assert not is_overdue_after_report(problem="it hangs")
    assert is_overdue_after_report(has_route_findings=True)
    assert is_overdue_after_report(problem="its disk hangs too")
    assert not is_overdue_after_report(problem="")
    assert not is_overdue_after_report(problem="it hangs again")
