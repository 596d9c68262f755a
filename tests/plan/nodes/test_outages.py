"""How long silent nodes are waited for, and what is said about them."""

from swarmpy.model import commands as c
from swarmpy.model.conditions import MEMORY_PRESSURE, Condition
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.nodes.liveness import down_deadline, extend_after_stall
from swarmpy.plan.nodes.status import is_reachable
from tests.plan.harness import SECOND, make_node, spec
from tests.plan.nodes.outages import Outages


def test_several_silent_nodes_on_hosts_that_answer_are_given_up_one_a_minute():
    h, silent = Outages(*(make_node(f"w{n}") for n in range(4, 20))), ("w1", "w2", "w3")
    for turn in range(3):
        assert h.lose(*silent[turn:], answering=silent) == 60
        assert {node.hostname for node in h.state.nodes if not is_reachable(node)} == set(silent[: turn + 1])


def test_a_lone_silent_node_gets_the_usual_time_unless_another_was_just_given_up():
    h = Outages(make_node("w4"))
    assert h.lose("w1", answering=("w1",)) == 10
    assert h.lose("w2", answering=("w2",)) == 60
    h.advance(60)
    assert h.lose("w3", answering=("w3",)) == 10
    assert h.lose("w4") == 4.5


def test_a_slow_leader_waits_even_if_it_is_in_time_for_the_deadline():
    h = Outages()
    h.submit(c.ObserveNode(node="node-w1", state=NodeState.DISCONNECTED))
    deadline = down_deadline(h.state, h.node("w1"))
    assert extend_after_stall(deadline, h.state) == []
    assert extend_after_stall(deadline - 1, h.state, is_slow=True) == []
    assert len(extend_after_stall(deadline, h.state, is_slow=True)) == 1


def test_a_dead_machine_among_slow_ones_is_down_as_fast_as_ever():
    h = Outages()
    assert h.lose("w1", "w2", "w3", answering=("w1", "w2")) == 4.5
    assert [node.hostname for node in h.state.nodes if not is_reachable(node)] == ["w3"]


def test_a_stalled_leader_waits_except_for_a_host_that_failed_its_probe_and_not_for_ever():
    h = Outages()
    for name in ("w1", "w2"):
        h.submit(c.ObserveNode(node=f"node-{name}", state=NodeState.DISCONNECTED))
    h.submit(c.ObserveHostAlive(node="node-w2", answered=False))
    down = []
    for _ in range(4):
        h.now += 20 * SECOND
        h.put(*extend_after_stall(h.now, h.state))
        h.plan()
        down.append([node.hostname for node in h.state.nodes if not is_reachable(node)])
    assert down == [["w2"], ["w2"], ["w2"], ["w1", "w2"]]


def test_nobody_is_advised_to_start_a_machine_that_answers():
    h = Outages()
    h.lose("w1", answering=["w1"])
    assert h.node("w1").status.message == "heartbeat failure", "as in Docker"
    assert "the machine still answered" in h.problems()["node"].detail
    assert h.problems()["node"].fix.startswith("check the memory")
    h.submit(c.ObserveHostAlive(node="node-w1", answered=False))
    assert "the machine did not answer" in h.problems()["node"].detail
    assert h.problems()["node"].fix.startswith("start it")


def test_a_node_that_keeps_dropping_out_is_ranked_last_and_reported_for_a_while():
    h = Outages()
    for _ in range(2):
        assert not h.problems()
        h.lose("w1")
        h.connect("w1")
    assert h.problems()["node-flapping"].name == "w1"
    h.deploy(spec("web", 4))
    h.deploy(spec("everywhere", None))
    assert "w1" not in h.where("web")
    assert "w1" in h.where("everywhere")
    h.advance(600)
    h.deploy(spec("web", 5))
    assert "w1" in h.where("web")
    assert not h.problems()


def test_announced_restarts_are_not_counted_as_dropping_out():
    h = Outages()
    for _ in range(3):
        h.submit(c.DaemonStopping(node="node-w1"))
        h.lose("w1")
        h.connect("w1")
    assert not h.problems()


def test_a_condition_is_a_problem_with_bounded_text_and_ranks_its_node_last():
    h = Outages()
    h.connect("w1", conditions=(Condition(MEMORY_PRESSURE, "\x1b" + "x" * 9000), Condition("unknown")))
    h.deploy(spec("web", 4))
    assert {kind: one.detail for kind, one in h.problems().items()} == {MEMORY_PRESSURE: "x" * 499}
    assert "w1" not in h.where("web")


def test_a_slow_join_is_not_counted_as_dropping_out():
    h = Outages(make_node("w4", os=""))
    for _ in range(2):
        h.lose("w4")
        h.connect("w4", os="linux")
    assert not h.problems()
