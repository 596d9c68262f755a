"""Membership changes."""

from tests.adapters.raft.stock.conftest import ClusterFactory
from tests.adapters.raft.stock.harness import ScriptedCluster

# ---------------------------------------------------------------- D: two changes at once


def a_partitioned_leader_adds_two(state: ScriptedCluster) -> ScriptedCluster:
    """a is partitioned from b and c, and adds d and e, which only it can reach. Both sides try to write."""
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"x")
    state.run(0.3)
    for other in "bc":
        state.disconnect("a", other)
    for name in "de":
        state.start(name, joins=True)
        state.connect("a", name)
    state.connect("d", "e")
    state["a"].add("d")
    state["a"].add("e")
    state.propose("a", b"left")
    state.until(lambda: state["b"].leads or state["c"].leads)
    state.propose(state.leader("bc"), b"right")
    state.run(3)
    return state


def test_stock_two_leaders_acknowledge(stock: ClusterFactory) -> None:
    state = a_partitioned_leader_adds_two(stock("abc", arguments={"d": "abce", "e": "abcd"}))
    assert state["a"].leads
    assert state["b"].leads
    assert set(state.acked) >= {b"left", b"right"}
    assert b"right" not in state["a"].values
    assert b"left" not in state["b"].values


def test_ours_one_side_acknowledges(ours: ClusterFactory) -> None:
    state = a_partitioned_leader_adds_two(ours("abc"))
    assert not state["a"].leads
    assert b"right" in state.acked
    assert b"left" not in state.acked


def test_ours_consecutive_changes_both_succeed(ours: ClusterFactory) -> None:
    """Control for the previous test: with a quorum, the same two changes succeed in sequence."""
    state = ours("abc").boot()
    state.leader()
    for name in "de":
        state.start(name, joins=True)
        state.connect_to(name, "abcde"[: "abcde".index(name)])
        state["a"].add(name)
    state.until(lambda: state["d"].voters == state["e"].voters == set("abcde"))


# ---------------------------------------------------------------- membership after a restart


def a_member_restarts_with_old_arguments(state: ScriptedCluster) -> ScriptedCluster:
    """Long after d was added, b restarts in isolation with its original arguments."""
    state.boot()
    assert state.leader() == "a"
    state.start("d", joins=True)
    state.connect_to("d", "abc")
    state["a"].add("d")
    state.until(lambda: "d" in state["b"].voters)
    state.commit("a", b"x")
    state.run(0.5)
    state.crash("b")
    state.start("b")
    return state


def test_stock_forgets_membership(stock: ClusterFactory) -> None:
    state = a_member_restarts_with_old_arguments(stock("abc", files=True, arguments={"d": "abc"}))
    assert state["b"].last_index >= 4
    assert state["b"].voters == set("abc")


def test_ours_restores_membership_from_log(ours: ClusterFactory) -> None:
    state = a_member_restarts_with_old_arguments(ours("abc"))
    assert state["b"].voters == set("abcd")


# ---------------------------------------------------------------- no learners


def sole_leader_adds_unreachable_member(state: ScriptedCluster) -> ScriptedCluster:
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"before")
    state["a"].add("b")
    state.run(1)
    state.propose("a", b"after")
    state.run(40)
    return state


def test_stock_loses_quorum_permanently(stock: ClusterFactory) -> None:
    state = sole_leader_adds_unreachable_member(stock("a"))
    assert not state["a"].leads
    assert b"after" not in state.acked


def test_ours_keeps_leadership(ours: ClusterFactory) -> None:
    state = sole_leader_adds_unreachable_member(ours("a"))
    assert state["a"].leads
    assert b"after" in state.acked
    assert state["a"].voters == {"a"}
    state.start("b", joins=True)
    state.connect("a", "b")
    state.until(lambda: state["b"].voters == {"a", "b"})


# ---------------------------------------------------------------- a late reply from a removed member


def late_reply_from_removed_member(state: ScriptedCluster) -> ScriptedCluster:
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"x")
    state["a"].remove("c")
    state.until(lambda: "c" not in state["a"].voters and state["a"].commit_index == state["a"].last_index)
    state["a"].deliver("c", state.cast.answer(state["a"].term, 2))
    return state


def test_stock_fails_on_reply_from_removed_member(stock: ClusterFactory) -> None:
    state = late_reply_from_removed_member(stock("abc"))
    assert isinstance(state["a"].failure, KeyError)


def test_ours_ignores_reply_from_removed_member(ours: ClusterFactory) -> None:
    state = late_reply_from_removed_member(ours("abc"))
    assert state["a"].failure is None
    state.commit("a", b"y")
