"""A cancellation ends a loop that retries after errors, whenever it arrives."""

import asyncio
from contextlib import suppress

import pytest

from swarmpy.streams import task_group
from swarmpy.streams.task_group import TaskGroup, cancel_and_wait
from tests.streams.event_loop import turns


async def fail():
    await turns(3)
    raise ConnectionError


async def idle():
    try:
        await asyncio.Event().wait()
    finally:
        await turns(2)


async def attempt(child, body):
    async with TaskGroup() as group:
        group.create_task(idle())
        group.create_task(child())
        await body()


FAILURES = {"body": (idle, fail), "child": (fail, idle), "child after the body": (fail, lambda: turns(0))}


@pytest.mark.parametrize("failure", FAILURES)
async def test_a_cancellation_is_not_lost_to_an_error(failure):
    async def retry():
        for _ in range(10):
            with suppress(ExceptionGroup):
                await attempt(*FAILURES[failure])

    for delay in range(30):
        task = asyncio.create_task(retry())
        await turns(delay)
        task.cancel()
        await asyncio.wait([task])
        assert task.cancelled(), delay


@pytest.mark.parametrize("failure", FAILURES)
async def test_an_error_alone_is_raised_and_leaves_timeouts_working(failure):
    with pytest.raises(ExceptionGroup) as raised:
        await attempt(*FAILURES[failure])
    assert [type(error) for error in raised.value.exceptions] == [ConnectionError]
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await idle()


async def test_a_nested_task_that_goes_on_is_cancelled_again(monkeypatch, caplog):
    async def stubborn():
        with suppress(asyncio.CancelledError):
            await idle()
        await idle()

    monkeypatch.setattr(task_group, "RECANCEL_INTERVAL", 0.01)
    task = asyncio.create_task(attempt(lambda: attempt(stubborn, idle), idle))
    await turns(5)
    await cancel_and_wait(task)
    assert task.cancelled()
    assert "cancelling it again" in caplog.text
