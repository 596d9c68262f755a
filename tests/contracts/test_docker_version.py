"""The Engine starts two programs for each GET /version, so a slow Engine must never get many of them."""

import asyncio

import pytest
from aiohttp import web

from swarmpy.adapters.docker import DockerEngine
from swarmpy.ports import EngineUnavailableError


class SlowEngine:
    """Holds each request until `answers` is set."""

    def __init__(self) -> None:
        self.paths: list[str] = []
        self.api_version = "1.41"
        self.hangs_up = False
        self.asked = asyncio.Event()
        self.answers = asyncio.Event()

    async def handle(self, request: web.Request) -> web.Response:
        self.paths.append(request.path)
        self.asked.set()
        await self.answers.wait()
        if self.hangs_up:
            request.transport.abort()
        return web.json_response({"ApiVersion": self.api_version})


@pytest.fixture
def slow():
    return SlowEngine()


@pytest.fixture
async def engine(slow, tmp_path):
    runner = web.ServerRunner(web.Server(slow.handle))
    await runner.setup()
    await web.UnixSite(runner, tmp_path / "s").start()
    made = DockerEngine(f"unix://{tmp_path}/s")
    yield made
    slow.answers.set()
    await made.close()
    await runner.cleanup()


async def test_callers_share_a_negotiation_that_outlasts_them(slow, engine):
    impatient = asyncio.gather(*(engine.usage("c") for _ in range(10)))
    await slow.asked.wait()
    impatient.cancel()
    with pytest.raises(asyncio.CancelledError):
        await impatient
    slow.answers.set()
    await asyncio.gather(*(engine.usage("c") for _ in range(10)))
    assert slow.paths == ["/version", *["/v1.41/containers/c/stats"] * 10]


async def test_concurrent_callers_share_the_version_and_a_later_one_asks_again(slow, engine):
    slow.answers.set()
    await asyncio.gather(*(engine.version() for _ in range(10)))
    await engine.version()
    assert slow.paths == ["/version", "/v1.41/version", "/v1.41/version"]


async def test_timeout_keeps_the_negotiated_version(slow, engine):
    slow.answers.set()
    await engine.usage("c")
    slow.answers.clear()
    with pytest.raises(EngineUnavailableError):
        await engine.client.request("POST", "/containers/c/start", read_timeout=0.01)
    slow.answers.set()
    await engine.usage("c")
    assert slow.paths.count("/version") == 1


async def test_upgrade_is_noticed_after_a_failed_request_and_a_failed_negotiation(slow, engine):
    slow.answers.set()
    await engine.usage("c")
    slow.hangs_up = True
    for _ in range(2):
        with pytest.raises(EngineUnavailableError):
            await engine.usage("c")
    slow.hangs_up = False
    slow.api_version = "1.45"
    await engine.usage("c")
    assert slow.paths[-2:] == ["/version", "/v1.45/containers/c/stats"]
