"""A loop misses no change between reading the state and waiting, and is not woken by others."""

import asyncio

from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.manager.store import Store
from swarmpy.state.changes import Batch


def context(store):
    return LeaderContext(store, None, open_stream=None, now=None, clock=None, entropy=None)


def commit(store):
    version = store.state.version
    assert store.apply(version + 1, store.encode_entry(Batch(based_on=version, at=0, changes=())))


async def ends(awaitable):
    task = asyncio.ensure_future(awaitable)
    for _ in range(5):
        await asyncio.sleep(0)
    return not task.cancel()


async def test_only_a_selected_change_since_the_read_ends_the_wait():
    store = Store()
    with context(store).watch(lambda _old, new: new.version == 2) as watch:
        assert watch.read().version == 0
        commit(store)
        assert not await ends(watch.wait())
        commit(store)
        assert await ends(watch.wait())
        assert watch.read().version == 2
        assert not await ends(watch.wait())
        assert await ends(watch.wait(timeout=0))
        watch.wake()
        assert await ends(watch.wait())


async def test_a_watch_ends_with_its_block():
    store = Store()
    seen = []
    with context(store).watch(lambda _old, new: seen.append(new.version)):
        commit(store)
    commit(store)
    assert seen == [1]


async def test_wait_until_returns_what_it_found():
    store = Store()
    waiting = asyncio.create_task(context(store).wait_until(lambda state: state.version // 2 * "found"))
    commit(store)
    assert not await ends(asyncio.shield(waiting))
    commit(store)
    assert await waiting == "found"
