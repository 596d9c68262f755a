"""The dashboard's real web server, reached as the proxy reaches it, in front of the in-memory cluster."""

import asyncio
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import aiohttp
import pytest

from tests.api.conftest import Rig
from tests.web.conftest import answer_probes, complete_upgrade

HOST = "ops.example.com"
ORIGIN = f"https://{HOST}"
DOWNLOAD = "services/{id}/snapshot-file"
USERS = "/swarmpy/v1/users"


def filled(path: str, **parts: Any) -> str:
    defaults = {"id": "x", "stack": "x", "number": 1, "range": "day", "scope": "service", "name": "x"}
    return path.format_map(defaults | {"since": 1, "until": 2, "text": "61"} | parts)


async def set_dashboard(rig: Rig, text: str) -> tuple[int, Any]:
    _, swarm = await rig.call("GET", "/swarm")
    spec = swarm["Spec"] | {"Labels": {"io.swarmpy.dashboard": text} if text else {}}
    return await rig.call("POST", f"/swarm/update?version={swarm['Version']['Index']}", spec)


@dataclass
class Hosted:
    rig: Rig
    http: aiohttp.ClientSession

    async def user(self, name="ann", role="deployer", **fields) -> str:
        """Create a user, by default for the stack `shop`, and return its token."""
        stacks = {} if role == "admin" else {"Stacks": ["shop"]}
        status, reply = await self.rig.call("POST", USERS, {"Name": name, "Role": role, **stacks, **fields})
        assert status == 201, reply
        return reply["Token"]

    async def sign_in(self, token: str) -> str:
        status, reply = await self.call("POST", "sign-in", token, {})
        assert status == 200, reply
        return reply["session"]

    async def call(self, method, path, credential, body=None, *, address="192.0.2.1", **headers):
        sent = {
            "Origin": ORIGIN,
            "X-Forwarded-For": address,
            "Authorization": f"Bearer {credential}",
        } | headers
        sent = {name: value for name, value in sent.items() if value is not None}
        async with self.http.request(method, f"http://{HOST}/api/{path}", json=body, headers=sent) as reply:
            assert "Set-Cookie" not in reply.headers
            is_json = reply.content_type == "application/json"
            return reply.status, await reply.json() if is_json else await reply.read()

    def connect(self, path: str, session: str, origin: str = ORIGIN):
        return self.http.ws_connect(
            f"http://{HOST}/api/{path}", protocols=["swarmpy", session], origin=origin
        )


@pytest.fixture
async def hosted(rig: Rig) -> AsyncIterator[Hosted]:
    complete_upgrade(rig)
    answer_probes(rig)
    assert await set_dashboard(rig, f"{HOST},tls=internal") == (200, None)
    path = rig.socket.parent / "dashboard/web.sock"
    while not path.exists():
        await asyncio.sleep(0.01)
    async with aiohttp.ClientSession(connector=aiohttp.UnixConnector(str(path))) as http:
        yield Hosted(rig, http)
