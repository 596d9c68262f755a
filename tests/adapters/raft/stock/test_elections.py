"""Elections, and stale reads from a deposed leader."""

from collections import deque

from tests.adapters.raft.stock.conftest import ClusterFactory
from tests.adapters.raft.stock.harness import ScriptedCluster

# ---------------------------------------------------------------- no pre-vote


def one_way_partition(state: ScriptedCluster) -> int:
    """Return how much the term grows when c can send but not receive for 30 seconds."""
    state.boot()
    state.leader()
    state.commit("a", b"x")
    before = state["a"].term
    state.block("ab", "c", one_way=True)
    state.run(30)
    return max(member.term for member in state.members.values()) - before


def test_stock_one_way_partition_raises_term(stock: ClusterFactory) -> None:
    assert one_way_partition(stock("abc")) > 10


def test_ours_one_way_partition_keeps_term(ours: ClusterFactory) -> None:
    state = ours("abc")
    assert one_way_partition(state) == 0
    assert state["a"].leads


# ---------------------------------------------------------------- duplicate votes


def the_same_vote_three_times(state: ScriptedCluster) -> ScriptedCluster:
    """Of five members only b receives a's vote request, and b's replies are delivered three times."""
    state.boot()
    state.block("a", "cde")

    def thrice(source: str, target: str, message: dict) -> dict:
        if message["type"] == "response_vote" and (source, target) == ("b", "a"):
            state.links.setdefault((source, target), deque()).extend([message] * 2)
        return message

    state.tap = thrice
    # Silence the others, or they would elect a leader of their own.
    state.block("cde", "bcde")
    state.run(1.3)
    return state


def test_stock_two_of_five_elect_a_leader(stock: ClusterFactory) -> None:
    assert the_same_vote_three_times(stock("abcde"))["a"].leads


def test_ours_a_vote_counts_once(ours: ClusterFactory) -> None:
    state = the_same_vote_three_times(ours("abcde"))
    assert any(message["type"] == "response_vote" for _, target, message in state.log if target == "a")
    assert not state["a"].leads


# ---------------------------------------------------------------- stale reads


def an_isolated_leader(state: ScriptedCluster) -> ScriptedCluster:
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"old")
    state.block("a", "bc")
    state.until(lambda: state["b"].leads or state["c"].leads)
    state.commit(state.leader("bc"), b"new")
    return state


def test_stock_an_isolated_leader_serves_stale_reads_for_half_a_minute(stock: ClusterFactory) -> None:
    state = an_isolated_leader(stock("abc"))
    begin = state.now
    state.run(20)
    assert state.read("a") == [[b"old"]]
    state.until(lambda: not state["a"].leads)
    assert state.now - begin > 25


def test_ours_isolated_leader_serves_no_reads(ours: ClusterFactory) -> None:
    state = ours("abc").boot()
    state.leader()
    state.commit("a", b"old")
    state.block("a", "bc")
    answers = state.read("a")
    state.until(lambda: not state["a"].leads, limit=2.0)
    assert answers == [None]
    state.commit(state.leader("bc"), b"new")
    answers = state.read("a")
    state.run(1)
    assert answers == [None]


def test_ours_read_with_quorum_succeeds(ours: ClusterFactory) -> None:
    """Control for the previous test: without the partition, the same read succeeds."""
    state = ours("abc").boot()
    state.leader()
    state.commit("a", b"old")
    answers = state.read("a")
    state.run(0.5)
    assert answers == [[b"old"]]
