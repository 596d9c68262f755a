"""Calls to nodes keep the messages of the released versions, and the timeout of their declaration."""

import asyncio
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from swarmpy.features.images import streams as images
from swarmpy.model.calls import DONE, Done, Empty, NodeCall
from swarmpy.model.streams import snapshots, traffic, volumes
from swarmpy.streams.calls import call_node, open_call

HASTY = NodeCall("hasty", Empty, Done, timeout=0.0)


@pytest.mark.parametrize(
    ("call", "message", "body"),
    [
        (images.RECEIVE, images.ReceiveParams(id="a"), {"id": "a"}),
        (images.EXPORT, images.ExportParams(id="a", keep=False), {"id": "a", "keep": False}),
        (images.EXPORT, images.ExportParams(task="t", keep=True), {"task": "t", "keep": True}),
        (images.REMOVE, images.RemoveParams(), {"clear_store": False}),
        (images.SERVE, Empty(), {}),
        (volumes.REMOVE, volumes.RemoveParams(name="data"), {"name": "data"}),
    ],
)
def test_requests(call, message, body):
    assert call.encode_request(message) == body
    assert call.decode_request(body | {"newer": 1}) == message


@pytest.mark.parametrize(
    ("call", "message", "body"),
    [
        (images.LIST, images.ListReply(blobs=("a",)), {"blobs": ("a",)}),
        (images.LIST, images.ListReply(end=True, problem=""), {"end": True, "problem": ""}),
        (images.REMOVE, images.RemoveReply(), {}),
        (snapshots.CLEAN, DONE, {"end": True}),
        (snapshots.PROBE, snapshots.ProbeReply("a"), {"end": "a"}),
        (traffic.PROXY_STATUS, traffic.ProxyStatus(), {"problem": ""}),
        (volumes.LIST, volumes.ListReply(end=True), {"end": True}),
        (volumes.EXPORT, volumes.ExportReply(volumes.Checksum()), {"end": {"size": 0, "crc": 0}}),
    ],
)
def test_replies(call, message, body):
    assert call.encode_reply(message) == body
    assert call.decode_reply(body | {"newer": 1}) == message


@asynccontextmanager
async def slow_node(_node, _kind, _params):
    async def recv():
        await asyncio.sleep(0.01)
        return {"end": True}

    yield SimpleNamespace(recv=recv)


async def test_a_call_ends_at_its_timeout_unless_it_is_extended():
    with pytest.raises(TimeoutError):
        await call_node(slow_node, None, HASTY, Empty())
    async with open_call(slow_node, None, HASTY, Empty()) as exchange:
        exchange.extend(60)
        assert await exchange.reply() == DONE
