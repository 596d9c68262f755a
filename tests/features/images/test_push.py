"""A push whose client disconnects, with a real blob store."""

import asyncio
import io
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from swarmpy.api.context import shielded
from swarmpy.features.images import streams as image_transfer
from swarmpy.features.images.adapter.archive import unpack
from swarmpy.features.images.adapter.store import FileBlobStore
from swarmpy.features.images.api.push import Push
from swarmpy.features.images.port import ImagePorts
from swarmpy.model.lifecycle import Role
from swarmpy.state.changes import Put
from tests.features.images.exports import export
from tests.features.images.plan_harness import Cluster
from tests.plan.harness import make_node


async def test_all_managers_hold_the_blobs_until_a_cancelled_push_has_committed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    store, state = FileBlobStore(tmp_path), Cluster().state
    image = unpack(io.BytesIO(export()), store)
    peer = make_node("m2", role=Role.MANAGER, feature_level=1)
    state = state.with_changes((Put(peer, "test"),), state.version + 1, 1)
    submitted, committed, released = asyncio.Event(), asyncio.Event(), asyncio.Event()
    store.on_change, streams = released.set, set()

    @asynccontextmanager
    async def open_stream(node: Any, *_: object) -> AsyncIterator[None]:
        streams.add(node.id)
        try:
            yield
        finally:
            streams.remove(node.id)

    async def submit(_command: object) -> None:
        submitted.set()
        await shielded(committed.wait())

    monkeypatch.setattr(image_transfer, "send_blobs", AsyncMock())
    control = SimpleNamespace(read_state=AsyncMock(return_value=state), open_stream=open_stream)
    local = SimpleNamespace(view=lambda: SimpleNamespace(node_id="own"))
    context: Any = SimpleNamespace(control=lambda: control, submit=submit, local=local)
    engine = AsyncMock(**{"export_platforms.return_value": [image]})
    push = asyncio.create_task(Push(context, ImagePorts(store, engine), "app", print).run(dry_run=False))
    await asyncio.wait([push, asyncio.create_task(submitted.wait())], return_when=asyncio.FIRST_COMPLETED)
    assert not push.done(), push.exception()
    push.cancel()
    await asyncio.wait([push])
    await store.sweep(keep=())
    assert store.digests() == {blob.digest for blob in image.blobs}
    assert peer.id in streams
    committed.set()
    await released.wait()
    assert not streams
