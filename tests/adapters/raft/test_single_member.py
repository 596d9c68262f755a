"""A single member gets no replies, so its own disk write must trigger the commit."""

import asyncio

from tests.adapters.raft.cluster import Cluster
from tests.adapters.raft.fakes import run_virtual


def test_single_member_commits_right_after_sync() -> None:
    """Waiting for the next timer tick would add 30 ms to each write."""

    async def main() -> None:
        cluster = await Cluster("a").boot()
        leader = await cluster.wait_leader()
        await leader.read_index()
        cluster.disks["a"].delay = lambda: 0.001
        begin = asyncio.get_running_loop().time()
        for number in range(20):
            await leader.propose(b"%d" % number)
        assert asyncio.get_running_loop().time() - begin < 20 * 0.003

    run_virtual(main())
