"""Which tasks wait for their dependencies after a reboot, and for how long."""

import pytest
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model.labels import dependencies
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.nodes import liveness
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.problems.services import assess
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND, PlanHarness, make_node, spec, submit

WAIT = "waiting for db to be healthy after a reboot: "


class Machines(PlanHarness):
    """The nodes a, b and c. Agents start what they are told to, except the services in `slow`."""

    def __init__(self, history=5, level=FEATURE_LEVEL):
        incremental = reconcile.Planner()

        def planner(now, state):
            result = incremental.plan(now, state)
            assert result.changes == reconcile.plan(now, state).changes
            return result

        super().__init__(*map(make_node, "abc"), planner=planner, history=history)
        self.put(Put(replace(self.state.cluster, feature_level=level)))
        self.slow = set()

    def deploy(self, name, nodes, needs="", replicas=1, **fields):
        constraints = [f"node.hostname!={other}" for other in "abc" if other not in nodes]
        labels = {dependencies.LABEL: needs} if needs else {}
        template = {"Placement": {"Constraints": constraints}}
        text = spec(name, replicas, template=template, Labels=labels, **fields)
        if old := self.state.services.get(name):
            submit(self, c.UpdateService(service=name, version=old.version, spec=text))
        else:
            submit(self, c.CreateService(id=name, spec=text))
        self.run(2)

    def _next_state(self, task):
        told = build_assignment(task, self.state.services.get(task.service_id), self.state).desired
        state = super()._next_state(replace(task, desired=told))
        if state is TaskState.RUNNING and task.service_id in self.slow:
            return TaskState.STARTING if task.status.state < TaskState.STARTING else None
        return state

    def run(self, seconds):
        for _ in range(3):
            self.run_agents()
            self.advance(seconds / 3)
        self.run_agents()

    def cut_power(self):
        self.now += 60 * SECOND
        self.put(*liveness.begin_term(self.now, self.state, cold_start=True))

    def shut_down(self, *names):
        for name in names:
            submit(self, c.DaemonStopping(node=f"node-{name}", host_shutdown=True))
            self._lose_tasks(name)
            self.advance(1)

    def boot(self, *names):
        for name in names:
            node = self.state.nodes[f"node-{name}"]
            description = replace(node.description, boot_id=str(self.now))
            self.now += SECOND
            submit(self, c.ObserveNode(node=node.id, state=NodeState.READY, description=description))
            self.now += SECOND
            self._lose_tasks(name)
            self.run(6)

    def _lose_tasks(self, name):
        for task in self.state.tasks_on(f"node-{name}"):
            if task.status.state in (TaskState.STARTING, TaskState.RUNNING):
                self.report(task, TaskState.SHUTDOWN)

    def waits(self, name):
        return {task.reboot_wait.reason.removeprefix(WAIT) for task in self.live(name) if task.reboot_wait}

    def finish_start(self, name):
        self.slow.discard(name)
        self.run(1)


def site(nodes="a", replicas=1, **options):
    machines = Machines(**options)
    machines.deploy("db", "b")
    machines.deploy("app", nodes, "db:healthy", replicas)
    machines.run(60)
    machines.slow = {"db"}
    return machines


@pytest.mark.parametrize("is_orderly", [False, True])
@pytest.mark.parametrize(("replicas", "history"), [(1, 5), (1, 0), (None, 5), (None, 0)])
def test_it_waits_for_the_node_and_then_for_the_start(is_orderly, replicas, history):
    h = site(replicas=replicas, history=history)
    if is_orderly:
        h.shut_down("a", "b", "c")
    else:
        h.cut_power()
    h.boot("a")
    assert h.waits("app") == {"node b has yet to return"}
    h.run(60)
    assert h.waits("app") == {"node b has yet to return"}
    h.boot("b")
    assert (h.waits("app"), h.running("app")) == ({"it is starting"}, [])
    h.finish_start("db")
    assert h.running("app")
    assert not h.state.tasks_in_reboot_wait()


def test_the_wait_is_shown():
    h = site()
    h.cut_power()
    h.boot("b", "a", "c")
    [task] = h.live("app")
    reason = WAIT + "it is starting"
    assert render.task(task)["Status"]["Err"] == reason
    assert explain(h.state, "app").tasks[0].waits == (reason,)
    assert assess(h.now, h.state, h.state.services["app"]).status.detail == reason


def test_a_state_from_before_the_boot_proves_nothing():
    h = site("b")
    h.cut_power()
    node = h.state.nodes["node-b"]
    description = replace(node.description, boot_id="new")
    submit(h, c.ObserveNode(node=node.id, state=NodeState.READY, description=description))
    h.report(h.live("app")[0], TaskState.SHUTDOWN)
    assert h.running("db")
    assert h.waits("app") == {"it is starting"}


def test_the_task_of_a_machine_that_stays_off_waits_elsewhere():
    h = site("ac")
    [other] = {"a", "c"} - h.tasks_per_node("app").keys()
    h.cut_power()
    h.boot(other, "b")
    h.run(40)
    assert (h.tasks_per_node("app"), h.waits("app")) == ({other: 1}, {"it is starting"})


def test_it_starts_after_five_minutes_and_then_restarts_without_a_wait():
    h = site()
    h.cut_power()
    h.boot("a")
    deadline = h.state.nodes["node-a"].rebooted_at + 300 * SECOND
    h.run(200)
    assert h.plan().wake_at <= deadline
    h.now = deadline - SECOND
    h.run(0.9)
    assert not h.running("app")
    h.run(1)
    assert h.running("app")


def test_one_machine_reboots_while_the_database_serves():
    h = site()
    h.shut_down("a")
    h.boot("a")
    assert h.running("app")


@pytest.mark.parametrize("event", ["crash", "early crash", "scaling", "failover"])
def test_nothing_else_waits_even_soon_after_a_reboot(event):
    h = site("ac")
    h.cut_power()
    h.boot("a", "b", "c")
    h.finish_start("db")
    h.slow = {"db"}
    h.report(h.live("db")[0], TaskState.FAILED)
    h.run(6)
    if event == "scaling":
        h.deploy("app", "ac", "db:healthy", 2)
    elif event == "failover":
        [name] = h.tasks_per_node("app")
        h.set_node(name, state=NodeState.DOWN)
    else:
        h.report(h.live("app")[0], TaskState.FAILED)
    if event == "early crash":
        h.slow.add("app")
        h.run(6)
        h.report(h.live("app")[0], TaskState.FAILED)
        h.slow.remove("app")
    h.run(6)
    assert len(h.running("app")) == (2 if event == "scaling" else 1)


@pytest.mark.parametrize("obstacle", ["no replicas", "no node", "removed", "unhealthy"])
def test_it_does_not_wait_for_what_is_not_coming(obstacle):
    h = site()
    if obstacle == "removed":
        h.remove("db")
    elif obstacle == "unhealthy":
        [task] = h.live("db")
        h.put(Put(replace(task, status=replace(task.status, unhealthy=True))))
    elif obstacle == "no node":
        h.set_node("b", availability="drain")
        h.run(120)
    else:
        h.deploy("db", "b", replicas=0)
    h.shut_down("a")
    h.boot("a")
    assert h.running("app")


def test_chains_start_in_order():
    h = site()
    h.deploy("front", "a", "app:healthy")
    h.deploy("job", "a", "db:healthy", Mode={"ReplicatedJob": {}})
    h.report(h.live("job")[0], TaskState.COMPLETE)
    h.deploy("worker", "c", "job:completed")
    h.deploy("other", "c")
    h.slow = {"db", "app"}
    h.cut_power()
    h.boot("c", "a", "b")
    assert [name for name in ("app", "front", "worker", "other") if h.waits(name)] == [
        "app",
        "front",
        "worker",
    ]
    h.finish_start("db")
    assert (bool(h.running("worker")), bool(h.running("front"))) == (True, False)
    h.finish_start("app")
    assert h.running("front")


def test_a_dropped_dependency_ends_the_wait():
    h = site()
    h.cut_power()
    h.boot("a")
    h.deploy("app", "a")
    assert h.running("app")


def test_nothing_is_stored_during_an_upgrade():
    h = site(level=FEATURE_LEVEL - 1)
    h.cut_power()
    h.boot("a")
    assert h.running("app")
    assert not h.state.nodes["node-a"].rebooted_at
