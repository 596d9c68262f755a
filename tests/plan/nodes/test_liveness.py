"""Failure detection: a node is marked down quickly if its host is dead, and later if it answers probes."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Node
from swarmpy.model.specs import SECOND
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.nodes.liveness import (
    MAX_EXTENDED_TIMEOUT,
    RESTART_GRACE,
    begin_term,
    down_deadline,
    should_probe,
)
from tests.plan.harness import PlanHarness, make_node, spec


class UnresponsiveNode:
    """A node that stops sending heartbeats."""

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
        """Return the seconds until the node is down, if its host answers probes for `lives` seconds."""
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


def test_answering_host_extends_timeout_with_few_writes() -> None:
    machine = UnresponsiveNode()
    assert machine.down_after(lives=60) == MAX_EXTENDED_TIMEOUT / SECOND
    assert machine.answers == 3


@given(st.lists(st.floats(0, 12), min_size=1, max_size=4))
def test_dead_host_is_detected_quickly_despite_earlier_extensions(lives: list[float]) -> None:
    machine = UnresponsiveNode()
    for seconds in lives:
        assert min(max(4.5, seconds), 10) <= machine.down_after(seconds) <= seconds + 4.5


@pytest.mark.parametrize("state", [NodeState.READY, NodeState.DOWN])
def test_late_probe_answer_changes_nothing(state: NodeState) -> None:
    machine = UnresponsiveNode()
    machine.seen(state)
    before = machine.node
    machine.do(c.ObserveHostAlive(node="node-a"))
    assert machine.node == before


def test_one_probe_during_a_longer_grace_period() -> None:
    machine = UnresponsiveNode()
    machine.do(c.DaemonStopping(node="node-a"))
    assert (machine.down_after(lives=60), machine.answers) == (RESTART_GRACE / SECOND, 1)


def test_new_leader_resets_extensions_and_delays_probes() -> None:
    machine = UnresponsiveNode()
    stage = machine.stage
    machine.seen(NodeState.DISCONNECTED)
    stage.now += 4 * SECOND
    machine.do(c.ObserveHostAlive(node="node-a"))
    stage.put(*begin_term(stage.now, stage.state))
    assert down_deadline(stage.state, machine.node) == stage.now + 5 * SECOND
    assert not should_probe(stage.now + SECOND, stage.state, machine.node)


def test_first_node_up_after_cold_start_does_not_get_all_tasks() -> None:
    """Nodes that take a few seconds longer to boot must keep their tasks."""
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


def test_node_missing_after_cold_start_is_eventually_down() -> None:
    stage = PlanHarness(make_node("a"), make_node("b"))
    key = stage.create(spec("web", 2))
    stage.run_agents()
    stage.put(*begin_term(stage.now, stage.state, cold_start=True))
    stage.set_node("a", state=NodeState.READY)
    assert stage.plan().wake_at == stage.now + RESTART_GRACE
    stage.advance(RESTART_GRACE / SECOND)
    assert stage.tasks_per_node(key) == {"a": 2}


def test_leader_change_gives_no_extra_grace() -> None:
    stage = PlanHarness(make_node("a"))
    stage.put(*begin_term(stage.now, stage.state))
    assert stage.plan().wake_at == stage.now + 5 * SECOND
