"""The hook by which the guard ends a build. tests/replication/memory_cases.py ends a real one."""

import asyncio
from types import SimpleNamespace

from swarmpy.agent.local_state import LocalState
from swarmpy.features.git.agent import BuildStream
from swarmpy.features.images.adapter.store import FileBlobStore


async def test_an_ended_build_is_cancelled_and_tells_the_manager_why(tmp_path):
    state = LocalState()
    requests = asyncio.Queue()
    replies = asyncio.Queue()
    step = asyncio.get_running_loop().create_future()

    async def build(*_arguments):
        state.builds.pop()("no memory")
        await step

    for request in ({"preamble": "", "bases": [], "body": ""}, {"data": b"context"}, {}):
        requests.put_nowait(request)
    ports = SimpleNamespace(builder=SimpleNamespace(build=build), registries=None)
    images = SimpleNamespace(store=FileBlobStore(tmp_path), engine=None)
    await BuildStream(ports, images, SimpleNamespace(recv=requests.get, send=replies.put), state).serve(None)
    assert replies.get_nowait() == {"context": True}
    assert replies.get_nowait()["failed"] == "no memory"
    assert (step.cancelled(), requests.empty(), state.builds) == (True, True, [])
