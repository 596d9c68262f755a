"""Which task is told to take over its predecessor's container, and where it is placed."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.history.plan import events
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model.commands import AdoptTask
from swarmpy.model.labels import dependencies
from swarmpy.model.labels.compose import IN_PLACE_LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Reuse, Task, TaskHealth
from swarmpy.plan import levels
from swarmpy.plan.admission.adoption import adopt
from swarmpy.plan.lookup import task_targets
from swarmpy.plan.lookup.predecessors import predecessors
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND, PlanHarness, make_node, spec

LABELS = {IN_PLACE_LABEL: "true"}


class Stage(PlanHarness):
    """One service on two nodes, whose agents reuse a container whenever they are told to."""

    def __init__(
        self, *, history: int = 5, gate: bool = True, replicas: int | None = 1, labels=LABELS
    ) -> None:
        names = ("w1", "w2") if replicas else ("w1",)
        super().__init__(*map(make_node, names), history=history)
        level = levels.FEATURE_LEVEL if gate else levels.PREVIOUS_LEVEL
        self.put(Put(replace(self.state.cluster, feature_level=level)))
        self.containers = 0
        self.key = self.create(spec("web", replicas, Labels=labels))
        self.start()

    @property
    def task(self) -> Task:
        return self.live(self.key)[-1]

    @property
    def offered(self) -> tuple[str, ...]:
        return build_assignment(self.task, self.state.services[self.key], self.state).predecessors

    def start(self, state: TaskState = TaskState.RUNNING) -> None:
        self.advance(5)
        self.containers += not self.offered
        container = f"{self.containers:x}".ljust(64, "f")
        if self.offered:
            container = self.state.tasks[self.offered[-1]].status.container_id
        reuse = Reuse(container, self.now, self.now) if self.offered else None
        self.put(
            Put(replace(self.task, status=replace(self.task.status, container_id=container, reuse=reuse)))
        )
        self.report(self.task, state)

    def end(self, after: float, state: TaskState = TaskState.FAILED) -> Task:
        self.advance(after)
        old = self.task
        self.report(old, state)
        return old

    def runs_until_new_container(self, seconds: float, state: TaskState = TaskState.FAILED) -> int | None:
        before = self.containers
        for number in range(1, 12):
            self.end(seconds, state)
            self.start()
            if self.containers > before:
                return number
        return None


def test_restart_stays_on_the_busier_node() -> None:
    stage = Stage()
    home = stage.task.node_id
    stage.create(spec("other", 3, template={"Placement": {"Constraints": [f"node.id=={home}"]}}))
    old = stage.end(100)
    assert (stage.task.node_id, stage.offered) == (home, (old.id,))


def test_container_with_an_assumed_spec_is_replaced_after_a_restore() -> None:
    stage = Stage()
    old, node = stage.task, stage.state.nodes[stage.task.node_id]
    stage.put(Put(replace(node, description=replace(node.description, unconfirmed=True))))
    status = replace(old.status, container_id="a" * 64)
    newer = replace(old, id="n" * 25, status=status)
    command = AdoptTask(node=node.id, task=newer, image=old.view.container.image)
    stage.put(*adopt(stage.now, stage.state, command)[0])
    assert stage.task.replaces == newer.id
    assert predecessors(stage.state, stage.task) == []


@pytest.mark.parametrize(
    ("labels", "seconds", "desired"),
    [(LABELS, 100, TaskState.RUNNING), (LABELS, 30, TaskState.READY), ({}, 100, TaskState.READY)],
)
def test_only_a_short_run_or_a_swarm_service_waits_for_the_restart_delay(labels, seconds, desired) -> None:
    stage = Stage(labels=labels)
    stage.end(seconds)
    assert stage.task.desired is desired


@pytest.mark.parametrize("options", [{"labels": {}}, {"gate": False}])
def test_other_services_and_unfinished_upgrades_store_nothing(options: dict) -> None:
    stage = Stage(**options)
    stage.end(100)
    assert (stage.task.in_place, stage.offered) == (None, ())


@pytest.mark.parametrize("change", [{"ForceUpdate": 1}, {"ContainerSpec": {"Image": "app:2"}}])
def test_another_spec_gets_a_new_container(change: dict) -> None:
    stage = Stage(replicas=None)
    stage.update(stage.key, spec("web", None, Labels=LABELS, template=change))
    stage.pull_images()
    assert stage.task.spec_version == stage.state.services[stage.key].spec_version
    assert stage.offered == ()


def test_changed_label_or_placement_keeps_the_container() -> None:
    stage = Stage()
    placement = {"Placement": {"Constraints": ["node.role==worker"]}}
    stage.update(stage.key, spec("web", Labels={**LABELS, "a": "b"}, template=placement))
    old = stage.end(100)
    assert stage.offered == (old.id,)


def test_task_that_has_moved_does_not_return_to_an_old_container() -> None:
    stage = Stage()
    first = stage.task.node_id.removeprefix("node-")
    stage.set_node(first, state=NodeState.DOWN)
    assert stage.offered == ()
    stage.start()
    stage.set_node(first, state=NodeState.READY)
    stage.set_node(stage.task.node_id.removeprefix("node-"), state=NodeState.DOWN)
    assert (stage.task.node_id, stage.offered) == (f"node-{first}", ())


@pytest.mark.parametrize("returns", [True, False])
def test_task_waits_briefly_for_its_node_after_all_were_down(returns: bool) -> None:
    stage = Stage()
    old = stage.task
    home, other = ("w1", "w2") if old.node_id == "node-w1" else ("w2", "w1")
    for name in (other, home):
        stage.set_node(name, state=NodeState.DOWN)
    stage.advance(600)
    stage.set_node(other, state=NodeState.READY)
    assert stage.advance(29).wake_at == stage.now + SECOND
    assert stage.task.status.err == f"waiting a moment for node {home}, which has its container"
    if returns:
        stage.set_node(home, state=NodeState.READY)
    stage.advance(1)
    assert stage.task.node_id == f"node-{home if returns else other}"
    assert stage.offered == ((old.id,) if returns else ())


@pytest.mark.parametrize("replicas", [1, None])
def test_container_outlasts_tasks_that_never_started_without_any_history(replicas: int | None) -> None:
    stage = Stage(history=0, replicas=replicas)
    if replicas:
        stage.remove_node("w2" if stage.task.node_id == "node-w1" else "w1")
    old = stage.end(100)
    for _ in range(3):
        stage.set_node(old.node_id.removeprefix("node-"), state=NodeState.DOWN)
        stage.advance(400)
        stage.set_node(old.node_id.removeprefix("node-"), state=NodeState.READY)
        for task in stage.tasks(stage.key):
            if task.desired is TaskState.SHUTDOWN and task.status.state is TaskState.ASSIGNED:
                stage.report(task, TaskState.SHUTDOWN)
        assert stage.offered[-1] == old.id
        assert len(stage.offered) <= 2
    stage.start()
    assert stage.tasks(stage.key) == [stage.task]


@pytest.mark.parametrize(
    ("seconds", "state", "runs"),
    [(1, TaskState.FAILED, 5), (61, TaskState.FAILED, None), (1, TaskState.COMPLETE, None)],
)
def test_only_a_crash_loop_gives_the_container_up(seconds: float, state: TaskState, runs: int | None) -> None:
    assert Stage().runs_until_new_container(seconds, state) == runs


def test_timeline_has_each_crash_and_says_where_the_old_files_are() -> None:
    stage = Stage()
    found = []
    for _ in range(5):
        before = stage.state
        stage.end(1)
        found += [event.details for event in events.between(before, stage.state)]
        stage.start()
    assert found[:4] == [(), (), (), ()]
    reference = found[4][1].partition("swarmpy cp ")[2].partition(":")[0]
    assert task_targets.resolve(stage.state, reference).id == stage.task.replaces


@pytest.mark.parametrize("history", [0, 5])
def test_old_container_returns_if_a_new_one_fails_alike(history: int) -> None:
    """An undeclared database is down for a while."""
    stage = Stage(history=history)
    first = stage.task
    trials = []
    for number in range(1, 162):
        stage.end(1)
        stage.start()
        if stage.task.status.container_id != first.status.container_id:
            trials.append(number)
    assert trials == [5, 10, 20, 40, 80, 160]
    assert stage.task.node_id == first.node_id


@pytest.mark.parametrize(
    ("old_ends", "seconds", "new_ends", "stays"),
    [
        (TaskState.FAILED, 61, TaskState.FAILED, True),
        (TaskState.FAILED, 1, TaskState.COMPLETE, True),
        (TaskState.COMPLETE, 1, TaskState.COMPLETE, False),
    ],
)
def test_new_container_stays_if_it_does_better(old_ends, seconds: float, new_ends, stays: bool) -> None:
    stage = Stage()
    stage.end(100)
    stage.start()
    assert stage.runs_until_new_container(1, old_ends) == 4
    trial = stage.end(seconds, new_ends)
    assert stage.offered == (trial.id if stays else trial.replaces,)


def test_exit_with_0_counts_after_a_crash() -> None:
    """Apache does that if it finds its PID file."""
    stage = Stage()
    stage.end(3600)
    stage.start()
    assert stage.runs_until_new_container(1, TaskState.COMPLETE) == 4


def test_crashes_do_not_count_while_a_dependency_is_down() -> None:
    stage = Stage()
    stage.create(spec("db"))
    raw = json.loads(stage.state.services[stage.key].spec)
    raw["Labels"][dependencies.LABEL] = "db"
    stage.update(stage.key, json.dumps(raw))
    assert stage.runs_until_new_container(1) is None
    stage.run_agents()
    assert stage.runs_until_new_container(1) == 4


def test_restart_that_never_becomes_healthy_gives_the_container_up() -> None:
    stage = Stage()
    stage.end(3600)
    stage.start(TaskState.STARTING)
    stage.put(Put(replace(stage.task, health=TaskHealth(action="stop"))))
    stage.report(stage.task, TaskState.FAILED)
    assert stage.offered == ()


def test_container_is_reached_through_its_last_task() -> None:
    stage = Stage()
    old = stage.end(100)
    stage.start()
    for reference in (old.id, old.name, old.id[:8], old.status.container_id):
        assert task_targets.resolve(stage.state, reference) == stage.task
