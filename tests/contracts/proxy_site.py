"""HAProxy in a network namespace of its own, with tasks and a client on that namespace's loopback."""

import asyncio
import datetime
import json
import socket
import ssl
import struct
from dataclasses import dataclass, field

from aiohttp import web
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.model.labels.routes import Settings, parse
from swarmpy.model.routes import Backend, CanaryServers, ProxyConfig, Server, by_backend, route_name

TASKS = {"t1": 8001, "t2": 8002, "t3": 8003}
DEAD = "dead"
"""A task whose port nothing listens on."""
REMOTE, REMOTE_ADDRESS = "remote", "127.0.0.2"
"""The same, on an address of its own."""
PAGE = (
    '<form method="post" action="/die"><input name="order" value="1"><button>Pay</button></form>' + " " * 5000
)


def address_of(task: str) -> str:
    return REMOTE_ADDRESS if task == REMOTE else "127.0.0.1"


def config(routes: dict[str, str], certificates=None, version=1, node=None, **settings) -> ProxyConfig:
    """Build a configuration from route labels and their tasks. "t1 t2 | 10% t3" has t3 as a canary.

    `node` has further fields of the configuration.
    """

    def servers(tasks):
        return tuple(Server(task, address_of(task), TASKS.get(task, 9)) for task in tasks.split())

    def backend(tasks, route, *aliases):
        stable, _, rest = tasks.partition("|")
        percent, _, canaries = rest.partition("%")
        canary = CanaryServers(version, int(percent), servers(canaries)) if rest else None
        name = route_name("web", route)
        return Backend(name, "web", route, servers(stable), canary, aliases=aliases)

    backends = (
        backend(tasks, *group) for label, tasks in routes.items() for group in by_backend(parse(label))
    )
    return ProxyConfig(Settings(**settings), tuple(backends), certificates, **node or {})


def self_signed(host: str) -> bytes:
    key, now = ec.generate_private_key(ec.SECP256R1()), datetime.datetime.now(datetime.UTC)
    name, day = x509.Name.from_rfc4514_string(f"CN={host}"), datetime.timedelta(1)
    builder = x509.CertificateBuilder(
        name, name, key.public_key(), x509.random_serial_number(), now - day, now + day
    )
    builder = builder.add_extension(x509.SubjectAlternativeName([x509.DNSName(host)]), critical=False)
    pem = serialization.Encoding.PEM
    private = key.private_bytes(pem, serialization.PrivateFormat.PKCS8, serialization.NoEncryption())
    return builder.sign(key, hashes.SHA256()).public_bytes(pem) + private


@dataclass
class Reply:
    """`status` is 0 if there was no response. `seen` is what the task received."""

    status: int
    head: str = ""
    body: str = ""
    seen: dict = field(default_factory=dict)

    @property
    def task(self) -> str:
        return self.seen.get("task", "")


class Site:
    def __init__(self, namespace: str) -> None:
        self.namespace = namespace
        self.entered, self.release = asyncio.Event(), asyncio.Event()
        """A request for /slow has reached its task, and may finish."""
        self.slow_requests = 0
        self.faults: dict[int, str] = {}
        """By port, the path whose behaviour a task has for every request."""
        self.fatal: list[str] = []
        """The methods of the requests for /die, which a task reads and never answers."""
        self.challenges: list[tuple[str, set[str]]] = []
        """The path, query and header names of the requests for the ACME token that tasks know."""
        self._runner = web.ServerRunner(
            web.Server(self._handle, max_line_size=2**18, max_field_size=2**18, max_headers=1000),
            shutdown_timeout=0.1,
        )

    def socket(self) -> socket.socket:
        return run_in_netns(self.namespace, socket.socket)

    async def start(self) -> None:
        await self._runner.setup()
        for port in TASKS.values():
            await self.listen(port)

    async def listen(self, port: int, tls: ssl.SSLContext | None = None) -> web.SockSite:
        (listener := self.socket()).setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        listener.bind(("", port))
        await (site := web.SockSite(self._runner, listener, ssl_context=tls)).start()
        return site

    async def stop(self) -> None:
        self.release.set()
        await self._runner.cleanup()

    async def _handle(self, request: web.BaseRequest) -> web.StreamResponse:
        port = request.transport.get_extra_info("sockname")[1]
        if request.path == "/ws":
            await (connection := web.WebSocketResponse()).prepare(request)
            async for message in connection:
                await connection.send_str(message.data)
            return connection
        if request.path == "/die":
            await request.read()
            self.fatal.append(request.method)
            if "instantly" not in request.query:
                await asyncio.sleep(0.02)
            if "reset" in request.query:
                linger = (socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
                request.transport.get_extra_info("socket").setsockopt(*linger)
            request.transport.abort()
            return web.Response()
        if "/acme-challenge/moved" in request.path:
            return web.Response(status=302, headers={"Location": f"https://other.test{request.path}"})
        if "/acme-challenge/mail" in request.path:
            self.challenges.append((request.path_qs, {key.lower() for key in request.headers}))
            return web.Response(text="mail.its-own_key\n")
        if request.path == "/page":
            cookies = [
                ("Set-Cookie", f"c{n}={'x' * 3900}") for n in range(int(request.query.get("cookies", 0)))
            ]
            return web.Response(text=PAGE, content_type="text/html", headers=cookies)
        if request.path == "/download":
            await (stream := web.StreamResponse(headers={"Content-Length": "100000"})).prepare(request)
            self.entered.set()
            while not self.release.is_set():
                await stream.write(b"" if "stalls" in request.query else b"x")
                await asyncio.sleep(0.05)
            return stream
        if request.path == "/events":
            headers = {"Content-Type": request.query.get("type", "text/event-stream")}
            await (stream := web.StreamResponse(headers=headers)).prepare(request)
            await stream.write(b"data: first\n\n")
            await self.release.wait()
            return stream
        if self.faults.get(port, request.path) == "/error":
            return web.Response(status=500)
        if self.faults.get(port, request.path) == "/slow":
            self.slow_requests += 1
            self.entered.set()
            await self.release.wait()
        seen = {key.lower(): ",".join(request.headers.getall(key)) for key in request.headers}
        task = next((name for name, number in TASKS.items() if number == port), DEAD)
        seen["peer-port"] = request.transport.get_extra_info("peername")[1]
        response = web.json_response(
            {**seen, "task": task, "path": request.raw_path, "size": len(await request.content.read())}
        )
        for header in request.query.getall("header", ()):
            response.headers.add(*header.split(":", 1))
        if "close" in request.query:
            response.force_close()
        return response

    async def start_curl(self, url: str, *options: str, to: str = "127.0.0.1") -> asyncio.subprocess.Process:
        return await asyncio.create_subprocess_exec(
            "nsenter", f"--net={self.namespace}", "curl", "-sik", "--noproxy", "*", "--path-as-is", "-m", "60",
            "--connect-to", f"::{to}:", *options, url, stdout=asyncio.subprocess.PIPE,
        )  # fmt: skip

    async def curl(self, url: str, *options: str, to: str = "127.0.0.1") -> Reply:
        process = await self.start_curl(url, *options, to=to)
        head, _, body = (await process.communicate())[0].decode().partition("\r\n\r\n")
        seen = json.loads(body) if body.startswith("{") else {}
        return Reply(int(head.split()[1]) if head else 0, head, body, seen)
