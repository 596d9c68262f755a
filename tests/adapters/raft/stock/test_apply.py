"""Each command is applied once and gets one reply."""

from tests.adapters.raft.stock.conftest import ClusterFactory
from tests.adapters.raft.stock.harness import ScriptedCluster

# ---------------------------------------------------------------- a callback that raises


def a_callback_that_raises(state: ScriptedCluster) -> ScriptedCluster:
    state.boot()
    assert state.leader() == "a"

    def raises(_: str) -> None:
        if not heard:
            heard.append("called")
            raise RuntimeError("a client's callback")

    heard: list[str] = []
    state["a"].propose(b"once", raises)
    state.run(1)
    assert heard
    return state


def test_stock_applies_twice(stock: ClusterFactory) -> None:
    state = a_callback_that_raises(stock("abc"))
    assert state["a"].values == [b"once", b"once"]
    assert state["b"].values == [b"once"]


def test_ours_applies_once(ours: ClusterFactory) -> None:
    state = a_callback_that_raises(ours("abc"))
    assert state["a"].values == [b"once"]
    # The log's callbacks never raise. If one did, the member would stop and recover with no duplicates.
    state.crash("a")
    state.leader("bc")
    state.start("a")
    state.connect_to("a", "bc")
    state.run(2)
    assert all(member.values == [b"once"] for member in state.members.values())


# ---------------------------------------------------------------- a state machine that raises


def poison_entry(state: ScriptedCluster) -> ScriptedCluster:
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"before")
    state.propose("a", b"raise", b"after")
    state.run(20)
    return state


def test_stock_poison_entry_blocks_every_member(stock: ClusterFactory) -> None:
    state = poison_entry(stock("abc"))
    assert b"after" not in state.acked
    assert all(member.applied_index < member.commit_index for member in state.members.values())
    assert all(member.values.count(b"raise") > 10 for member in state.members.values())
    assert all(isinstance(member.failure, RuntimeError) for member in state.members.values())


def test_ours_poison_entry_fails_and_log_continues(ours: ClusterFactory) -> None:
    state = poison_entry(ours("abc"))
    assert state.outcomes[b"raise"] == ["FAILED"]
    assert all(member.values == [b"before", b"raise", b"after"] for member in state.members.values())


# ---------------------------------------------------------------- a forwarded command


def a_command_to_a_follower(state: ScriptedCluster) -> ScriptedCluster:
    """The connection to the leader drops and recovers while the command is in flight."""
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"x")
    state.run(0.3)
    state.hold("b", "a")
    state.propose("b", b"forwarded")
    state.run(0.1)
    state.disconnect("a", "b")
    state.release()
    state.connect("a", "b")
    state.run(60)
    assert state["a"].leads
    return state


def test_stock_forwarded_command_hangs(stock: ClusterFactory) -> None:
    state = a_command_to_a_follower(stock("abc"))
    assert state.outcomes[b"forwarded"] == []
    assert b"forwarded" not in state["a"].values


def test_ours_follower_rejects_command_immediately(ours: ClusterFactory) -> None:
    state = a_command_to_a_follower(ours("abc"))
    assert state.outcomes[b"forwarded"] == ["NOT_LEADER"]


# ---------------------------------------------------------------- waiters that a snapshot skips


def snapshot_skips_waiter(state: ScriptedCluster) -> ScriptedCluster:
    """A write by a is committed under b while a is partitioned, and reaches a in a snapshot."""
    state.boot()
    assert state.leader() == "a"
    state.commit("a", b"common")
    state.block("b", "a", one_way=True)
    state.block("c", "a", one_way=True)
    state.propose("a", b"mine")
    state.run(0.3)
    state.block("a", "bc")
    state.until(lambda: state["b"].leads or state["c"].leads)
    leader = state.leader("bc")
    state.commit(leader, *[b"new%d" % n for n in range(20)])
    assert b"mine" in state[leader].values
    state[leader].compact()
    for other in "bc":
        state.disconnect("a", other)
    state.blocked.clear()
    state.connect("a", leader)
    state.run(10)
    assert b"new19" in state["a"].values
    return state


def test_stock_waiter_skipped_by_snapshot_hangs(stock: ClusterFactory) -> None:
    state = snapshot_skips_waiter(stock("abc"))
    assert state.outcomes[b"mine"] == []


def test_ours_waiter_skipped_by_snapshot_completes(ours: ClusterFactory) -> None:
    state = snapshot_skips_waiter(ours("abc"))
    assert len(state.outcomes[b"mine"]) == 1
