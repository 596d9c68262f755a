"""The order of service logs, in virtual time: the merge itself, the broker, and whole nodes."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest

from swarmpy.manager.dispatcher.notifier import AgentNotifier
from swarmpy.manager.logs import LogBroker
from swarmpy.ports import Body, LogQuery, Peer
from swarmpy.sim.fakes.containers import Behaviour
from swarmpy.streams.log_merge import MAX_BUFFERED_BYTES, MAX_BUFFERED_ITEMS, LogMerge, Source, sort_key
from tests.manager.fakes import CountingEntropy, pipe
from tests.manager.unresponsive_nodes import READER, in_virtual_time, placed, stop_jobs
from tests.node.cluster_harness import ClusterHarness


async def flat[T](batches: AsyncIterator[list[T]]) -> AsyncIterator[T]:
    async with aclosing(batches):
        async for batch in batches:
            for item in batch:
                yield item


def stamp(nanos: int) -> str:
    return f"2026-01-01T00:00:00.{nanos:09d}Z"


async def produce(source: Source[int], numbers: range, pause: float = 0, size: int = 0) -> None:
    for number in numbers:
        await asyncio.sleep(pause)
        await source.put(stamp(number), number, size)
    source.finish()


def test_sort_key() -> None:
    assert sort_key("2026-01-01T02:00:00.5+02:00") == sort_key("2026-01-01T00:00:00.5Z") == stamp(500_000_000)
    assert {sort_key(text) for text in ("", "Error", "9999-12-31T23:59:59-23:00")} == {""}


def test_long_logs_stay_in_order_beyond_the_wait_limit() -> None:
    async def merge_all() -> None:
        merge = LogMerge[int](3, max_wait=0.1)
        jobs = [
            asyncio.ensure_future(produce(one, range(n, 3000, 3), n * 0.0004))
            for n, one in enumerate(merge.sources)
        ]
        assert [item async for item in flat(merge.batches())] == list(range(3000))
        await asyncio.gather(*jobs)

    assert in_virtual_time(merge_all) > 0.5


@pytest.mark.parametrize("pause", [1.9, 10_000], ids=["trickling", "silent"])
def test_slow_source_delays_the_others_for_a_bounded_time(pause: float) -> None:
    async def read_fast_source() -> None:
        merge = LogMerge[int](2, max_wait=2)
        slow, fast = merge.sources
        jobs = [
            asyncio.ensure_future(one)
            for one in (produce(slow, range(100), pause), produce(fast, range(100, 900)))
        ]
        async with aclosing(flat(merge.batches())) as items:
            while await anext(items) != 899:
                pass
        await stop_jobs(jobs)

    assert 1.9 < in_virtual_time(read_fast_source) < 2.1


@pytest.mark.parametrize(("size", "limit"), [(0, MAX_BUFFERED_ITEMS), (MAX_BUFFERED_BYTES // 2, 2)])
def test_producer_is_blocked_until_the_merge_is_closed(size: int, limit: int) -> None:
    async def fill() -> None:
        merge, accepted = LogMerge[int](1, max_wait=1), []

        async def publish() -> None:
            for number in range(1000):
                await merge.sources[0].put("", number, size)
                accepted.append(number)

        job = asyncio.ensure_future(publish())
        await asyncio.sleep(10)
        assert len(accepted) == limit
        merge.close()
        await asyncio.wait_for(job, 1)

    in_virtual_time(fill)


@pytest.mark.parametrize(("size", "longest"), [(1, MAX_BUFFERED_ITEMS), (MAX_BUFFERED_BYTES // 2, 2)])
def test_batches_are_bounded(size: int, longest: int) -> None:
    async def merge_all() -> None:
        merge = LogMerge[int](4, max_wait=1)
        for source in merge.sources:
            await produce(source, range(longest), size=size)
        assert [len(batch) async for batch in merge.batches()] == [longest] * 4

    in_virtual_time(merge_all)


def test_manager_accepts_batches_and_keeps_only_the_nodes_own_frames() -> None:
    async def read() -> None:
        jobs, own = [], {"task": "t-a", "data": b"own"}

        async def agent(key: str) -> None:
            mine, theirs = pipe(Peer("a", "worker", "c", "2"), READER)
            jobs.append(asyncio.ensure_future(broker.serve_publish(theirs, {"subscription": key})))
            await mine.send({"batch": [own, {**own, "task": "t-b"}, {**own, "data": "text"}, 7]})
            await mine.send({"end": True})
            await mine.close()

        async def call(_method: str, body: Body) -> Body:
            if "query" in body:
                jobs.append(asyncio.ensure_future(agent(body["subscription"])))
            return {}

        broker = LogBroker(placed("a", "b"), CountingEntropy(), lambda: "m1:2377", call, AgentNotifier(dict))
        received = [(item.task_id, item.data) async for item in flat(broker.read(("t-a",), LogQuery()))]
        assert received == [("t-a", b"own")]
        await stop_jobs([*jobs, *broker._background])

    in_virtual_time(read)


@pytest.mark.parametrize("follow", [False, True])
@pytest.mark.parametrize("tail", [-1, 2])
def test_existing_lines_are_merged_across_tasks_and_nodes(tail: int, follow: bool) -> None:
    """Each node has several tasks, and each task more lines than a buffer holds."""
    context, count = ClusterHarness(managers=1, workers=1), 3 * MAX_BUFFERED_ITEMS
    for name in ("m1", "w1"):
        output = tuple((number / 100, "stdout", f"line {number}") for number in range(count))
        context.box(name).dockerd.behaviours["web:1"] = Behaviour(output=output)

    async def read() -> None:
        control, clock = context.control("m1"), asyncio.get_running_loop().time
        tasks, started = tuple(task.id for task in (await control.read_state()).tasks), clock()
        async with aclosing(flat(control.logs(tasks, LogQuery(tail=tail, follow=follow)))) as frames:
            received = [await anext(frames) for _ in range(5 * (count if tail < 0 else tail))]
        assert [frame.time for frame in received] == sorted(frame.time for frame in received)
        assert len({(frame.task_id, frame.data) for frame in received}) == len(received)
        assert clock() - started < 2, "no wait ran into its limit"

    async def scenario() -> None:
        await context.serve(5)
        await asyncio.sleep(20)
        await context.stage.loop.spawn(context.box("m1").process, read())

    context.run(scenario)
