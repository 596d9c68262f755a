"""Supported API versions are swarmpy's plus those of the current Engine."""

import asyncio
from typing import Any

import pytest

from swarmpy.api.engine_client import (
    DEFAULT_API_VERSION,
    DEFAULT_MIN_API_VERSION,
    EngineClient,
    EngineResponse,
    EngineUnavailableError,
)
from tests.api.conftest import Rig


async def test_versions_are_refreshed_after_engine_upgrade(rig: Rig) -> None:
    """Clients such as docker-py get the version directly from the Engine and then use it with swarmpy."""
    assert (await rig.call("GET", "/v1.60/nodes"))[0] == 400
    rig.engine.api = "1.60"
    assert (await rig.call("GET", "/v1.60/nodes"))[0] == 200
    assert (await rig.call("GET", "/v1.61/nodes"))[0] == 400


@pytest.mark.parametrize("path", ["info", "networks", "events?since=1&until=2"])
@pytest.mark.parametrize(("asked", "forwarded"), [("/v1.52", "/v1.41"), ("/v1.40", "/v1.40"), ("", "")])
async def test_engine_request_version_is_capped(rig: Rig, path, asked, forwarded) -> None:
    """docker 29.0 to 29.2 do not support the API version of Engine 20.10, and `node ls` requests /info."""
    async with rig.session.get(f"http://d{asked}/{path}") as reply:
        assert reply.status == 200
        name = path.partition("?")[0]
        await until(lambda: any(head.startswith(f"GET {forwarded}/{name}") for head in rig.engine.heads))


async def until(condition) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.01)


async def test_hung_engine_delays_cluster_requests_only_once() -> None:
    class Hanging(EngineClient):
        asked = 0

        async def request(self, *_words: Any, **_more: Any) -> EngineResponse:
            self.asked += 1
            await asyncio.sleep(0.05)
            raise EngineUnavailableError("request timed out")

    engine = Hanging("/nowhere")
    found = await asyncio.gather(*(engine.versions() for _ in range(10)))
    assert set(found) == {(DEFAULT_API_VERSION, DEFAULT_MIN_API_VERSION)}
    assert engine.asked == 1
    await asyncio.sleep(0.3)
    await engine.versions()
    assert engine.asked == 2
