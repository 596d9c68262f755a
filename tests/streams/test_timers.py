"""Coalesced timers: never late, hardly early, and together."""

import asyncio

from hypothesis import given
from hypothesis import strategies as st

from swarmpy.sim.runtime.loop import SimLoop
from swarmpy.streams.timers import coalesced


@given(st.floats(0, 100), st.floats(0, 1e8))
def test_a_wait_is_never_longer_and_at_most_a_tenth_shorter(interval, uptime):
    async def ask():
        coalesced(1)
        await asyncio.sleep(uptime)
        return coalesced(interval)

    with asyncio.Runner(loop_factory=SimLoop) as runner:
        assert 0.9 * interval - 1e-9 <= runner.run(ask()) <= interval


def test_loops_that_start_apart_come_to_share_their_wake_ups():
    loop, wakes = SimLoop(), []

    async def poll(start, interval):
        await asyncio.sleep(start)
        while loop.now < 80:
            await asyncio.sleep(coalesced(interval))
            wakes.append(round(loop.now, 3))
            await asyncio.sleep(0.004)  # its work

    async def main():
        await asyncio.gather(poll(0, 0.5), poll(0.49, 0.5), poll(0.97, 1), poll(0.3, 3), poll(1.8, 5))

    loop.run(main())
    minute = [at for at in wakes if 15 <= at < 75]
    assert (len(minute), len(set(minute))) == (120 + 120 + 60 + 20 + 12, 120)
