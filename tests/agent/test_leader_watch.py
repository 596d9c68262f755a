"""A slow leader must not make its agents flood the other managers with queries."""

import asyncio

from swarmpy.agent.leader_watch import LeaderWatch
from swarmpy.model import messages as m
from tests.adapters.raft.fakes import run_virtual


class Follower:
    def __init__(self):
        self.queries, self.leader = 0, "m1"

    async def call(self, address, method, body, *, timeout):
        self.queries += 1
        return {"leader": self.leader, "responder": "m2", "member": True}


def watch_of(follower):
    watch = LeaderWatch(follower, "m1:2377", lambda: [("m1", "m1:2377"), ("m2", "m2:2377")])
    watch.manager_id = "m1"
    return watch, asyncio.create_task(watch.wait_for_successor())


def test_queries_back_off_while_the_doubt_lasts_and_still_find_a_successor():
    async def main():
        follower = Follower()
        _, successor = watch_of(follower)
        await asyncio.sleep(60)
        assert 15 < follower.queries < 30
        follower.leader = "m2"
        assert await asyncio.wait_for(successor, 4.1) == "m2:2377"

    run_virtual(main())


def test_replies_that_are_always_late_end_the_doubt_and_prompt_ones_restore_it():
    async def main():
        follower = Follower()
        watch, successor = watch_of(follower)
        watch.on_message(m.Welcome(heartbeat_seconds=1, node_role="worker", managers=()))

        async def queries_during(seconds, delay):
            follower.queries = 0
            for _ in range(seconds):
                watch.on_heartbeat()
                asyncio.get_running_loop().call_later(delay, watch.on_message, m.StatusAck(number=0))
                await asyncio.sleep(1)
            return follower.queries

        assert await queries_during(10, 3.5) > 0
        assert await queries_during(60, 3.5) == 0
        assert await queries_during(60, 0.01) == 0
        assert await queries_during(3, 100) > 0
        successor.cancel()

    run_virtual(main())
