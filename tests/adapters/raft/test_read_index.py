"""Follower reads: ReadIndex over the existing Raft connection, as fresh as reads on the leader."""

import asyncio
from functools import partial
from typing import Any

import pytest

from swarmpy.adapters.raft.consensus.messages import validate
from swarmpy.ports import NoQuorumError, NotLeaderError, RaftError, RaftMember
from tests.adapters.raft.cluster import now, settled
from tests.adapters.raft.fakes import run_virtual

QUIET = {"heartbeat": 2.0, "election_min": 7.0, "election_max": 8.0}


def test_follower_request_confirms_leadership_when_two_are_a_quorum() -> None:
    async def main() -> None:
        cluster, leader, (asker, _) = await settled(**QUIET)
        said: list[tuple[str, str, str]] = []
        cluster.net.tap = lambda source, target, body: said.append((source, target, body["type"]))
        index, _ = await cluster.logs[leader].propose(b"x")
        await cluster.logs[asker].wait_applied(index)
        said.clear()
        found = await asyncio.gather(*(cluster.logs[asker].leader_read_index() for _ in range(20)))
        assert said == [(asker, leader, "ask_index"), (leader, asker, "index")]
        assert {item.index for item in found} == {index}
        assert {item.leader for item in found} == {leader}

    run_virtual(main())


def test_read_index_lists_reachable_members_on_any_member() -> None:
    async def main() -> None:
        cluster, leader, (asker, dead) = await settled()
        await cluster.kill(dead)
        await asyncio.sleep(2)
        for name in (leader, asker):
            assert (await cluster.logs[name].leader_read_index()).reachable == {leader, asker}

    run_virtual(main())


def test_member_whose_read_is_answered_is_reachable() -> None:
    """After an interruption, its request can reach the leader before its next reply to a heartbeat."""

    async def main() -> None:
        cluster, leader, (asker, _) = await settled(**QUIET)
        cluster.net.blocked.add((asker, leader))
        await asyncio.sleep(QUIET["election_min"] + 0.1)
        assert asker not in (await cluster.logs[leader].leader_read_index()).reachable
        await asyncio.sleep(0.1)
        cluster.net.blocked.clear()
        assert asker in (await cluster.logs[asker].leader_read_index()).reachable

    run_virtual(main())


def test_one_follower_of_five_does_not_confirm_leadership() -> None:
    """The leader is partitioned with one follower, so the other three may have elected a new leader."""

    async def main() -> None:
        cluster, leader, (asker, *others) = await settled("abcde")
        assert (await cluster.logs[asker].leader_read_index()).leader == leader
        cluster.net.cut({leader, asker}, set(others))
        answered: list[Any] = []
        cluster.net.tap = lambda source, _, body: answered.append(source) if body["type"] == "index" else None
        with pytest.raises(RaftError):
            await cluster.logs[asker].leader_read_index(timeout=0.8)
        assert not answered

    run_virtual(main())


def test_learner_can_read_but_does_not_confirm_leadership() -> None:
    async def main() -> None:
        cluster, leader, others = await settled("abc")
        log = await cluster.start("d")
        core = cluster.logs[leader]._driver.core
        core.settings = type(core.settings)(promote_lag=-1)  # keep it a learner
        joining = asyncio.ensure_future(
            cluster.logs[leader].add_member(RaftMember("d", "d:2377"), timeout=30)
        )
        while log.status().role.value != "learner" or log.status().leader != leader:
            await asyncio.sleep(0.01)
        assert (await log.leader_read_index()).leader == leader
        cluster.net.cut({leader}, set(others))
        with pytest.raises(RaftError):
            await log.leader_read_index(timeout=0.5)
        joining.cancel()

    run_virtual(main())


def test_lost_request_is_resent() -> None:
    async def main() -> None:
        cluster, leader, (asker, _) = await settled()
        cluster.net.blocked.add((asker, leader))
        asking = asyncio.ensure_future(cluster.logs[asker].leader_read_index())
        await asyncio.sleep(0.1)
        assert not asking.done()
        cluster.net.blocked.clear()
        started = now()
        assert (await asking).leader == leader
        assert now() - started < 0.2

    run_virtual(main())


def test_reads_fail_or_move_to_next_leader_when_leader_dies() -> None:
    async def main() -> None:
        cluster, leader, others = await settled()
        cluster.net.blocked |= {(leader, name) for name in others}
        asking = [asyncio.ensure_future(cluster.logs[name].leader_read_index()) for name in others]
        await asyncio.sleep(0.05)
        await cluster.kill(leader)
        for item in await asyncio.gather(*asking, return_exceptions=True):
            assert isinstance(item, NotLeaderError) or item.leader in others
        await cluster.wait_leader()
        index = await cluster.propose(b"y")
        found = [await cluster.logs[name].leader_read_index() for name in others]
        assert all(entry.index >= index for entry in found)

    run_virtual(main())


def test_reply_to_earlier_process_run_is_ignored() -> None:
    async def main() -> None:
        cluster, leader, (asker, _) = await settled(**QUIET)
        await cluster.logs[asker].leader_read_index()
        old = cluster.logs[asker]._driver.core.last_request
        await cluster.kill(asker)
        log = await cluster.start(asker)
        await asyncio.sleep(3)
        cluster.net.blocked.add((asker, leader))
        asking = asyncio.ensure_future(log.leader_read_index(timeout=1.0))
        await asyncio.sleep(0.01)
        core = log._driver.core
        for number in (old, 2**60):
            answer = {"type": "index", "number": number, "index": 1, "reachable": []}
            log._driver.post(partial(core.receive, leader, answer))
        with pytest.raises(NoQuorumError):
            await asking

    run_virtual(main())


def test_request_from_earlier_term_is_ignored() -> None:
    """Its sender may have voted for another leader since."""

    async def main() -> None:
        cluster, leader, (asker, _) = await settled()
        said: list[Any] = []
        cluster.net.tap = lambda _, target, body: said.append(target) if body["type"] == "index" else None
        driver = cluster.logs[leader]._driver
        for term in (driver.core.term - 1, driver.core.term):
            assert not said
            query = {"type": "ask_index", "term": term, "number": 1}
            driver.post(partial(driver.core.receive, asker, query))
            await asyncio.sleep(0.1)
        assert said == [asker]

    run_virtual(main())


@pytest.mark.parametrize("reachable", [None, "abc", [1], [b"a"]])
def test_reply_is_validated(reachable: object) -> None:
    answer = {"type": "index", "number": 1, "index": 1, "reachable": ["a"]}
    assert validate(answer) == answer
    assert validate({**answer, "reachable": reachable}) is None
