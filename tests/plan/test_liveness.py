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
from swarmpy.plan.liveness import EXCUSE, MOST_PATIENCE, begin_term, down_at, is_in_doubt
from tests.plan.harness import Stage, node, spec


class Machine:
    """A node that falls silent."""

    def __init__(self) -> None:
        self.stage = Stage(node("a"))
        self.answers = 0

    @property
    def node(self) -> Node:
        return self.stage.world.nodes["node-a"]

    def do(self, command: c.AnyCommand) -> None:
        self.stage.put(*admit(self.stage.now, self.stage.world, command, {})[0])

    def seen(self, state: NodeState) -> None:
        self.do(c.ObserveNode(node="node-a", state=state))

    def down_after(self, lives: float) -> float:
        """Seconds until it is down, where its machine answers for so many."""
        stage, began = self.stage, self.stage.now
        self.seen(NodeState.DISCONNECTED)
        while self.node.status.state is not NodeState.DOWN:
            stage.now += SECOND // 2
            if stage.now - began <= lives * SECOND and is_in_doubt(stage.now, stage.world, self.node):
                self.answers += 1
                self.do(c.ObserveMachine(node="node-a"))
            stage.plan()
        self.seen(NodeState.READY)
        return (stage.now - began) / SECOND


def test_a_node_whose_machine_answers_is_waited_for_at_the_cost_of_few_writes() -> None:
    machine = Machine()
    assert machine.down_after(lives=60) == MOST_PATIENCE / SECOND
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
    machine.do(c.ObserveMachine(node="node-a"))
    assert machine.node == before


def test_nobody_is_asked_who_is_excused_for_longer_anyway() -> None:
    machine = Machine()
    machine.do(c.DaemonEnds(node="node-a"))
    assert (machine.down_after(lives=60), machine.answers) == (EXCUSE / SECOND, 0)


def test_a_new_leader_counts_no_answer_to_the_old_one_and_asks_nobody_at_once() -> None:
    machine = Machine()
    stage = machine.stage
    machine.seen(NodeState.DISCONNECTED)
    stage.now += 4 * SECOND
    machine.do(c.ObserveMachine(node="node-a"))
    stage.put(*begin_term(stage.now, stage.world))
    assert down_at(stage.world, machine.node) == stage.now + 5 * SECOND
    assert not is_in_doubt(stage.now + SECOND, stage.world, machine.node)


def test_who_is_up_first_after_a_power_cut_does_not_get_all_tasks() -> None:
    """The others' machines took some seconds longer to start, and had nothing to do from then on."""
    names = ("m1", "m2", "m3", "w1", "w2", "w3")
    stage = Stage(*map(node, names))
    key = stage.create(spec("web", 12))
    stage.agents()
    stage.now += 120 * SECOND
    stage.put(*begin_term(stage.now, stage.world, first=True))
    assert begin_term(stage.now, stage.world, first=True) == []
    for name, seconds in zip(names, (1, 0.5, 8, 2, 1, 2), strict=True):
        stage.pass_time(seconds)
        stage.set_node(name, state=NodeState.READY)
        stage.agents()
    stage.pass_time(60)
    assert stage.places(key) == dict.fromkeys(names, 2)


def test_a_machine_that_a_power_cut_killed_is_lost_after_a_while() -> None:
    stage = Stage(node("a"), node("b"))
    key = stage.create(spec("web", 2))
    stage.agents()
    stage.put(*begin_term(stage.now, stage.world, first=True))
    stage.set_node("a", state=NodeState.READY)
    assert stage.plan().wake_at == stage.now + EXCUSE
    stage.pass_time(EXCUSE / SECOND)
    assert stage.places(key) == {"a": 2}


def test_a_change_of_leader_gives_nobody_more_time() -> None:
    stage = Stage(node("a"))
    stage.put(*begin_term(stage.now, stage.world))
    assert stage.plan().wake_at == stage.now + 5 * SECOND
