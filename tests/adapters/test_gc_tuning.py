"""What stays is walked through once, and garbage is found all the same."""

from __future__ import annotations

import asyncio
import gc
import weakref
from collections.abc import Iterator

import pytest

from swarmpy.adapters import gc_tuning as module
from swarmpy.adapters.gc_tuning import Heap, memory

pytestmark = pytest.mark.slow


class Thing:
    """One that only the collector frees."""

    def __init__(self, size: int = 0) -> None:
        self.me, self.data = self, bytearray(size)


@pytest.fixture(autouse=True)
def heap() -> Iterator[Heap]:
    was = gc.isenabled()
    gc.disable()  # collections are the test's own
    heap = Heap()
    heap.begin()
    yield heap
    gc.callbacks.remove(heap._collected)
    gc.unfreeze()
    if was:
        gc.enable()
    assert gc.get_freeze_count() == 0


def test_a_collection_looks_only_at_what_came_since_the_last() -> None:
    before = gc.get_freeze_count()
    stay = [Thing() for _ in range(1000)]
    gc.collect()
    assert gc.get_freeze_count() >= before + 1000
    assert len(gc.get_objects()) < 1000
    assert len(stay) == 1000


def test_new_garbage_is_found_at_once() -> None:
    gone: list[int] = []
    weakref.finalize(Thing(), gone.append, 1)
    gc.collect()
    assert gone == [1]


async def test_garbage_that_was_set_aside_is_found_as_memory_grows_and_in_time(
    heap: Heap, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A few objects can hold much: the journal of a log that was stopped, for one."""
    monkeypatch.setattr(module, "LOOK", 0.01)
    watching = asyncio.create_task(heap.watch())
    for large in (True, False):
        gone: list[int] = []
        thing = Thing(memory() if large else 0)
        weakref.finalize(thing, gone.append, 1)
        gc.collect()
        del thing
        gc.collect()
        assert gone == []
        if not large:
            await asyncio.sleep(0.1)
            assert gone == []
            monkeypatch.setattr(module, "LONG", 0.0)
        async with asyncio.timeout(10):
            while not gone:
                await asyncio.sleep(0.01)
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)
