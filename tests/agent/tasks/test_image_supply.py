"""Where a node gets an image when its registry refuses, and what it reports about standby images."""

import asyncio
from types import SimpleNamespace

import pytest

from swarmpy.agent.tasks import image_supply
from swarmpy.agent.tasks.hooks import TaskHooks
from swarmpy.agent.tasks.image_supply import ImageSupply
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.images import engine_tag
from swarmpy.model.objects import StandbyImage
from swarmpy.model.streams.images import PrepareParams
from swarmpy.ports import DownloadError, EngineError, RateLimitError

PINNED = "app:1@sha256:" + "a" * 64
COPY = engine_tag("b" * 64)
KEY = "service/image"


class Node(TaskHooks):
    """Stands in for the Engine and for the other nodes."""

    def __init__(self, refusal=None, *, has_peer=True):
        self.image_source = self
        self.refusal = refusal
        self.has_peer = has_peer
        self.images = set()
        self.pulls = 0
        self.supply = ImageSupply(self, [self])

    async def has_image(self, image):
        return image in self.images

    async def pull(self, image, _auth):
        self.pulls += 1
        if self.refusal:
            raise self.refusal
        self.images.add(image)

    async def copy(self, _key, _progress):
        if not self.has_peer:
            return ""
        self.images.add(COPY)
        return "b" * 64

    async def provide(self, image):
        return await self.supply.provide(image, "", KEY, print)

    async def keep(self, image=PINNED, **options):
        params = PrepareParams(image=image, copy_key=KEY, standby=True, **options)
        await self.supply.serve_prepare(SimpleNamespace(send=asyncio.Queue().put), params)


@pytest.mark.parametrize(
    ("image", "error"), [(PINNED, DownloadError), (PINNED, RateLimitError), ("app:1", RateLimitError)]
)
async def test_another_node_gives_what_the_registry_does_not(image, error):
    assert await Node(error("refused")).provide(image) == COPY


async def test_no_copy_stands_in_for_a_tag_that_may_have_moved():
    with pytest.raises(DownloadError):
        await Node(DownloadError("unexpected EOF")).provide("app:1")


async def test_a_standby_image_is_pulled_again_only_after_a_prune():
    node = Node()
    await node.keep("app:1")
    await node.keep("app:1")
    assert (node.pulls, node.supply.standby_images()) == (1, (StandbyImage(key=KEY, name="app:1"),))
    node.images.clear()
    with pytest.raises(FailedPrecondition):
        await node.keep("app:1", check_only=True)
    assert (node.pulls, node.supply.standby_images()[0].name) == (1, "")
    await node.keep("app:1")
    assert node.images == {"app:1"}


async def test_a_failover_uses_a_standby_copy_without_asking_anybody():
    node = Node(EngineError("no such host"))
    await node.keep()
    node.has_peer = False
    assert (await node.provide(PINNED), node.pulls) == (COPY, 1)


async def test_a_missing_standby_image_is_reported_until_nobody_asks_for_it(monkeypatch):
    node = Node(EngineError("no such host"), has_peer=False)
    with pytest.raises(FailedPrecondition):
        await node.keep()
    assert node.supply.standby_images() == (StandbyImage(key=KEY, error="no such host"),)
    monkeypatch.setattr(image_supply, "STANDBY_LIFETIME", 0)
    with pytest.raises(FailedPrecondition):
        await node.keep()
    assert node.supply.standby_images() == ()
