"""The web server's process: `python -m ... LISTENING_DESCRIPTOR API_SOCKET`.

The process keeps no session and decides no permission. Each line of its standard input lists the hashes of
the valid credentials. It starts as root only to read its code, which may be in a directory that no other user
can enter.
"""

import asyncio
import os
import socket
import sys
from collections import Counter
from collections.abc import AsyncGenerator
from contextlib import aclosing
from pathlib import Path

import aiohttp
from aiohttp import web

from swarmpy import __version__
from swarmpy.features.git.adapter.imports import finish_imports
from swarmpy.model.user_tokens import RENEWAL_PATH, SESSION_PATH, bearer_digest
from swarmpy.pki.rate_limit import Rate, RateLimiter, source_key
from swarmpy.web import guards
from swarmpy.web.application import Application, read_assets
from swarmpy.web.feed import Feed
from swarmpy.web.upstream import Json, RequestError, Upstream

PAGES_PER_SOURCE, PAGES_IN_TOTAL = Rate(burst=1000, per_second=100), Rate(burst=1e9, per_second=1e9)
"""Rate limits for requests without a known credential.

Loading a page takes about 50 requests. The total is unlimited in effect, because some clients could otherwise
use it up and keep others out.
"""
UNKNOWN_PER_SOURCE, UNKNOWN_IN_TOTAL = Rate(burst=30, per_second=1), Rate(burst=100, per_second=10)
"""Rate limits for API requests whose credential is not among the known hashes.

These are the only requests that reach the daemon without belonging to a user.
"""
MAX_PAGES = 20
"""The most pages that one session may have open. Each page holds one of the proxy's connections."""
MAX_INPUT_LINE = 1 << 24
USER_ID = 65531
"""The user and group ID of this process.

It must be an unused ID: with that of another program, such as HAProxy, this process could signal or trace
that program.
"""


class SessionAccess:
    """Implements `Access` for visitors who sign in.

    The proxy in front has checked the Host header, and has put the visitor's address in X-Forwarded-For.
    """

    def __init__(self, connections: aiohttp.ClientSession) -> None:
        self.known = frozenset[str]()
        self._connections = connections
        self._feeds = Counter[str]()
        self._pages = RateLimiter(PAGES_PER_SOURCE, PAGES_IN_TOTAL)
        self._unknown = RateLimiter(UNKNOWN_PER_SOURCE, UNKNOWN_IN_TOTAL)

    def check_request(self, request: web.Request) -> None:
        """Refuse a request from another site's page, and rate-limit requests without a known credential."""
        guards.check_origin(request, f"https://{request.headers.get('Host', '')}")
        if not self._is_known(request):
            _limit(self._pages, request)

    async def upstream(self, request: web.Request) -> Upstream:
        """Return an API client that acts as the request's session.

        An unknown session is checked with the daemon first, because a new session may not have reached this
        manager yet.
        """
        upstream = self._as_visitor(request)
        if not self._is_known(request):
            await upstream.get(SESSION_PATH)
        return upstream

    async def feed(self, upstream: Upstream) -> AsyncGenerator[str]:
        """Yield the messages of a separate feed for one open page, until the page's session ends."""
        page = Counter([upstream.headers["Authorization"]])
        if self._feeds[upstream.headers["Authorization"]] >= MAX_PAGES:
            return
        feed = Feed(upstream)
        self._feeds += page
        try:
            async with aclosing(feed.messages()) as messages:
                async for message in messages:
                    if feed.is_refused:
                        return
                    yield message
        finally:
            self._feeds -= page

    async def describe(self, upstream: Upstream) -> Json:
        """Return what the page shows of its connection, if the session is valid."""
        await upstream.get(SESSION_PATH)
        return {"read_only": False, "host": upstream.host, "version": __version__}

    async def sign_in(self, request: web.Request) -> web.Response:
        """Exchange the request's token for a session."""
        return web.json_response(await self._as_visitor(request).post(SESSION_PATH, {}))

    async def renew(self, request: web.Request) -> web.Response:
        """Restart the idle timeout of the request's session."""
        return web.json_response(await self._as_visitor(request).post(RENEWAL_PATH, {}))

    async def sign_out(self, request: web.Request) -> web.Response:
        """End the request's session."""
        return web.json_response(await self._as_visitor(request).delete(SESSION_PATH))

    def _is_known(self, request: web.Request) -> bool:
        return bearer_digest(guards.credential(request)) in self.known

    def _as_visitor(self, request: web.Request) -> Upstream:
        if not (credential := guards.credential(request)):
            raise RequestError(401, "sign in first")
        if not self._is_known(request):
            _limit(self._unknown, request)
        headers = {"Authorization": f"Bearer {credential}", "X-Forwarded-For": _address(request)}
        return Upstream(self._connections, request.headers.get("Host", ""), is_user=True, headers=headers)


def _address(request: web.Request) -> str:
    return request.headers.get("X-Forwarded-For", "")


def _limit(limiter: RateLimiter, request: web.Request) -> None:
    if limiter.admit(source_key(_address(request)), asyncio.get_running_loop().time()):
        raise RequestError(429, "too many requests without a valid token or session: try again in a moment")


def _drop_privileges(api_path: Path) -> Path:
    """Give up root's rights and every file but the daemon's socket, and return that socket's new path."""
    if os.geteuid() != 0:
        return api_path
    finish_imports()
    for path, mode in ((api_path, 0o660), (api_path.parent, 0o710)):
        os.chown(path, 0, USER_ID)
        path.chmod(mode)
    os.chroot(api_path.parent)
    os.chdir("/")
    os.setgroups([])
    os.setgid(USER_ID)
    os.setuid(USER_ID)
    return Path("/", api_path.name)


async def serve(listener: socket.socket, api_path: Path) -> None:
    """Serve until the input ends."""
    lines = asyncio.StreamReader(limit=MAX_INPUT_LINE)
    await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(lines), sys.stdin)
    connector = aiohttp.UnixConnector(str(api_path), force_close=True, limit=0)
    async with aiohttp.ClientSession("http://swarmpy", connector=connector) as connections:
        access = SessionAccess(connections)
        public = {"sign-in": access.sign_in, "renew": access.renew, "sign-out": access.sign_out}
        access.known = frozenset((await lines.readline()).decode().split())
        async with Application(access, public).serve(listener):
            async for line in lines:
                access.known = frozenset(line.decode().split())


if __name__ == "__main__":
    read_assets()
    asyncio.run(serve(socket.socket(fileno=int(sys.argv[1])), _drop_privileges(Path(sys.argv[2]))))
