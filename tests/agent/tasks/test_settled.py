"""The worker leaves out of a plan only the tasks for which the whole plan has nothing to do."""

import pytest
from msgspec.structs import replace

from swarmpy.agent.tasks.settled import SettledTasks
from swarmpy.agent.tasks.worker import Worker
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.agent.tasks.model import Container, LocalTask, WorkerState
from swarmpy.plan.template import NodeContext
from swarmpy.sim.runs import first_violation
from tests.agent.rig import make_task


@pytest.mark.slow
def test_a_whole_plan_has_no_action_for_a_settled_task(monkeypatch):
    unchanged, record, claimed, checked, wrong = SettledTasks.unchanged, SettledTasks.record, {}, [], []

    def plan_everything(self, *arguments):
        claimed[self] = set(unchanged(self, *arguments).values())
        return {}

    def dispatch(self, action, dispatch=Worker._dispatch):
        wrong.extend([action] * (action.key in claimed.get(self._settled, ())))
        dispatch(self, action)

    def finish(self, *arguments):
        checked.extend(claimed.pop(self))
        record(self, *arguments)

    monkeypatch.setattr(SettledTasks, "unchanged", plan_everything)
    monkeypatch.setattr(SettledTasks, "record", finish)
    monkeypatch.setattr(Worker, "_dispatch", dispatch)
    assert first_violation("cluster", [17]) is None
    assert not wrong
    assert len(checked) > 100


def test_a_task_with_two_containers_is_not_settled():
    """Otherwise one would stand for the task, and the other be taken for an orphan."""
    tasks = {"t1": LocalTask(assigned=make_task("t1"), status=TaskStatus(state=TaskState.RUNNING))}
    live = Container("live", "running", {TASK_LABEL: "t1"})
    for listed, expected in (
        ((live,), {"live": "t1"}),
        ((live, replace(live, id="old", state="removing")), {}),
    ):
        settled = SettledTasks()
        settled.unchanged(0, tasks, listed, None)
        settled.record(WorkerState(NodeContext("n"), "c", tasks, listed), listed, ())
        assert settled.unchanged(1, tasks, listed, None) == expected
