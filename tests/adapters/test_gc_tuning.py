"""GcTuner traverses long-lived objects once and still collects their garbage."""

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest

from swarmpy.adapters import gc_tuning as module
from swarmpy.adapters.gc_tuning import GcTuner, rss_bytes

pytestmark = pytest.mark.slow


class Cycle:
    """An object in a reference cycle, which only the collector frees."""

    def __init__(self, size: int = 0) -> None:
        self.me, self.data = self, bytearray(size)


@pytest.fixture(autouse=True)
def heap() -> Iterator[GcTuner]:
    was = gc.isenabled()
    gc.disable()  # the test triggers all collections
    heap = GcTuner()
    heap.install()
    yield heap
    gc.callbacks.remove(heap._on_collection)
    gc.unfreeze()
    if was:
        gc.enable()
    assert gc.get_freeze_count() == 0


def test_collection_examines_only_new_objects() -> None:
    before = gc.get_freeze_count()
    stay = [Cycle() for _ in range(1000)]
    gc.collect()
    assert gc.get_freeze_count() >= before + 1000
    assert len(gc.get_objects()) < 1000
    assert len(stay) == 1000


def test_new_garbage_is_collected_immediately() -> None:
    gone: list[int] = []
    weakref.finalize(Cycle(), gone.append, 1)
    gc.collect()
    assert gone == [1]


async def test_frozen_garbage_is_collected_on_growth_or_interval(
    heap: GcTuner, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A few objects can hold a lot of memory, such as the journal of a stopped Raft log."""
    monkeypatch.setattr(module, "CHECK_INTERVAL", 0.01)
    watching = asyncio.create_task(heap.run())
    for large in (True, False):
        gone: list[int] = []
        thing = Cycle(rss_bytes() if large else 0)
        weakref.finalize(thing, gone.append, 1)
        gc.collect()
        del thing
        gc.collect()
        assert gone == []
        if not large:
            await asyncio.sleep(0.1)
            assert gone == []
            monkeypatch.setattr(module, "FULL_GC_INTERVAL", 0.0)
        async with asyncio.timeout(10):
            while not gone:
                await asyncio.sleep(0.01)
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)


async def test_freed_memory_returns_to_the_kernel(heap: GcTuner, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "CHECK_INTERVAL", 0.01)
    blocks = [b"x" * (1 << 16 | number) for number in range(512)]  # too small for mappings of their own
    before = rss_bytes()
    blocks = blocks[15::16]
    assert rss_bytes() > before - (8 << 20), "malloc keeps the gaps"
    watching = asyncio.create_task(heap.run())
    async with asyncio.timeout(10):
        while rss_bytes() > before - (16 << 20):
            await asyncio.sleep(0.01)
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)
