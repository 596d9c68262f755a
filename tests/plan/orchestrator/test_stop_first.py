"""A start-first update stops first in a slot that only its own old task blocks."""

import pytest

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Resource
from swarmpy.plan.diagnostics.explain import explain
from tests.plan.harness import GIB, PlanHarness, make_node, spec
from tests.plan.oracle import checked_planner
from tests.plan.orchestrator.exclusive_specs import HOST_PORT, ONE_PER_NODE
from tests.plan.orchestrator.moves import run_to_the_end, starting


def updating(nodes, replicas, old, new):
    made = (make_node(f"w{number}", generic=(Resource("gpu", 1),)) for number in range(nodes))
    stage, config = PlanHarness(*made, planner=checked_planner()), {"Order": "start-first", "Parallelism": 1}
    key = stage.create(spec("web", replicas, UpdateConfig=config, **old))
    stage.run_agents()
    stage.update(key, spec("web", replicas, image="app:2", UpdateConfig=config, **new))
    return stage, key


@pytest.mark.parametrize(("replicas", "needs"), [*((2, needs) for needs in ONE_PER_NODE), (None, HOST_PORT)])
def test_full_nodes_are_updated_stop_first(replicas, needs):
    stage, key = updating(2, replicas, needs, needs)
    assert [task.desired for task in starting(stage, key)] == [TaskState.READY]
    assert "stop-first, because it did not fit" in str(explain(stage.state, key).tasks)
    assert run_to_the_end(stage, key) == (1, 1)
    stage.advance(6)
    assert [task.view.container.image for task in stage.live(key)] == ["app:2"] * 2
    assert stage.state.services[key].update.state == "completed"


@pytest.mark.parametrize("needs", ONE_PER_NODE)
def test_one_spare_node_keeps_the_order(needs):
    """The second slot waits for the room that the first one's old task is about to free."""
    stage, key = updating(3, 2, needs, needs)
    assert run_to_the_end(stage, key) == (2, 1)


def test_old_task_stays_until_stopping_it_would_help():
    memory = [{"template": {"Resources": {"Reservations": {"MemoryBytes": size * GIB}}}} for size in (5, 9)]
    stage, key = updating(1, 1, *memory)
    stage.advance(3600)
    assert len(stage.running(key)) == 1
    stage.set_node("w0", about={"memory_bytes": 10 * GIB})
    stage.run_agents()
    assert [task.view.container.image for task in stage.running(key)] == ["app:2"]
