"""Concurrency limits, and their behavior when operations hang."""

import asyncio
from collections.abc import Coroutine
from typing import Any, cast

import pytest

from swarmpy.agent.devices import DeviceGrants
from swarmpy.agent.limiter import MAX_HOLD_TIME, ConcurrencyLimiter
from swarmpy.agent.tasks.executor import CREATE_MAX_HOLD, CREATE_YIELD_TIMEOUT, TaskExecutor
from swarmpy.agent.tasks.images import MAX_CONCURRENT_PULLS
from swarmpy.plan.agent.tasks.model import Create, Pull, Start
from swarmpy.sim.runtime.loop import SimLoop


async def hold_permit(
    turns: ConcurrencyLimiter, started: dict[int, float], number: int, seconds: float
) -> None:
    async with turns.acquire():
        started[number] = asyncio.get_running_loop().time()
        await asyncio.sleep(seconds)


def executor_for(engine: Any) -> TaskExecutor:
    unused = cast(Any, None)
    return TaskExecutor(engine, unused, unused, unused, devices=DeviceGrants())


def in_virtual_time(scene: Coroutine[Any, Any, None]) -> None:
    loop = SimLoop(max_steps=10_000)
    try:
        loop.run_until_complete(scene)
    finally:
        loop.close()


def test_hung_permits_stop_counting() -> None:
    """Two hung volume mounts must not keep other containers from starting."""

    async def scene() -> None:
        turns, started = ConcurrencyLimiter(2), dict[int, float]()
        hanging = [asyncio.create_task(hold_permit(turns, started, number, 1e9)) for number in range(2)]
        await asyncio.gather(*(hold_permit(turns, started, number, 1) for number in range(2, 8)))
        # One extra is admitted. Its completion shows that the host is not just slow.
        expected = [0, 0, MAX_HOLD_TIME, *(MAX_HOLD_TIME + 1 + number // 2 for number in range(5))]
        assert [started[number] for number in range(8)] == pytest.approx(expected)
        for task in hanging:
            task.cancel()
        await asyncio.gather(*hanging, return_exceptions=True)
        freed = asyncio.get_running_loop().time()
        await asyncio.gather(*(hold_permit(turns, started, number, 1) for number in range(10, 14)))
        since = [started[number] - freed for number in range(10, 14)]
        assert since == pytest.approx([0, 0, 1, 1]), "turns were lost or made"

    in_virtual_time(scene())


def test_stall_check_does_not_spin() -> None:
    """Floating-point rounding must not re-arm the timer at the same instant, which would freeze virtual
    time.
    """

    async def scene() -> None:
        turns, started = ConcurrencyLimiter(1), dict[int, float]()
        await asyncio.sleep(2.3)  # (2.3 + 30) - 2.3 < 30
        hanging = asyncio.create_task(hold_permit(turns, started, 0, 1e9))
        await asyncio.sleep(0)
        await hold_permit(turns, started, 1, 1)
        assert started == pytest.approx({0: 2.3, 1: 2.3 + MAX_HOLD_TIME})
        hanging.cancel()
        await asyncio.gather(hanging, return_exceptions=True)

    in_virtual_time(scene())


def test_slow_host_gets_no_extra_concurrency() -> None:
    """If every start takes over 30 s, admitting another for each would soon put sixty in flight."""

    async def scene() -> None:
        turns, started = ConcurrencyLimiter(2), dict[int, float]()
        slow = 2 * MAX_HOLD_TIME + 1
        await asyncio.gather(*(hold_permit(turns, started, number, slow) for number in range(20)))
        most = max(sum(at <= now < at + slow for at in started.values()) for now in started.values())
        assert most <= 4

    in_virtual_time(scene())


def test_starts_take_priority_over_creates() -> None:
    """Creating 40 containers first would delay the first start, because they compete for CPU."""

    class Slow:
        def __init__(self) -> None:
            self.done: list[str] = []

        async def create(self, name: str, _config: object) -> str:
            await asyncio.sleep(1)
            self.done.append(f"{name} made")
            return name

        async def start(self, name: str) -> None:
            await asyncio.sleep(3)
            self.done.append(f"{name} started")

    async def scene() -> None:
        engine = Slow()
        executor = executor_for(engine)

        async def both(name: str) -> None:
            await executor.execute(Start(name, await executor.execute(Create(name, name, {}, ()))))

        await asyncio.gather(*(both(name) for name in "abcdefgh"))
        assert engine.done.index("a started") < engine.done.index("c made")

    in_virtual_time(scene())


def test_hung_create_does_not_block_starts() -> None:
    """A volume whose server is down must not delay a prepared replacement task by 30 s."""

    class Hanging:
        async def create(self, name: str, _config: object) -> str:
            if name in "abcd":
                await asyncio.get_running_loop().create_future()
            return name

        async def start(self, _name: str) -> None:
            await asyncio.sleep(1)

    async def scene() -> None:
        executor = executor_for(Hanging())
        await executor.execute(Create("ready", "ready", {}, ()))
        making = [asyncio.ensure_future(executor.execute(Create(name, name, {}, ()))) for name in "abcd"]
        await asyncio.sleep(1)
        await executor.execute(Start("ready", "ready"))
        assert asyncio.get_running_loop().time() == pytest.approx(2)
        await executor.execute(Create("e", "e", {}, ()))
        assert asyncio.get_running_loop().time() <= 5 * CREATE_MAX_HOLD
        for item in making:
            item.cancel()

    in_virtual_time(scene())


def test_hung_starts_do_not_block_creates() -> None:
    """Volumes are mounted at start, and abandoned starts are retried, so one is always hanging."""

    class Hanging:
        async def create(self, name: str, _config: object) -> str:
            return name

        async def start(self, _name: str) -> None:
            await asyncio.sleep(120)

    async def scene() -> None:
        executor = executor_for(Hanging())

        async def again(name: str) -> None:
            while True:
                await executor.execute(Start(name, name))

        starting = [asyncio.ensure_future(again(str(number))) for number in range(20)]
        await asyncio.sleep(300)
        for name in "abc":
            await executor.execute(Create(name, name, {}, ()))
        assert asyncio.get_running_loop().time() <= 300 + 3 * CREATE_YIELD_TIMEOUT
        for item in starting:
            item.cancel()

    in_virtual_time(scene())


def test_cancelled_waiter_leaks_no_permit() -> None:
    async def scene() -> None:
        turns, started = ConcurrencyLimiter(1), dict[int, float]()
        first = asyncio.create_task(hold_permit(turns, started, 0, 2))
        await asyncio.sleep(1)
        second = asyncio.create_task(hold_permit(turns, started, 1, 2))
        await asyncio.sleep(0.5)
        second.cancel()
        await asyncio.gather(first, hold_permit(turns, started, 2, 2))
        assert started == pytest.approx({0: 0, 2: 2})

    in_virtual_time(scene())


def test_slow_pulls_do_not_block_others() -> None:
    """For example, three multi-gigabyte images or an unresponsive registry."""

    class Registry:
        async def pull(self, image: str, _auth: str) -> None:
            await asyncio.sleep(1e9 if image == "huge" else 1)

    async def scene() -> None:
        executor = executor_for(Registry())
        slow = [
            asyncio.create_task(executor.execute(Pull(str(number), "huge")))
            for number in range(MAX_CONCURRENT_PULLS)
        ]
        await asyncio.sleep(0)
        async with asyncio.timeout(MAX_HOLD_TIME + 2):
            await executor.execute(Pull("t", "small"))
        for item in slow:
            item.cancel()
        await asyncio.gather(*slow, return_exceptions=True)

    in_virtual_time(scene())
