"""Updates that span several plans: every committed prefix of a plan must be consistent."""

import pytest

from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.orchestrator import update
from swarmpy.plan.pipeline.reconcile import Planner
from swarmpy.plan.types import Plan
from tests.plan.harness import PlanHarness, make_node, spec

REPLICAS = 12


def updating(most: int, **config: object) -> tuple[PlanHarness, str]:
    """Return a service with an update in progress, planned with at most `most` changes per step."""
    stage = PlanHarness(*(make_node(f"w{number}") for number in range(4)), planner=Planner(most).plan)
    config = {"Parallelism": 0} | config
    key = stage.create(spec("web", REPLICAS, UpdateConfig=config))
    settle(stage)
    stage.run_agents()
    settle(stage)
    assert len(stage.running(key)) == REPLICAS
    stage.update(key, spec("web", REPLICAS, image="app:2", UpdateConfig=config))
    return stage, key


def settle(stage: PlanHarness) -> None:
    while stage.plan().changes:
        pass


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
def test_large_failing_update_is_rolled_back(order: str) -> None:
    """The update status must be committed with the first new tasks. Otherwise their failures would not count,
    and a service with thousands of replicas would stay broken.
    """
    stage, key = updating(4, Order=order, FailureAction="rollback", MaxFailureRatio=0.5)
    for _ in range(60):
        for task in stage.live(key):
            if task.view.container.image == "app:2" and task.node_id:
                stage.report(task, TaskState.REJECTED, "No such image: app:2")
        stage.run_agents()
        stage.advance(1)
    assert {task.view.container.image for task in stage.running(key)} == {"app:1"}
    assert len(stage.running(key)) == REPLICAS
    assert stage.state.services[key].update.state == "rollback_completed"


def unplanned_update(replicas: int, most: int) -> tuple[PlanHarness, str]:
    """Return a service that was just updated and has not been planned yet."""
    stage = PlanHarness(make_node("w1"), planner=Planner(most).plan)
    key = stage.create(spec("web", replicas, UpdateConfig={"Parallelism": 0}))
    settle(stage)
    stage.run_agents()
    stage.planner = lambda _now, _state: Plan()
    stage.update(key, spec("web", replicas, image="app:2", UpdateConfig={"Parallelism": 0}))
    return stage, key


def test_update_status_precedes_first_new_task() -> None:
    """This holds for every prefix of the plan."""
    stage, key = unplanned_update(12, 1000)
    first = Planner().plan(stage.now, stage.state).changes[0]
    assert first.key == ("service", key)
    assert first.item.update.state == "updating"


def test_no_more_slots_are_updated_than_can_be_committed(monkeypatch: pytest.MonkeyPatch) -> None:
    """The leader must not create tasks for all slots for each Raft log entry and discard most of them."""
    stage, key = unplanned_update(100, 10)
    made: list[object] = []
    original = update.new_task
    monkeypatch.setattr(
        update, "new_task", lambda *args, **rest: made.append(args) or original(*args, **rest)
    )
    planner = Planner(10)
    while (decided := planner.plan(stage.now, stage.state)).changes:
        stage.put(*decided.changes)
    assert [task.view.container.image for task in stage.live(key) if task.replaces] == ["app:2"] * 100
    assert len(made) <= 110
    assert decided.wake_at is None or decided.wake_at > stage.now
