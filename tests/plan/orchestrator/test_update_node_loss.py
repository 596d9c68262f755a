"""Node loss during an update must neither stall it nor count tasks that never ran as successes."""

import pytest

from swarmpy.model.lifecycle import NodeState, TaskState
from tests.plan.harness import SECOND, PlanHarness, make_node, spec
from tests.sim.selection import combinations

ONE_EACH = {"Placement": {"MaxReplicas": 1}}
HALF = {"Resources": {"Reservations": {"NanoCPUs": 2 * 10**9}}}
LOSSES = [{"state": NodeState.DOWN}, {"availability": "drain"}]
NAMES = ("w1", "w2", "w3", "w4")


def images(stage: PlanHarness, key: str) -> list[str]:
    return sorted(task.view.container.image for task in stage.running(key))


def run_for(stage: PlanHarness, seconds: int) -> None:
    for _ in range(seconds):
        stage.advance(1)
        stage.run_agents()


@pytest.mark.parametrize(("history", "lost"), combinations([0, 5], NAMES))
@pytest.mark.parametrize("loss", LOSSES)
def test_update_proceeds_after_node_loss(lost: str, loss: dict, history: int) -> None:
    """In a full cluster the lost node's task stays pending, and the update must not wait for it
    indefinitely.
    """
    config = {"UpdateConfig": {"Parallelism": 1, "Delay": 5 * SECOND}}
    stage = PlanHarness(*map(make_node, NAMES), history=history)
    key = stage.create(spec("web", 4, template=ONE_EACH, **config))
    stage.run_agents()
    stage.update(key, spec("web", 4, image="app:2", template=ONE_EACH, **config))
    stage.run_agents()
    stage.set_node(lost, **loss)
    stage.run_agents()
    run_for(stage, 60)
    assert images(stage, key) == ["app:2"] * 3
    stage.set_node(lost, state=NodeState.READY, availability="active")
    stage.run_agents()
    run_for(stage, 20)
    assert images(stage, key) == ["app:2"] * 4
    assert stage.state.services[key].update.state == "completed"


def test_update_proceeds_when_a_node_no_longer_fits() -> None:
    fast = {"Placement": {"MaxReplicas": 1, "Constraints": ["node.labels.disk==ssd"]}}
    config = {"UpdateConfig": {"Parallelism": 1, "Delay": 5 * SECOND}}
    stage = PlanHarness(*[make_node(name, labels={"disk": "ssd"}) for name in NAMES])
    key = stage.create(spec("web", 4, template=fast, **config))
    stage.run_agents()
    stage.update(key, spec("web", 4, image="app:2", template=fast, **config))
    stage.run_agents()
    old = next(task for task in stage.running(key) if task.view.container.image == "app:1")
    stage.set_node(old.node_id.removeprefix("node-"), labels={})
    stage.run_agents()
    run_for(stage, 60)
    assert images(stage, key) == ["app:2"] * 3


def test_released_capacity_goes_to_the_same_slot() -> None:
    """A lower slot that lost its node must not take the capacity that the updated slot released."""
    config = {"UpdateConfig": {"Parallelism": 1, "Delay": 5 * SECOND}}
    stage = PlanHarness(*map(make_node, NAMES[:3]))
    key = stage.create(spec("web", 6, template=HALF, **config))
    stage.run_agents()
    stage.update(key, spec("web", 6, image="app:2", template=HALF, **config))
    stage.run_agents()
    old = [task for task in stage.running(key) if task.view.container.image == "app:1"]
    stage.set_node(old[-1].node_id.removeprefix("node-"), state=NodeState.DOWN)
    for _ in range(60):
        run_for(stage, 1)
        assert len(stage.running(key)) == 4
    assert images(stage, key) == ["app:2"] * 4


@pytest.mark.parametrize(("image", "left"), [("app:1", 7), ("app:2", 8)])
def test_unschedulable_version_takes_down_at_most_one_slot(image: str, left: int) -> None:
    """This holds even if a node is lost during the update."""
    stage = PlanHarness(*map(make_node, NAMES))
    key = stage.create(spec("web", 8))
    stage.run_agents()
    nowhere = {"Placement": {"Constraints": ["node.labels.disk==none"]}}
    stage.update(key, spec("web", 8, image=image, template=nowhere))
    stage.run_agents()
    assert len(stage.running(key)) == left
    stage.set_node("w1", state=NodeState.DOWN)
    run_for(stage, 60)
    assert len(stage.running(key)) >= 5


@pytest.mark.parametrize("history", [0, 1, 5])
@pytest.mark.parametrize("loss", LOSSES)
def test_update_outcome_depends_on_first_task_that_ran(loss: dict, history: int) -> None:
    """If the first task loses its node before running and its successor crashes, the update must not
    complete.
    """
    config = {"UpdateConfig": {"FailureAction": "rollback"}}
    stage = PlanHarness(*map(make_node, NAMES[:3]), history=history)
    key = stage.create(spec("web", **config))
    stage.run_agents()
    stage.update(key, spec("web", image="app:2", **config))
    stage.set_node(stage.live(key)[-1].node_id.removeprefix("node-"), **loss)
    for _ in range(90):
        stage.advance(1)
        for task in stage.tasks(key):
            state = stage._next_state(stage.state.tasks[task.id]) if task.id in stage.state.tasks else None
            if state is not None:
                fails = state == TaskState.RUNNING and task.view.container.image == "app:2"
                stage.report(task, TaskState.FAILED if fails else state)
    assert images(stage, key) == ["app:1"]
    assert stage.state.services[key].update.state == "rollback_completed"


@pytest.mark.parametrize("loss", LOSSES)
def test_lost_task_without_restart_does_not_block_update(loss: dict) -> None:
    """The update must not wait a day for a task that its restart policy will not replace to be orphaned."""
    never = {"RestartPolicy": {"Condition": "none"}}
    stage = PlanHarness(*map(make_node, NAMES))
    key = stage.create(spec("web", 4, template=never))
    stage.run_agents()
    stage.update(key, spec("web", 4, image="app:2", template=never))
    [new] = [task for task in stage.live(key) if task.replaces]
    stage.set_node(new.node_id.removeprefix("node-"), **loss)
    stage.run_agents()
    run_for(stage, 20)
    assert set(images(stage, key)) == {"app:2"}
    assert stage.state.services[key].update.state == "completed"


def test_task_that_ran_before_node_removal_decides_the_outcome() -> None:
    """A later crash on another node is not a failure of the update."""
    config = {"UpdateConfig": {"FailureAction": "rollback", "Monitor": 30 * SECOND}}
    stage = PlanHarness(*map(make_node, NAMES[:2]))
    key = stage.create(spec("web", **config))
    stage.run_agents()
    stage.update(key, spec("web", image="app:2", **config))
    stage.run_agents()
    [new] = stage.running(key)
    stage.advance(3)
    stage.remove_node(new.node_id.removeprefix("node-"))
    stage.run_agents()
    stage.report(stage.running(key)[0], TaskState.FAILED)
    run_for(stage, 40)
    assert images(stage, key) == ["app:2"]
    assert stage.state.services[key].update.state == "completed"
