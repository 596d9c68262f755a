"""The slowdown factor, and its effect on elections."""

import asyncio

import pytest

from swarmpy.streams import lateness
from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import run_virtual


async def run_late(seconds, stall):
    """Stall the loop for `stall` seconds just before each whole second."""
    loop = asyncio.get_running_loop()
    for _ in range(seconds):
        await asyncio.sleep(max(0.0, lateness._delays[loop].due - loop.time() - 0.001))
        loop.jump(stall)
        await asyncio.sleep(0.01)


@pytest.mark.parametrize(
    ("seconds", "stall", "factor"), [(20, 0.01, 1), (1, 0.2, 1), (1, 3600, 4), (20, 0.1, 4), (20, 5, 8)]
)
def test_the_factor_follows_the_mean_delay_and_returns_to_one(seconds, stall, factor):
    async def main():
        assert lateness.slowdown() == 1
        measuring = asyncio.create_task(lateness.measure())
        await asyncio.sleep(0)
        await run_late(seconds, stall)
        assert lateness.slowdown() == pytest.approx(factor, abs=0.1)
        await asyncio.sleep(11)
        assert lateness.slowdown() == 1
        measuring.cancel()

    run_virtual(main())


def test_a_stall_counts_before_its_sample_is_taken():
    async def main():
        measuring = asyncio.create_task(lateness.measure())
        await asyncio.sleep(0)
        asyncio.get_running_loop().jump(5)
        assert lateness.slowdown() == pytest.approx(4)
        measuring.cancel()

    run_virtual(main())


@pytest.mark.parametrize(("silence", "keeps_leader"), [(5, True), (20, False)])
def test_late_managers_wait_longer_for_each_other_but_not_for_ever(monkeypatch, silence, keeps_leader):
    async def main():
        cluster = await Cluster("abc").boot()
        leader = await cluster.wait_leader()
        await cluster.settle()
        term = leader.status().term
        monkeypatch.setattr("swarmpy.adapters.raft.driver.slowdown", lambda: 8.0)
        monkeypatch.setattr(leader._driver.transport, "send", lambda *_: None)
        await asyncio.sleep(silence)
        terms = {log.status().term for log in cluster.logs.values()}
        assert (terms == {term} and leader.status().leader == leader.self_id) is keeps_leader

    run_virtual(main())
