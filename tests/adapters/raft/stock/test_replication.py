"""Acknowledged writes that stock pysyncobj loses with a FIFO network and healthy disks."""

import pytest

from swarmpy.adapters.raft.consensus.state import SafetyError
from tests.adapters.raft.stock.conftest import ClusterFactory
from tests.adapters.raft.stock.harness import Message, ScriptedCluster, numbered

# ---------------------------------------------------------------- A: SUCCESS while a snapshot arrives


def a_deposed_leader_gets_a_snapshot(state: ScriptedCluster) -> set[bytes]:
    """Return every value that appears in a's state while it slowly catches up by snapshot.

    a was partitioned with five unreplicated writes while b took over and compacted its log.
    """
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"common")
    state.block("a", "bc")
    state.propose("a", *numbered("orphan", 5))
    state.run(0.5)
    leader = state.leader("bc")
    state.commit(leader, *numbered("new", 20))
    state[leader].compact()
    for other in "bc":
        state.disconnect("a", other)
    state.blocked.clear()
    state.hold(leader, "a")
    state.connect("a", leader)
    seen: set[bytes] = set()
    for _ in range(100):
        state.run(0.1)
        state.pass_on(leader, "a")
        state["a"].tick()
        seen.update(state["a"].values)
    state.release()
    state.run(3)
    assert set(state["a"].values) >= set(numbered("new", 20))
    return seen


def test_stock_acknowledges_writes_that_the_snapshot_erases(stock: ClusterFactory) -> None:
    state = stock("abc", chunk_bytes=64)
    assert a_deposed_leader_gets_a_snapshot(state) >= set(numbered("orphan", 5))
    assert state.lost("a") == state.lost("b") == numbered("orphan", 5)


def test_ours_acknowledges_no_erased_writes(ours: ClusterFactory) -> None:
    state = ours("abc", chunk_bytes=64)
    assert not a_deposed_leader_gets_a_snapshot(state) & set(numbered("orphan", 5))
    assert any(state.cast.is_snapshot(message) for _, _, message in state.log)
    assert state.lost("a") == state.lost("b") == []
    assert not any("SUCCESS" in state.outcomes[value] for value in numbered("orphan", 5))


# ---------------------------------------------------------------- B: acknowledged entries are truncated


def two_rejections_in_flight(state: ScriptedCluster, *, flap: bool) -> ScriptedCluster:
    """b rejects two heartbeats in a row, so a sends the missing entries twice.

    c is offline meanwhile. Then a crashes and c returns.
    """
    state.boot()
    assert state.leader() == "a"
    state.disconnect("a", "c")
    state.disconnect("b", "c")
    state.block("a", "b")
    values = numbered("v", 10)
    state.propose("a", *values)
    state.run(0.2)
    if flap:
        state.disconnect("a", "b")
        state.connect("a", "b")
    state.blocked.clear()
    state.hold("a", "b")
    state.hold("b", "a")
    state.run(0.36)
    state.pass_on("a", "b", 2)
    for _ in range(2):
        state.pass_on("b", "a")
        state.run(0.14)
    # Deliver messages one at a time until all entries are acknowledged, then one more.
    while not set(values) <= set(state.acked) and state.pass_on("a", "b"):
        state.pass_on("b", "a", 100)
        state["a"].tick()
    state.pass_on("a", "b")
    assert set(values) <= set(state.acked)
    state.release()
    state.crash("a")
    state.connect("b", "c")
    state.leader("bc")
    state.run(1)
    return state


@pytest.mark.parametrize("flap", [True, False])
def test_stock_truncates_acknowledged_entries(stock: ClusterFactory, flap: bool) -> None:
    state = two_rejections_in_flight(stock("abc", batch=70), flap=flap)
    assert len(state.lost("b")) >= 5


@pytest.mark.parametrize("flap", [True, False])
def test_ours_keeps_acknowledged_entries(ours: ClusterFactory, flap: bool) -> None:
    state = two_rejections_in_flight(ours("abc", batch=7), flap=flap)
    if not flap:
        errors = [
            m for s, _, m in state.log if s == "b" and m["type"] == "next_node_idx" and not m["success"]
        ]
        assert len(errors) > 1
    assert state.lost("b") == state.lost("c") == []


def an_old_message_arrives_again(state: ScriptedCluster) -> ScriptedCluster:
    """b receives the first write's message again after all ten are acknowledged, then a crashes.

    A second connection or a retransmission can cause this. c is offline throughout.
    """
    state.boot()
    assert state.leader() == "a"
    state.disconnect("a", "c")
    state.disconnect("b", "c")
    for value in numbered("v", 10):
        state.commit("a", value)
    first = next(
        m
        for s, t, m in state.log
        if (s, t) == ("a", "b") and any(b"v0" in e[0] for e in m.get("entries", ()))
    )
    state["b"].receive("a", first)
    state.crash("a")
    state.connect("b", "c")
    state.leader("bc")
    state.run(1)
    return state


def test_stock_truncates_log_on_old_message(stock: ClusterFactory) -> None:
    assert an_old_message_arrives_again(stock("abc")).lost("c") == numbered("v", 10)[1:]


def test_ours_keeps_log_on_old_message(ours: ClusterFactory) -> None:
    state = an_old_message_arrives_again(ours("abc"))
    assert state.lost("b") == state.lost("c") == []


# ---------------------------------------------------------------- C: a snapshot that did not load is acknowledged


def corrupt_snapshot_transfer(state: ScriptedCluster) -> ScriptedCluster:
    """Like A, but with more uncommitted entries than new ones, and c is partitioned later.

    The snapshot is corrupted in transit, after which a and the leader can reach only each other.
    """
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"common")
    state.block("a", "bc")
    state.propose("a", *numbered("orphan", 40))
    state.run(0.5)
    leader = state.leader("bc")
    state.commit(leader, *numbered("new", 20))
    state[leader].compact()
    for other in "bc":
        state.disconnect("a", other)
    state.blocked.clear()
    third = "b" if leader == "c" else "c"
    state.disconnect(leader, third)
    state.tap = lambda _s, target, message: (
        state.cast.spoil_snapshot(message) if target == "a" and state.cast.is_snapshot(message) else message
    )
    state.connect("a", leader)
    state.propose(leader, b"precious")
    state.run(0.8)
    return state


def test_stock_counts_a_member_that_could_not_load_the_snapshot(stock: ClusterFactory) -> None:
    state = corrupt_snapshot_transfer(stock("abc"))
    assert b"precious" in state.acked
    assert b"precious" not in state["a"].values + state["c"].values


def test_ours_acknowledges_a_snapshot_only_when_it_is_loaded(ours: ClusterFactory) -> None:
    state = corrupt_snapshot_transfer(ours("abc"))
    assert any(state.cast.is_snapshot(message) for _, _, message in state.log)
    assert b"precious" not in state.acked
    assert frozenset("ab") not in state.connected
    state.tap = lambda _s, _t, message: message
    state.connect("a", "b")
    state.until(lambda: b"precious" in state.outcomes and bool(state.outcomes[b"precious"]))
    state.run(2)
    assert state.lost("a") == state.lost("b") == []
    assert set(numbered("new", 20)) <= set(state["a"].values)


# ---------------------------------------------------------------- replies without a term


def reply_from_earlier_term(state: ScriptedCluster) -> ScriptedCluster:
    """The leader a receives a reply that was sent to an earlier leader with a longer log."""
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"x")
    state["a"].receive("b", state.cast.answer(state["a"].term - 1, 99))
    return state


def test_stock_accepts_stale_reply(stock: ClusterFactory) -> None:
    state = reply_from_earlier_term(stock("abc"))
    assert state["a"].matched("b") == 98 > state["a"].last_index
    # Every new entry now counts as replicated to b, which is unreachable.
    state.disconnect("a", "b")
    state.disconnect("a", "c")
    state.propose("a", b"nowhere else")
    state.run(1)
    assert b"nowhere else" in state.acked


def test_ours_ignores_stale_reply(ours: ClusterFactory) -> None:
    state = reply_from_earlier_term(ours("abc"))
    assert state["a"].matched("b") <= state["a"].last_index
    assert state["a"].failure is None
    state.commit("a", b"y")


def test_ours_stops_on_impossible_reply_in_current_term(ours: ClusterFactory) -> None:
    state = ours("abc").boot()
    state.leader()
    state.commit("a", b"x")
    state["a"].receive("b", state.cast.answer(state["a"].term, 99))
    assert isinstance(state["a"].failure, SafetyError)


# ---------------------------------------------------------------- a large entry in chunks


def entry_of_nearly_two_chunks(state: ScriptedCluster, size: int) -> ScriptedCluster:
    state.boot()
    assert state.leader() == "a"
    state.propose("a", b"x" * size)
    state.run(5)
    return state


def _sizes(batch: int) -> list[int]:
    """Return command sizes just under two batches, which pickling (about 60 bytes) pushes over."""
    return [2 * batch - below for below in (60, 80)]


@pytest.mark.parametrize("size", _sizes(4096))
def test_stock_never_replicates_large_entry(stock: ClusterFactory, size: int) -> None:
    state = entry_of_nearly_two_chunks(stock("abc", batch=4096), size)

    def finish(message: Message) -> bool:
        return message.get("transmission") == "finish"

    ends = [(m["prevLogIdx"], t) for _, t, m in state.log if finish(m)]
    assert any(ends.count(end) > 1 for end in ends)
    assert state["b"].failure is not None


@pytest.mark.parametrize("size", _sizes(4096))
def test_ours_replicates_large_entry(ours: ClusterFactory, size: int) -> None:
    state = entry_of_nearly_two_chunks(ours("abc", batch=4096), size)
    assert state.acked == [b"x" * size]
    assert state.lost("b") == state.lost("c") == []
    assert all(member.failure is None for member in state.members.values())
