"""The operator's pause of repairs. The features test their own: ejection, paths and replicated volumes."""

import re

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from swarmpy.features.history.plan import events
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model.errors import InvalidArgument
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan import pause
from swarmpy.plan.network.tables import serving_tasks
from tests.conventions import ROOT
from tests.plan.harness import GIB, SECOND, spec
from tests.plan.nodes.outages import Outages

HOUR = 3600
NOT_REPAIRS = {
    "a command, or what follows from it": (
        "features/oneoff/plan/admission.py",
        "plan/admission/adoption.py",
        "plan/canary/tasks.py",
        "plan/cron/planner.py",
        "plan/orchestrator/modes/global_.py",
        "plan/orchestrator/modes/registry.py",
        "plan/orchestrator/modes/replicated.py",
        "plan/orchestrator/namespaces.py",
        "plan/orchestrator/stop_first.py",
        "plan/orchestrator/update.py",
        "plan/orchestrator/update_pull.py",
        "plan/rebalance/mover.py",
        "plan/restore.py",
        "plan/volume_lifecycle/borrowers.py",
        "plan/volume_lifecycle/holds.py",
    ),
    "it finishes what another has begun": (
        "plan/orchestrator/drainer.py",
        "plan/orchestrator/reaper.py",
        "plan/orchestrator/resumption.py",
        "plan/orchestrator/slots.py",
    ),
    "it keeps tasks off a second copy of their data": ("plan/volume_lifecycle/relocation.py",),
}
"""The modules that stop or move tasks also during a pause, by reason."""


class Cluster(Outages):
    """One task of `web`, which could run anywhere."""

    def __init__(self):
        super().__init__()
        self.deploy(spec("web", template={"Resources": {"Reservations": {"MemoryBytes": 2 * GIB}}}))
        [self.task] = self.slots("web")
        self.home = self.task.node_id.removeprefix("node-")
        self.withheld = []

    def plan(self):
        before = self.state
        result = super().plan()
        if pause.is_paused(before):
            self.withheld += [one for one in events.between(before, self.state) if "withheld" in one.kind]
        return result

    def pause(self, seconds=HOUR):
        self.submit(c.PauseRepairs(duration=seconds * SECOND))

    def wait(self):
        self.advance(120)
        self.settle()
        self.settle()

    @property
    def is_untouched(self):
        task = self.state.tasks[self.task.id]
        told = build_assignment(task, self.service("web"), self.state).desired
        return told is TaskState.RUNNING and self.tasks() == [task]

    @property
    def is_replaced(self):
        running = self.running(self.task.service_id)
        return len(running) == 1 and running[0].id != self.task.id


FAULTS = {
    "daemon away": lambda h, node: h.lose(node, answering=[node]),
    "memory removed": lambda h, node: h.set_node(node, about={"memory_bytes": GIB}),
}
NEVER_PAUSED = {
    "exit": lambda h: h.report(h.task, TaskState.FAILED),
    "dead machine": lambda h: h.lose(h.home),
    "drain": lambda h: h.set_node(h.home, availability="drain"),
    "update": lambda h: h.deploy(spec("web", image="app:2")),
    "restart": lambda h: h.submit(c.RestartService(service=h.task.service_id)),
}


def test_whatever_stops_or_moves_a_task_asks_about_the_pause_or_is_no_repair():
    sources = {
        str(path.relative_to(ROOT / "swarmpy")): path.read_text()
        for path in (ROOT / "swarmpy").glob("**/plan/**/*.py")
    }
    stops = re.compile(r"(?<![\w.])(evict|retire|retire_resumably)\((?!volume)")
    unasked = {name for name, text in sources.items() if stops.search(text) and "pause.unless" not in text}
    assert unasked == {name for names in NOT_REPAIRS.values() for name in names}


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("ends_early", [False, True])
def test_a_repair_is_withheld_told_once_and_made_when_the_pause_ends(fault, ends_early):
    h = Cluster()
    h.pause()
    until = h.now + HOUR * SECOND
    FAULTS[fault](h, h.home)
    h.wait()
    assert h.is_untouched
    assert h.task.id in serving_tasks(h.state, h.tasks())
    assert [f"node {h.home} " in event.details[0] for event in h.withheld] == [True]
    if ends_early:
        h.pause(0)
    else:
        while h.now < until:  # only the planners' own wake-up times move the clock
            h.now = h.plan().wake_at
        assert h.now == until
        h.plan()
    h.run_agents()
    assert h.is_replaced
    assert "repair-pause" not in h.problems()
    assert not any(task.withheld_repair for task in h.tasks())


@pytest.mark.parametrize("cause", NEVER_PAUSED)
def test_commands_work_and_what_has_died_is_replaced(cause):
    h = Cluster()
    h.pause()
    NEVER_PAUSED[cause](h)
    h.wait()
    assert (h.is_replaced, h.withheld) == (True, [])


@pytest.mark.parametrize("cause", ["drain", "update", "restart", "machine dies", "machine reboots"])
def test_the_same_holds_for_a_task_that_was_left_without_a_daemon(cause):
    h = Cluster()
    h.pause()
    h.lose(h.home, answering=[h.home])
    if cause == "machine dies":
        h.submit(c.ObserveHostAlive(node=h.task.node_id, answered=False))
    elif cause == "machine reboots":
        h.connect(h.home, boot_id="another")
    else:
        NEVER_PAUSED[cause](h)
    h.wait()
    assert h.is_replaced
    assert h.task.id not in serving_tasks(h.state, h.tasks())


def test_a_move_that_has_begun_is_finished():
    h = Cluster()
    FAULTS["memory removed"](h, h.home)
    h.pause()
    h.wait()
    assert h.is_replaced


@pytest.mark.parametrize(("state", "stays"), [(TaskState.PREPARING, False), (TaskState.STARTING, True)])
def test_a_sick_node_keeps_only_the_tasks_that_it_has_started(state, stays):
    h = Cluster()
    h.pause()
    h.submit(c.CreateService(id="slow", spec=spec("slow")))
    [task] = h.slots("slow")
    h.report(task, state)
    h.set_node(task.node_id.removeprefix("node-"), about={"problem": "the Engine does not answer"})
    h.advance(120)
    assert ([one.id for one in h.slots("slow")] == [task.id]) is stays


STEPS = {
    **FAULTS,
    "sick": lambda h, node: h.set_node(node, about={"problem": "the Engine does not answer"}),
    "recover": lambda h, node: h.connect(node, problem="", memory_bytes=8 * GIB),
    "return": lambda h, node: h.connect(node),
    "wait": lambda h, _: h.advance(120),
    "extend": lambda h, _: h.pause(),
}


@settings(max_examples=25, deadline=None)
@given(st.lists(st.tuples(st.sampled_from(list(STEPS)), st.booleans()), max_size=8))
def test_no_fault_of_a_machine_that_lives_stops_or_moves_its_task(steps):
    h = Cluster()
    h.pause()
    for step, is_at_home in steps:
        STEPS[step](h, h.home if is_at_home else "w3")
        h.run_agents()
        assert h.is_untouched


@pytest.mark.parametrize("seconds", [-1, 168 * HOUR + 1])
def test_a_pause_has_a_limit(seconds):
    with pytest.raises(InvalidArgument, match="at most 168h"):
        Cluster().pause(seconds)
