"""The cluster of the access tests, whose nodes answer probes."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from tests.api.access.conftest import deploy, service, team  # noqa: F401  fixtures
from tests.api.conftest import rig  # noqa: F401  fixtures

ROUTE = {"Labels": {"io.swarmpy.routes": "shop.test,port=80,tls=off"}}


class Site:
    """`replies` has what nodes answer, by hostname and kind of call. None never answers."""

    def __init__(self, users):
        self.team = users
        self.rig = users.admin
        self.control = users.admin.control
        self.replies = {}
        self.control.open_stream = self._open_stream

    @asynccontextmanager
    async def _open_stream(self, node, kind, _params):
        queue = asyncio.Queue()
        if (reply := self.replies.get((node.hostname, kind), {})) is not None:
            queue.put_nowait(reply)
        queue.recv = queue.get
        yield queue

    def node(self, name):
        return next(node for node in self.control.current.nodes if node.hostname == name)

    async def status(self, *words, user=None):
        """Return the exit code, the screen and the JSON."""
        code, text = await self.team.run("swarmpy", user or self.rig, "status", *words)
        same, raw = await self.team.run("swarmpy", user or self.rig, "status", "--format", "json", *words)
        report = json.loads(raw)
        assert code == same == (report["verdict"] != "ok")
        return code, text, report


@pytest.fixture
async def site(team):  # noqa: F811  a fixture
    assert (await deploy(team.admin, Services=[service("shop_web", ROUTE)]))[0] == 200
    return Site(team)
