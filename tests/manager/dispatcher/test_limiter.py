"""TickLimiter: a bounded number of callers proceed per event loop iteration."""

import asyncio

from swarmpy.manager.dispatcher.limiter import TickLimiter


async def test_limit_per_iteration_in_fifo_order() -> None:
    turns, done, after = TickLimiter(3), [], []

    async def one(number: int) -> None:
        await turns.wait()
        done.append(number)

    tasks = [asyncio.create_task(one(number)) for number in range(10)]
    while len(done) < 10:
        await asyncio.sleep(0)
        after.append(len(done))
    assert done == list(range(10))
    assert max(b - a for a, b in zip([0, *after], after, strict=False)) <= 3
    await asyncio.gather(*tasks)
    # With no waiters, a caller proceeds immediately.
    await asyncio.sleep(0)
    await asyncio.sleep(0)
    await asyncio.wait_for(turns.wait(), 1)


async def test_cancelled_waiter_uses_no_permit() -> None:
    turns, done = TickLimiter(1), []

    async def one(number: int) -> None:
        await turns.wait()
        done.append(number)

    tasks = [asyncio.create_task(one(number)) for number in range(5)]
    await asyncio.sleep(0)
    tasks[1].cancel()
    tasks[2].cancel()
    await asyncio.wait(tasks, timeout=5)
    assert done == [0, 3, 4]
