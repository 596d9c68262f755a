"""When a silent node is down: soon where its machine is gone, later where that answers."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.liveness import MAX_EXTENDED_TIMEOUT, RESTART_GRACE, begin_term, down_deadline, should_probe
from tests.plan.harness import PlanHarness, make_node, spec


class Machine:
    """A node that falls silent."""

    def __init__(self) -> None:
        self.stage = PlanHarness(make_node("a"))
        self.answers = 0

    @property
    def node(self) -> Node:
        return self.stage.state.nodes["node-a"]

    def do(self, command: c.AnyCommand) -> None:
        self.stage.put(*admit(self.stage.now, self.stage.state, command, {})[0])

    def seen(self, state: NodeState) -> None:
        self.do(c.ObserveNode(node="node-a", state=state))

    def down_after(self, lives: float) -> float:
        """Seconds until it is down, where its machine answers for so many."""
        stage, started = self.stage, self.stage.now
        self.seen(NodeState.DISCONNECTED)
        while self.node.status.state is not NodeState.DOWN:
            stage.now += SECOND // 2
            if stage.now - started <= lives * SECOND and should_probe(stage.now, stage.state, self.node):
                self.answers += 1
                self.do(c.ObserveHostAlive(node="node-a"))
            stage.plan()
        self.seen(NodeState.READY)
        return (stage.now - started) / SECOND


def test_a_node_whose_machine_answers_is_waited_for_at_the_cost_of_few_writes() -> None:
    machine = Machine()
    assert machine.down_after(lives=60) == MAX_EXTENDED_TIMEOUT / SECOND
    assert machine.answers == 3


@given(st.lists(st.floats(0, 12), min_size=1, max_size=4))
def test_a_machine_is_down_soon_after_its_death_whatever_was_before(lives: list[float]) -> None:
    machine = Machine()
    for seconds in lives:
        assert min(max(4.5, seconds), 10) <= machine.down_after(seconds) <= seconds + 4.5


@pytest.mark.parametrize("state", [NodeState.READY, NodeState.DOWN])
def test_an_answer_that_comes_late_changes_nothing(state: NodeState) -> None:
    machine = Machine()
    machine.seen(state)
    before = machine.node
    machine.do(c.ObserveHostAlive(node="node-a"))
    assert machine.node == before


def test_nobody_is_asked_who_is_excused_for_longer_anyway() -> None:
    machine = Machine()
    machine.do(c.DaemonStopping(node="node-a"))
    assert (machine.down_after(lives=60), machine.answers) == (RESTART_GRACE / SECOND, 0)


def test_a_new_leader_counts_no_answer_to_the_old_one_and_asks_nobody_at_once() -> None:
    machine = Machine()
    stage = machine.stage
    machine.seen(NodeState.DISCONNECTED)
    stage.now += 4 * SECOND
    machine.do(c.ObserveHostAlive(node="node-a"))
    stage.put(*begin_term(stage.now, stage.state))
    assert down_deadline(stage.state, machine.node) == stage.now + 5 * SECOND
    assert not should_probe(stage.now + SECOND, stage.state, machine.node)


def test_who_is_up_first_after_a_power_cut_does_not_get_all_tasks() -> None:
    """The others' machines took some seconds longer to start, and had nothing to do from then on."""
    names = ("m1", "m2", "m3", "w1", "w2", "w3")
    stage = PlanHarness(*map(make_node, names))
    key = stage.create(spec("web", 12))
    stage.run_agents()
    stage.now += 120 * SECOND
    stage.put(*begin_term(stage.now, stage.state, cold_start=True))
    assert begin_term(stage.now, stage.state, cold_start=True) == []
    for name, seconds in zip(names, (1, 0.5, 8, 2, 1, 2), strict=True):
        stage.advance(seconds)
        stage.set_node(name, state=NodeState.READY)
        stage.run_agents()
    stage.advance(60)
    assert stage.tasks_per_node(key) == dict.fromkeys(names, 2)


def test_a_machine_that_a_power_cut_killed_is_lost_after_a_while() -> None:
    stage = PlanHarness(make_node("a"), make_node("b"))
    key = stage.create(spec("web", 2))
    stage.run_agents()
    stage.put(*begin_term(stage.now, stage.state, cold_start=True))
    stage.set_node("a", state=NodeState.READY)
    assert stage.plan().wake_at == stage.now + RESTART_GRACE
    stage.advance(RESTART_GRACE / SECOND)
    assert stage.tasks_per_node(key) == {"a": 2}


def test_a_change_of_leader_gives_nobody_more_time() -> None:
    stage = PlanHarness(make_node("a"))
    stage.put(*begin_term(stage.now, stage.state))
    assert stage.plan().wake_at == stage.now + 5 * SECOND
