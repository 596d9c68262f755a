"""With many pending tasks, the cost of a plan is proportional to its changes, not to the backlog.

Cost is measured in Python function calls, which are independent of machine load. This does not capture plain
loops over one group's tasks; tests/bench/scheduler.py measures time.
"""

import cProfile

import pytest
from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.scheduler.placement import REASON_UPDATE_INTERVAL
from swarmpy.state.changes import Change, Put
from tests.plan.harness import PlanHarness, make_node, spec

CHANGE_LIMIT = 10
NODES = ("a", "b")
SHAPES = {
    "services of one task": lambda tasks: [1] * tasks,
    "one service": lambda tasks: [tasks],
    "global services": lambda tasks: [None] * (tasks // len(NODES)),
}
"""Replicas per service, for a given total number of tasks."""


def calls(stage: PlanHarness, *changes: Change) -> int:
    """Count the function calls needed to settle after `changes`."""
    stage.put(*changes)
    with cProfile.Profile(builtins=False) as profile:
        while stage.plan().wake_at == stage.now:
            pass
    stage.plan()
    return sum(getstat.callcount for getstat in profile.getstats())


def measure_backlog(shape: str, tasks: int) -> dict[str, int]:
    """Create unschedulable tasks, change their pending reason, then add capacity."""
    stage = PlanHarness(planner=reconcile.Planner(CHANGE_LIMIT).plan)
    stage.put(*(Put(make_node(name, memory=1)) for name in NODES))
    template = {"Resources": {"Reservations": {"MemoryBytes": 2}}}
    made = calls(stage, *(
        Put(Service(id=f"s{n}", name=f"s{n}", spec=spec(f"s{n}", replicas, template=template), spec_version=1))
        for n, replicas in enumerate(SHAPES[shape](tasks))
    ))  # fmt: skip
    [reason] = {task.status.err for task in stage.tasks()}
    stage.now += REASON_UPDATE_INTERVAL
    retold = calls(stage, *(Put(make_node(name, availability="pause")) for name in NODES))
    assert reason not in {task.status.err for task in stage.tasks()}
    placed = calls(stage, *(Put(make_node(name, memory=2 * tasks)) for name in NODES))
    assert [task.status.state for task in stage.tasks()] == tasks * [TaskState.ASSIGNED]
    return {"made": made, "retold": retold, "placed": placed}


@pytest.mark.parametrize("shape", SHAPES)
def test_cost_is_linear_in_pending_tasks(shape: str) -> None:
    """Scheduling all tasks in each plan to commit only the first few would take quadratic time."""
    few, many = measure_backlog(shape, 200), measure_backlog(shape, 800)
    ratios = {what: round(many[what] / few[what], 1) for what in few}
    assert max(ratios.values()) < 4.5, ratios


def measure_with_full_network(tasks: int) -> tuple[int, int]:
    """Return the cost of a status report, and of a task releasing its address to another."""
    stage = PlanHarness(make_node("a"), planner=reconcile.Planner().plan)
    network = stage.create_network("small", IPAM={"Config": [{"Subnet": "10.9.0.0/29"}]})
    key = stage.create(spec("web", tasks, template={"Networks": [{"Target": network}]}))
    stage.run_agents()
    stage.plan()
    one, other, *_ = running = stage.running(key)
    report = calls(stage, Put(replace(one, status=replace(one.status, container_id="c"))))
    freed = calls(stage, Put(replace(other, status=replace(other.status, state=TaskState.FAILED))))
    stage.run_agents()
    assert len(stage.running(key)) == len(running)
    return report, freed


def test_tasks_waiting_for_addresses_do_not_slow_other_changes() -> None:
    """A service scaled far beyond its network's capacity must not slow down every write."""
    few, many = measure_with_full_network(50), measure_with_full_network(800)
    assert max(more / less for less, more in zip(few, many, strict=True)) < 1.2, (few, many)
