"""The leader's loop ends with its term, although that also breaks its streams."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from swarmpy.features.replication.leader import arbiter
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.errors import Unavailable
from swarmpy.model.streams.replicas import Assignments
from tests.streams.event_loop import turns


@pytest.mark.parametrize("delay", range(5))
async def test_a_stream_that_breaks_as_the_term_ends_is_not_opened_again(delay, monkeypatch):
    broken, opened = asyncio.Event(), []

    async def recv():
        await broken.wait()
        raise Unavailable("this manager is not the leader")

    @asynccontextmanager
    async def open_stream(*_):
        opened.append(True)
        yield SimpleNamespace(recv=recv)

    store = SimpleNamespace(state=SimpleNamespace(nodes={"n": object()}), watch=lambda _: lambda: None)
    monkeypatch.setattr(arbiter.assignments, "for_node", lambda *_: Assignments(copies=()))
    leader = LeaderContext(store, None, open_stream, now=None, clock=None, entropy=None)
    task = asyncio.create_task(arbiter.Arbiter(leader)._keep_stream("n"))
    await turns(5)
    broken.set()
    await turns(delay)
    task.cancel()
    await asyncio.wait([task], timeout=2 * arbiter.RECONNECT_DELAY)
    assert (task.cancelled(), opened) == (True, [True])
