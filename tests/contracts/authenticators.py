"""A forward-authentication service for the route contracts, and a configuration whose routes ask it."""

import asyncio
import socket

from aiohttp import web

from swarmpy.features.routes.plan.proxy import proxy_config
from swarmpy.model.network.tables import Endpoint, NetworkTable, RouteSettings, ServiceEntry

PORT = 4180


def asking(routes: str, *, auth_tasks=("a1",), is_known=True, certificates=None):
    """Return the configuration for service web with task t1, whose routes may name the service `auth`."""
    tasks = {"t1": "web"} | dict.fromkeys(auth_tasks, "auth")
    endpoints = (
        Endpoint(id=key, name=key, service_id=service, node_id="n", vtep="", mac="", addresses=("127.0.0.1",), serving=True)
        for key, service in tasks.items()
    )  # fmt: skip
    known = (("auth", "auth"),) if is_known else ()
    table = NetworkTable(
        id="in", name="ingress", vni=1, mtu=1450, subnets=(), gateways=(), ingress=True, endpoints=tuple(endpoints),
        services=(ServiceEntry(id="auth", name="auth"), ServiceEntry(id="web", name="web", routes=routes, authenticators=known)),
        routing=RouteSettings(http_port=80, https_port=443),
    )  # fmt: skip
    return proxy_config(table, certificates)


class Authenticator:
    """Admits the cookie session=ok as ann, and sends others to sign in. `answer` replaces that with bytes."""

    def __init__(self) -> None:
        self.requests: list[web.BaseRequest] = []
        self.headers = [
            ("Remote-User", "ann"),
            ("Remote-Groups", "a"),
            ("Remote-Groups", "b"),
            ("Secret", "x"),
        ]
        self.answer: bytes | None = None
        self.may_answer = asyncio.Event()
        self.may_answer.set()
        self.peers: set[int] = set()
        self._runner = web.ServerRunner(web.Server(self._handle, max_field_size=2**18), shutdown_timeout=0.1)

    async def start(self, listener: socket.socket) -> None:
        await self._runner.setup()
        listener.bind(("", PORT))
        await web.SockSite(self._runner, listener).start()

    async def stop(self) -> None:
        await self._runner.cleanup()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        self.requests.append(request)
        self.peers.add(request.transport.get_extra_info("peername")[1])
        await self.may_answer.wait()
        if self.answer is not None:
            request.transport.write(self.answer)
            request.transport.close()
            return web.Response()
        if request.cookies.get("session") == "ok":
            return web.Response(text="welcome", headers=self.headers)
        headers = [("Location", "/sign-in"), ("Set-Cookie", "csrf=1"), ("Set-Cookie", "next=2")]
        return web.Response(status=302, text="sign in", headers=headers)
