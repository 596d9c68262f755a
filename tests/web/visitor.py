"""A client that sends the dashboard's requests without a browser."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import aiohttp

from tests.api.conftest import Rig
from tests.web.conftest import serve


class Visitor:
    """Sends what the page would, unless a header is overridden or, with None, left out."""

    def __init__(self, session: aiohttp.ClientSession, url: str) -> None:
        self.session = session
        self.origin, self.token = url.split("/#token=")

    async def call(self, method: str, path: str, body: Any = None, **headers: str | None) -> tuple[int, Any]:
        headers = {"Authorization": f"Bearer {self.token}", "Origin": self.origin, **headers}
        sent = {name: value for name, value in headers.items() if value is not None}
        async with self.session.request(
            method, f"{self.origin}/api/{path}", json=body, headers=sent
        ) as reply:
            is_json = reply.content_type == "application/json"
            return reply.status, await reply.json() if is_json else await reply.text()

    def connect(self, path: str, **options: Any) -> Any:
        options = {"protocols": ["swarmpy", self.token], "origin": self.origin, **options}
        return self.session.ws_connect(f"{self.origin}/api/{path}", **options)


@asynccontextmanager
async def visit(rig: Rig, **options: Any) -> AsyncIterator[Visitor]:
    async with serve(rig, **options) as url, aiohttp.ClientSession() as session:
        yield Visitor(session, url)
