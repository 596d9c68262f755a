"""A real ApiServer on a Unix socket, backed by an in-memory cluster and a fake Engine."""

import json
import shutil
import tempfile
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from swarmpy.api.server import ApiServer
from swarmpy.features.dashboard.adapter.process import ChildServer
from tests.api.engine import FakeEngine
from tests.api.fakes import FakeClock, FakeControl, FakeLocal
from tests.api.server import LOOPBACK, api_server

SPEC: dict[str, Any] = {
    "Name": "web",
    "TaskTemplate": {"ContainerSpec": {"Image": "nginx:1.25"}},
    "Mode": {"Replicated": {"Replicas": 2}},
}


@dataclass
class Rig:
    socket: Path
    engine: FakeEngine
    control: FakeControl
    local: FakeLocal
    server: ApiServer
    session: aiohttp.ClientSession
    clock: FakeClock = field(default_factory=FakeClock)

    async def call(self, method: str, path: str, body: object = None, **more: Any) -> tuple[int, Any]:
        """Return the status and the decoded body, or its text if it is not JSON."""
        if body is not None:
            more["json"] = body
        async with self.session.request(method, f"http://docker{path}", **more) as reply:
            text = await reply.text()
            try:
                return reply.status, json.loads(text) if text else None
            except json.JSONDecodeError:
                return reply.status, text

    async def create(self, **parts: Any) -> str:
        status, body = await self.call("POST", "/v1.41/services/create", {**SPEC, **parts})
        assert status == 201, body
        return str(body["ID"])


@pytest.fixture
async def rig(request: pytest.FixtureRequest) -> AsyncIterator[Rig]:
    """An indirect parameter replaces the settings of the TLS listener.

    The node has an image store if the test has the fixture `image_ports`.
    """
    async with running_rig(request) as made:
        yield made


@asynccontextmanager
async def running_rig(request: pytest.FixtureRequest) -> AsyncIterator[Rig]:
    # Not tmp_path: a Unix socket path is limited to 107 characters.
    directory = Path(tempfile.mkdtemp(prefix="swarmpy-api-"))
    engine = FakeEngine(directory / "engine.sock")
    await engine.start()
    control = FakeControl()
    local = FakeLocal(control)
    local.engine_networks = engine.networks
    clock = FakeClock()
    images = request.getfixturevalue("image_ports") if "image_ports" in request.fixturenames else None
    listener = getattr(request, "param", LOOPBACK)
    dashboard = ChildServer(directory / "dashboard/web.sock")
    server = api_server(local, f"unix://{engine.path}", clock, listener, images, dashboard)
    await server.start(directory / "api.sock")
    session = aiohttp.ClientSession(connector=aiohttp.UnixConnector(path=str(directory / "api.sock")))
    try:
        yield Rig(directory / "api.sock", engine, control, local, server, session, clock)
    finally:
        await session.close()
        await server.stop()
        await engine.stop()
        shutil.rmtree(directory)
