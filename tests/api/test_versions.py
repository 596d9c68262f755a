"""The API versions that clients may ask for are ours, and those of the Engine that is there now."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from swarmpy.api.proxy.engine_client import (
    DEFAULT_API_VERSION,
    DEFAULT_MIN_API_VERSION,
    EngineClient,
    EngineResponse,
    EngineUnavailableError,
)
from tests.api.conftest import Rig


async def test_an_engine_that_was_upgraded_is_asked_again(rig: Rig) -> None:
    """Clients such as docker-py learn its version from the Engine itself, and ask us for that one."""
    assert (await rig.call("GET", "/v1.60/nodes"))[0] == 400
    rig.engine.api = "1.60"
    assert (await rig.call("GET", "/v1.60/nodes"))[0] == 200
    assert (await rig.call("GET", "/v1.61/nodes"))[0] == 400


@pytest.mark.parametrize("path", ["info", "networks", "events?since=1&until=2"])
@pytest.mark.parametrize(("asked", "forwarded"), [("/v1.52", "/v1.41"), ("/v1.40", "/v1.40"), ("", "")])
async def test_the_engine_is_asked_in_the_clients_version_or_its_own_newest(
    rig: Rig, path, asked, forwarded
) -> None:
    """docker 29.0 to 29.2 do not speak the version of Engine 20.10, and `node ls` asks for /info."""
    async with rig.session.get(f"http://d{asked}/{path}") as reply:
        assert reply.status == 200
        name = path.partition("?")[0]
        await until(lambda: any(head.startswith(f"GET {forwarded}/{name}") for head in rig.engine.heads))


async def until(condition) -> None:
    async with asyncio.timeout(30):
        while not condition():
            await asyncio.sleep(0.01)


async def test_an_engine_that_hangs_holds_up_the_clusters_requests_once() -> None:
    class Hanging(EngineClient):
        asked = 0

        async def request(self, *_words: Any, **_more: Any) -> EngineResponse:
            self.asked += 1
            await asyncio.sleep(0.05)
            raise EngineUnavailableError("it did not answer in time")

    engine = Hanging("/nowhere")
    found = await asyncio.gather(*(engine.versions() for _ in range(10)))
    assert set(found) == {(DEFAULT_API_VERSION, DEFAULT_MIN_API_VERSION)}
    assert engine.asked == 1
    await asyncio.sleep(0.3)
    await engine.versions()
    assert engine.asked == 2
