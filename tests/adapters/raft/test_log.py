"""The public behavior of `RaftLog`: proposals, reads, failover, restarts and membership."""

import asyncio
from contextlib import suppress

import pytest

from swarmpy.adapters.raft import MembershipError, RaftSettings
from swarmpy.adapters.raft.consensus.core import Core
from swarmpy.adapters.raft.consensus.pinned import CoreEnvironment
from swarmpy.adapters.raft.consensus.state import LEADER
from swarmpy.adapters.raft.storage.journal import Journal
from swarmpy.adapters.raft.storage.store import initial_image
from swarmpy.ports import (
    AmbiguousError,
    MemberRemovedError,
    NoQuorumError,
    NotLeaderError,
    RaftError,
    RaftMember,
    RaftRole,
)
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import ListStateMachine, run_virtual


def now() -> float:
    return asyncio.get_running_loop().time()


def test_single_member_leads_immediately_and_applies() -> None:
    async def main() -> None:
        cluster = await Cluster("a").boot()
        begin = now()
        leader = await cluster.wait_leader()
        assert now() - begin < 0.1
        index, result = await leader.propose(b"x")
        assert result == 1
        assert await leader.read_index() >= index
        assert cluster.machines["a"].values() == [b"x"]

    run_virtual(main())


def test_three_members_replicate_and_survive_leader_loss() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        for number in range(20):
            await cluster.propose(b"%d" % number)
        old = (await cluster.wait_leader()).self_id
        await cluster.kill(old)
        begin = now()
        index = await cluster.propose(b"after")
        assert now() - begin < 2.0
        await cluster.start(old)
        await cluster.logs[old].wait_applied(index)
        await cluster.settle()
        assert cluster.machines[old].values() == [b"%d" % n for n in range(20)] + [b"after"]

    run_virtual(main())


@pytest.mark.parametrize("seed", range(20))
def test_writes_resume_within_two_seconds_of_a_kill(seed: int) -> None:
    async def main() -> None:
        cluster = await Cluster("abc", seed).boot()
        await cluster.propose(b"before")
        await cluster.kill((await cluster.wait_leader()).self_id)
        begin = now()
        await cluster.propose(b"after")
        assert now() - begin < 2.0

    run_virtual(main())


def test_paused_leader_reads_pending_messages_before_checking_quorum() -> None:
    """A pause of the leader's own event loop must not count as the followers' silence."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"x")
        leader = await cluster.wait_leader()
        term = leader.status().term
        for _ in range(10):
            leader._clock.drift += 1.5  # type: ignore[attr-defined]
            await asyncio.sleep(0.7)
            assert (leader.status().role, leader.status().term) == (RaftRole.LEADER, term)

    run_virtual(main())


def test_partitioned_leader_steps_down_despite_repeated_pauses() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"x")
        leader = await cluster.wait_leader()
        cluster.net.cut({leader.self_id}, set(cluster.logs) - {leader.self_id})
        clock = leader._clock
        begin = clock.monotonic()
        while leader.status().role is RaftRole.LEADER:
            clock.drift += 0.4  # type: ignore[attr-defined]
            await asyncio.sleep(0.1)
            assert clock.monotonic() < begin + 3.2

    run_virtual(main())


def test_paused_leader_does_not_count_dead_member_as_reachable() -> None:
    """Otherwise it could remove the only member that forms a quorum with it."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"x")
        leader = await cluster.wait_leader()
        lost, well = sorted(set(cluster.logs) - {leader.self_id})
        cluster.net.cut({lost}, set(cluster.logs) - {lost})
        await asyncio.sleep(1.2)
        leader._clock.drift += 0.2  # type: ignore[attr-defined]
        await asyncio.sleep(0.1)
        with pytest.raises(MembershipError, match="would lose the quorum"):
            await leader.remove_member(well)
        assert await cluster.propose(b"y")

    run_virtual(main())


@pytest.mark.parametrize("one_way", [True, False])
def test_partitioned_leader_with_slow_disk_steps_down(one_way: bool) -> None:
    """Neither incoming vote requests nor slow writes may postpone check-quorum."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"x")
        leader = await cluster.wait_leader()
        lost, deaf = sorted(set(cluster.logs) - {leader.self_id})
        cluster.disks[leader.self_id].delay = lambda: 0.4
        await cluster.kill(lost)
        cluster.net.cut({leader.self_id}, {deaf}, one_way=one_way)

        async def write() -> None:
            while True:
                with suppress(RaftError):
                    await leader.propose(b"y", timeout=0.3)
                await asyncio.sleep(0.01)

        writing, begin = asyncio.create_task(write()), now()
        while leader.status().role is RaftRole.LEADER:
            assert now() < begin + 2.7
            await asyncio.sleep(0.1)
        writing.cancel()

    run_virtual(main())


def test_full_restart_keeps_all_entries() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        for number in range(50):
            await cluster.propose(b"%d" % number)
        for name in "abc":
            await cluster.kill(name)
        for name in "abc":
            await cluster.start(name)
        leader = await cluster.wait_leader()
        await leader.read_index()
        assert cluster.machines[leader.self_id].values() == [b"%d" % n for n in range(50)]

    run_virtual(main())


def test_follower_rejects_proposal_and_names_leader() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"x")
        await cluster.settle()
        follower = next(log for log in cluster.logs.values() if log is not leader)
        for call in (follower.propose(b"y"), follower.read_index(), follower.transfer_leadership()):
            with pytest.raises(NotLeaderError) as error:
                await call
            assert error.value.leader == leader.self_id

    run_virtual(main())


def test_without_quorum_proposals_are_ambiguous_and_reads_fail() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"x")
        for name in "abc":
            if name != leader.self_id:
                await cluster.kill(name)
        results = await asyncio.gather(
            leader.propose(b"y", timeout=5),
            leader.read_index(timeout=5),
            return_exceptions=True,
        )
        assert isinstance(results[0], AmbiguousError)
        assert isinstance(results[1], NotLeaderError | NoQuorumError)
        assert leader.status().role is not RaftRole.LEADER

    run_virtual(main())


def test_proposals_are_batched_and_stay_ordered() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"first")
        before = cluster.disks[leader.self_id].operations
        results = await asyncio.gather(*(leader.propose(b"%d" % n) for n in range(1000)))
        indexes = [index for index, _ in results]
        assert indexes == sorted(indexes)
        assert cluster.disks[leader.self_id].operations - before < 40
        await cluster.settle()
        assert all(len(m.values()) == 1001 for m in cluster.machines.values())

    run_virtual(main())


def test_entry_size_limit() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        with pytest.raises(ValueError, match="above the limit"):
            await leader.propose(bytes(cluster.settings.max_entry + 1))
        await asyncio.gather(*(leader.propose(bytes(cluster.settings.max_entry)) for _ in range(9)))
        await cluster.settle()

    run_virtual(main())


def test_state_machine_exception_does_not_block_log() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        with pytest.raises(Exception, match="poison"):
            await leader.propose(b"raise")
        await leader.propose(b"after")
        await cluster.settle()
        assert cluster.machines["a"].values() == [b"raise", b"after"]

    run_virtual(main())


def test_wait_status_returns_on_change() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await cluster.settle()
        follower = next(log for log in cluster.logs.values() if log is not leader)
        seen = await follower.wait_status(None)
        await cluster.kill(leader.self_id)
        changed = await asyncio.wait_for(follower.wait_status(seen), 5)
        assert changed != seen

    run_virtual(main())


def test_dead_leaders_last_contact_is_not_reset_by_new_term() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        first = await cluster.wait_leader()
        await cluster.settle()
        await cluster.kill(first.self_id)
        died = asyncio.get_running_loop().time()
        second = await cluster.wait_leader()
        await asyncio.sleep(2)
        silence = second.status().since_last_contact
        passed = asyncio.get_running_loop().time() - died
        assert passed <= silence[first.self_id] < passed + 0.5
        (other,) = set("abc") - {first.self_id, second.self_id}
        assert silence[other] < 0.5

    run_virtual(main())


# ---------------------------------------------------------------- membership


def test_a_member_joins_catches_up_and_votes() -> None:
    async def main() -> None:
        cluster = await Cluster("a").boot()
        leader = await cluster.wait_leader()
        for number in range(100):
            await leader.propose(b"%d" % number)
        for name in "bc":
            joiner = await cluster.start(name)
            assert joiner.status().role is RaftRole.LEARNER
            await leader.add_member(RaftMember(name, f"{name}:2377"))
        assert [m.voter for m in leader.status().members] == [True] * 3
        await cluster.settle()
        await cluster.kill("a")
        await cluster.propose(b"after")
        assert (await cluster.wait_leader()).self_id in "bc"

    run_virtual(main())


def test_unreachable_new_member_stays_a_harmless_learner() -> None:
    async def main() -> None:
        cluster = await Cluster("a").boot()
        leader = await cluster.wait_leader()
        with pytest.raises(NoQuorumError, match="catch up"):
            await leader.add_member(RaftMember("b", "b:2377"), timeout=3)
        await leader.propose(b"still works")
        await cluster.start("b")
        await leader.add_member(RaftMember("b", "b:2377"))
        await leader.propose(b"with two")

    run_virtual(main())


def test_removed_member_is_notified_and_its_id_retired() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"x")
        gone, away = (n for n in "abc" if n != leader.self_id)
        with pytest.raises(MembershipError, match="itself"):
            await leader.remove_member(leader.self_id)
        await leader.remove_member(gone)
        await asyncio.sleep(1)
        assert cluster.logs[gone].status().role is RaftRole.REMOVED
        with pytest.raises(MemberRemovedError, match="cannot be reused"):
            await leader.add_member(RaftMember(gone, f"{gone}:2377"))
        assert away in leader.status().reachable

    run_virtual(main())


def test_member_removed_while_offline_is_notified_on_return() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"x")
        gone = next(n for n in "abc" if n != leader.self_id)
        await cluster.kill(gone)
        await leader.remove_member(gone)
        term = leader.status().term
        await cluster.start(gone)
        await asyncio.sleep(5)
        assert cluster.logs[gone].status().role is RaftRole.REMOVED
        assert leader.status().term == term

    run_virtual(main())


def test_removal_that_would_lose_quorum_is_rejected() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"x")
        live, dead = (n for n in "abc" if n != leader.self_id)
        await cluster.kill(dead)
        await asyncio.sleep(1.5)
        with pytest.raises(MembershipError, match="would lose the quorum"):
            await leader.remove_member(live)
        await leader.remove_member(dead)
        await leader.remove_member(live)
        await leader.propose(b"alone")

    run_virtual(main())


def test_old_leader_can_be_removed_after_transfer() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"x")
        begin = now()
        await leader.transfer_leadership()
        assert now() - begin < 0.5
        after = await cluster.wait_leader(besides=leader.self_id)
        await after.propose(b"y")
        await after.remove_member(leader.self_id)
        await after.propose(b"z")

    run_virtual(main())


def test_proposals_during_transfer_are_not_lost_or_ambiguous() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"x")
        transfer = asyncio.ensure_future(leader.transfer_leadership())
        await asyncio.sleep(0)
        results = await asyncio.gather(*(leader.propose(b"%d" % n) for n in range(5)), return_exceptions=True)
        await transfer
        assert all(isinstance(r, NotLeaderError | tuple) for r in results)

    run_virtual(main())


def test_long_absent_member_accepts_unknown_leader() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await leader.propose(b"x")
        away = next(n for n in "abc" if n != leader.self_id)
        await cluster.settle()
        await cluster.kill(away)
        await cluster.start("d")
        await leader.add_member(RaftMember("d", "d:2377"))
        await leader.transfer_leadership("d")
        await (await cluster.wait_leader(besides=leader.self_id)).propose(b"y")
        await cluster.start(away)
        await cluster.settle()
        assert away in {m.id for m in cluster.logs["d"].status().members}

    run_virtual(main())


def test_force_new_cluster_keeps_data_and_retires_other_ids() -> None:
    async def main() -> None:
        cluster = await Cluster("abc").boot()
        for number in range(10):
            await cluster.propose(b"%d" % number)
        await cluster.settle()
        for name in "abc":
            await cluster.kill(name)
        log = await cluster.start("a")
        await log.stop()
        await log.force_new_cluster()
        await log.start()
        leader = await cluster.wait_leader()
        await leader.propose(b"alone")
        assert cluster.machines["a"].values() == [b"%d" % n for n in range(10)] + [b"alone"]
        with pytest.raises(MemberRemovedError):
            await leader.add_member(RaftMember("b", "b:2377"))
        for name in "bc":
            await cluster.start(name)
        await asyncio.sleep(5)
        assert leader.status().role is RaftRole.LEADER

    run_virtual(main())


def test_log_epochs_are_never_mixed() -> None:
    """After a forced new cluster, an unknown leader from the old epoch must not truncate the log."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"common")
        await cluster.settle()
        await cluster.kill("c")
        leader = await cluster.wait_leader()
        await cluster.start("d")
        await leader.add_member(RaftMember("d", "d:2377"))
        await leader.transfer_leadership("d")
        await (await cluster.wait_leader(besides=leader.self_id)).propose(b"without c")
        await cluster.settle()
        for name in "abd":
            await cluster.kill(name)
        log = await cluster.start("c")
        await log.stop()
        await log.force_new_cluster()
        await log.start()
        await (await cluster.wait_leader()).propose(b"alone")
        assert log.epoch, "it is another history"
        for name in "abd":
            await cluster.start(name)
        await asyncio.sleep(30)
        assert log.status().role is RaftRole.LEADER
        assert cluster.machines["c"].values() == [b"common", b"alone"]
        assert b"alone" not in cluster.machines["d"].values()
        assert cluster.logs["d"].epoch == 0

    run_virtual(main())


@pytest.mark.parametrize("missing", [20, 90])
@pytest.mark.parametrize("restarts", [False, True])
def test_new_member_recovers_from_partition_while_replaying_old_epoch(missing: int, restarts: bool) -> None:
    """A partly replayed log must not make the member adopt the old epoch, or its peers would reject it."""

    async def main() -> None:
        cluster = await Cluster("abc", batch_bytes=200).boot()
        for number in range(100):
            await cluster.propose(b"%99d" % number)
        for name in "abc":
            await cluster.kill(name)
        log = await cluster.start("c")
        await log.stop()
        await log.force_new_cluster()
        await log.start()
        await (await cluster.wait_leader()).propose(b"alone")
        newcomer = await cluster.start("d")
        adding = asyncio.create_task(log.add_member(RaftMember("d", "d:2377"), timeout=60))
        await newcomer.wait_applied(100 - missing)
        if restarts:
            await cluster.kill("d")
            await cluster.start("d")
        else:
            assert log._driver is not None
            log._driver.transport.disconnect("d")
        await adding
        await cluster.settle()
        assert cluster.machines["d"].values() == cluster.machines["c"].values()

    run_virtual(main())


def test_leader_with_hung_disk_steps_aside_and_recovers() -> None:
    """Its heartbeats must stop, or it would keep the leadership and block all writes."""

    async def main() -> None:
        cluster = await Cluster("abc").boot()
        await cluster.propose(b"before")
        await cluster.settle()
        stuck = await cluster.wait_leader()
        disk = cluster.disks[stuck.self_id]
        disk.delay = lambda: 60.0
        with suppress(RaftError):
            await stuck.propose(b"lost", timeout=1)
        await asyncio.sleep(20)
        assert stuck.status().role is RaftRole.STOPPED
        assert "a write took longer than 15 seconds" in (stuck.failure or "")
        others = [log for log in cluster.logs.values() if log is not stuck]
        leader = next(log for log in others if log.status().role is RaftRole.LEADER)
        index, _ = await leader.propose(b"after")
        disk.delay = lambda: 0.0
        await stuck.stop()
        await stuck.start()
        await stuck.wait_applied(index, timeout=70)
        await cluster.settle()
        assert cluster.machines[stuck.self_id].values()[-1] == b"after"

    run_virtual(main())


@pytest.mark.parametrize("founders", ["a", "abc"])
def test_removed_member_is_not_promoted_by_racing_change(founders: str) -> None:
    """An abandoned removal can be queued just before a promotion, which must not restore the ignored
    voter.
    """

    async def main() -> None:
        cluster = await Cluster(founders).boot()
        leader = await cluster.wait_leader()
        await cluster.start("x")
        await leader.add_member(RaftMember("x", "x:2377", voter=False))
        await cluster.settle()
        disk = cluster.disks[leader.self_id]
        disk.delay = lambda: 0.3
        writing = asyncio.ensure_future(leader.propose(b"y", timeout=30))
        await asyncio.sleep(0.05)
        disk.delay = lambda: 0.0
        removing = asyncio.ensure_future(leader.remove_member("x"))
        await asyncio.sleep(0.01)
        removing.cancel()
        with suppress(RaftError):
            await leader.add_member(RaftMember("x", "x:2377"))
        await writing
        await asyncio.sleep(20)
        assert "x" not in {member.id for member in leader.status().members}
        await cluster.propose(b"z", timeout=5)

    run_virtual(main())


def test_late_prevotes_do_not_skip_next_prevote_round() -> None:
    now_is = [100.0]
    founders = [RaftMember(name, f"{name}:1") for name in "abc"]
    around = CoreEnvironment(lambda: now_is[0], lambda: 0.5, Journal(initial_image(founders)))

    def vote(core: Core, voter: str, term: int, *, pre: bool) -> None:
        core.receive(voter, {"type": "response_vote", "term": term, "pre": pre, "granted": True})
        core.tick()

    with around:
        core = Core("a", around, ListStateMachine(), RaftSettings(), None, on_unreadable=lambda _: None)
        for peer in "bc":
            core.connection_up(peer)
        now_is[0] += 2.1
        core.tick()
        vote(core, "b", 2, pre=True)
        now_is[0] += 2.1
        core.tick()  # the votes are late, so it requests pre-votes for the next term
        vote(core, "b", 2, pre=False)
        vote(core, "c", 3, pre=True)
        assert (core.raft_state, core.term) == (LEADER, 2)
        for peer in "bc":
            core.connection_down(peer)
        for _ in range(100):
            now_is[0] += 0.1
            core.tick()
        assert core.term == 2, "nobody said that it may have another term"
