"""Connections to the TLS listener, from the handshake until they end or their user's access does.

Handshakes run in threads, where OpenSSL releases the GIL, so they take no time from Raft's event loop. Only a
connection that has presented a valid credential is relayed to the HTTP server, through a socket pair.
"""

import asyncio
import json
import re
import socket
import ssl
import threading
from collections import Counter
from collections.abc import Awaitable, Callable
from concurrent.futures import Future
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from http import HTTPStatus

from aiohttp import web

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import ClientErrorLogAdapter, HttpError, error_middleware, error_response, log
from swarmpy.api.listeners import Backend
from swarmpy.api.proxy.passthrough import LINGER_TIMEOUT, ConnectionRouter, is_cluster_request
from swarmpy.api.request import MAX_BODY_BYTES
from swarmpy.api.router import Request
from swarmpy.client.tls_connection import TlsConnection
from swarmpy.features.users.api.authentication import (
    Authenticator,
    NotServedError,
    access_of,
    check,
    credential_digest,
)
from swarmpy.features.users.api.relay import relay
from swarmpy.features.users.api.settings import ListenerSettings, spare_connection
from swarmpy.model.audit import Caller
from swarmpy.model.objects import User
from swarmpy.model.user_tokens import RETRY_HEADER
from swarmpy.pki.rate_limit import source_key
from swarmpy.ports import ControlPlane
from swarmpy.ports.audit import current_caller, current_user, log_audit
from swarmpy.ports.cluster import unused_read
from swarmpy.state.cluster_state import ClusterState

MAX_HEADERS = 64
_WEBHOOK = re.compile(r"POST /swarmpy/v1/hooks/[A-Za-z0-9][A-Za-z0-9_.-]*")
"""The requests that need no login, because their handlers check a signature."""
_AUTHORIZATION = re.compile(rb"(?i)\r\nauthorization:([^\r\n]*)")


@dataclass(slots=True, eq=False)
class _Connection:
    """`user` is who logged in, with the credential `digest`. All of its requests must present that one."""

    tls: TlsConnection
    address: str
    certificate: bytes = b""
    digest: str = ""
    user: User | None = None
    spared: bool = False
    request: web.Request | None = None
    body_progress: tuple[int, float] | None = None
    """How many bytes of the request's body had arrived, and since when."""

    def spare(self) -> None:
        self.spared = True


class Connections:
    """All connections of one manager's listener."""

    def __init__(
        self, context: ApiContext, control: ControlPlane, backend: Backend, settings: ListenerSettings
    ) -> None:
        self._context = context
        self._backend = backend
        self._settings = settings
        self._authenticator = Authenticator(control, context.clock, settings.leader_seconds)
        self._anonymous: dict[_Connection, str] = {}
        """The source of each, oldest first."""
        self._authenticated: set[_Connection] = set()
        self._tasks: set[asyncio.Task[None]] = set()

    def serve(self, tls_context: ssl.SSLContext, sock: socket.socket, address: str) -> None:
        """Take over an accepted socket. If too many are anonymous, the busiest source loses its oldest."""
        if len(self._anonymous) >= self._settings.max_anonymous:
            [(busiest, _)] = Counter(self._anonymous.values()).most_common(1)
            oldest = next(one for one, source in self._anonymous.items() if source == busiest)
            del self._anonymous[oldest]
            oldest.tls.abort()
        sock.setblocking(True)
        connection = _Connection(TlsConnection(sock, tls_context), address)
        self._anonymous[connection] = source_key(address)
        task = asyncio.create_task(self._run(connection), name="api-connection")
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    def enforce(self, state: ClusterState | None) -> None:
        """Close each connection whose user no longer has the same access. None closes them all."""
        now = self._context.clock.now()
        for connection in self._authenticated:
            if state is None or not _is_listening(state):
                user = None
                refusal = "off"
            else:
                user, refusal = check(state, connection.digest, now)
            if (refusal or access_of(user) != access_of(connection.user)) and not connection.spared:
                connection.tls.abort()

    async def check(self) -> None:
        """Close the connections that have expired or stalled, or all if the leader is out of reach."""
        if not self._authenticated:
            return
        try:
            state, _ = await self._authenticator.read()
        except NotServedError:
            log.warning("closing users' connections, no leader: connections=%d", len(self._authenticated))
            self.enforce(None)
            return
        self.enforce(state)
        for connection in filter(self._has_stalled, self._authenticated):
            connection.tls.abort()

    async def close(self) -> None:
        """Close all connections."""
        for connection in (*self._anonymous, *self._authenticated):
            connection.tls.abort()
        if self._tasks:
            await asyncio.wait(self._tasks, timeout=LINGER_TIMEOUT)

    def _has_stalled(self, connection: _Connection) -> bool:
        """Return whether the client has sent none of its request's body for the idle timeout.

        A body that waits for its handler, which has paused the transport, has not stalled.
        """
        request = connection.request
        now = asyncio.get_running_loop().time()
        if request is None or request.content.is_eof() or request.transport is None:
            return False
        size, since = connection.body_progress or (-1, now)
        if size != request.content.total_bytes or not request.transport.is_reading():
            connection.body_progress = (request.content.total_bytes, now)
            since = now
        return now - since >= self._settings.idle_seconds

    async def _run(self, connection: _Connection) -> None:
        tls = connection.tls
        deadline = asyncio.get_running_loop().call_later(self._settings.login_seconds, tls.abort)
        try:
            try:
                received = await _in_thread(partial(self._read_head, connection))
                if _WEBHOOK.fullmatch(received.partition(b" HTTP/1.")[0].decode("latin-1")):
                    await self._relay_webhook(connection, received)
                    return
                user = await self._login(connection, received.partition(b"\r\n\r\n")[0])
            except HttpError as error:
                await _in_thread(partial(_refuse, tls, error))
                return
            deadline.cancel()
            await self._relay(connection, user, received)
        except (OSError, RuntimeError) as error:  # port scans are routine; RuntimeError: no more threads
            log.debug("API connection failed: address=%s error=%s", connection.address, error)
        finally:
            deadline.cancel()
            self._anonymous.pop(connection, None)
            self._authenticated.discard(connection)
            tls.abort()
            tls.sock.close()

    def _read_head(self, connection: _Connection) -> bytes:
        """Shake hands, and return what has arrived once that includes a request's head. Blocks."""
        connection.certificate = connection.tls.handshake()
        received = bytearray()
        scanned = 0
        limit = self._settings.max_head
        while received.find(b"\r\n\r\n", scanned, limit) < 0:
            if len(received) >= limit:
                raise HttpError(431, f"request headers exceed {limit} bytes")
            if not (data := connection.tls.receive()):
                raise ConnectionResetError("the client sent no request")
            scanned = max(0, len(received) - 3)
            received += data
        return bytes(received)

    async def _login(self, connection: _Connection, head: bytes) -> User:
        header = _AUTHORIZATION.search(head)
        digest = credential_digest(header[1].decode("latin-1") if header else "", connection.certificate)
        user, (state, _) = await self._authenticator.login(digest, connection.address)
        if not _is_listening(state):
            raise NotServedError("the API listener has been turned off")
        own = sum(one.user is not None and one.user.id == user.id for one in self._authenticated)
        if own >= self._settings.max_user_connections:
            raise NotServedError(f"user {user.name} has {own} connections to this manager: close some")
        if len(self._authenticated) >= self._settings.max_connections and user.role != "admin":
            raise NotServedError("this manager has too many connections: try again, or use another manager")
        connection.user = user
        connection.digest = digest
        self._anonymous.pop(connection, None)
        self._authenticated.add(connection)
        return user

    async def _relay(self, connection: _Connection, user: User, received: bytes) -> None:
        """Serve an authenticated connection until it ends.

        An admin's connection is routed like one to the socket: one request, perhaps for the Engine.
        """
        loop = asyncio.get_running_loop()
        http = self._http_server(partial(self._handle, connection))
        router = ConnectionRouter(self._context.engine.path, http, self._backend.claims)
        if user.role == "admin":
            self._audit_engine_request(connection, user, received)
        inner, outer = socket.socketpair()
        with inner, outer:
            protocol = router if user.role == "admin" else http
            transport, _ = await loop.connect_accepted_socket(protocol, inner)
            try:
                await relay(connection.tls, outer, received)
            finally:
                transport.abort()
                await router.close()

    async def _relay_webhook(self, connection: _Connection, received: bytes) -> None:
        """Serve a connection that began with a webhook.

        The connection stays anonymous, and so ends with the time for a login.
        """
        inner, outer = socket.socketpair()
        with inner, outer:
            http = self._http_server(self._handle_webhook)
            transport, _ = await asyncio.get_running_loop().connect_accepted_socket(http, inner)
            try:
                await relay(connection.tls, outer, received)
            finally:
                transport.abort()

    async def _handle_webhook(self, request: Request) -> web.StreamResponse:
        """Serve a webhook request, and refuse anything else.

        Without a user, any other request on the connection would have the rights of the local socket.
        """
        if not _WEBHOOK.fullmatch(f"{request.method} {request.raw_path}"):
            raise HttpError(401, "a connection that began with a webhook serves nothing else")
        return await self._backend.serve(request)

    def _http_server(self, handler: Callable[[Request], Awaitable[web.StreamResponse]]) -> web.Server:
        return web.Server(
            partial(error_middleware, handler=handler),
            request_factory=partial(Request, loop=asyncio.get_running_loop(), client_max_size=MAX_BODY_BYTES),
            handler_cancellation=True,
            access_log=None,
            logger=ClientErrorLogAdapter(log),
            auto_decompress=False,
            max_line_size=self._settings.max_head,
            max_field_size=self._settings.max_head,
            max_headers=MAX_HEADERS,
            lingering_time=LINGER_TIMEOUT,
            keepalive_timeout=self._settings.idle_seconds,
            tcp_keepalive=False,
        )

    async def _handle(self, connection: _Connection, request: Request) -> web.StreamResponse:
        digest = credential_digest(request.headers.get("Authorization", ""), connection.certificate)
        if digest != connection.digest:
            raise HttpError(401, "all requests on a connection must present the same token")
        try:
            user, read = await self._authenticator.login(digest, connection.address)
        except NotServedError as error:
            response = error_response(error.status, error.message)
            response.headers[RETRY_HEADER] = "1"
            return response
        current_user.set(user)  # each request has a task, and so a context, of its own
        current_caller.set(self._caller(connection, user))
        spare_connection.set(connection.spare)
        reads = [read] if request.method == "GET" else []
        unused_read.set(reads)
        connection.request = request
        connection.body_progress = None
        try:
            return await self._backend.serve(request)
        finally:
            connection.request = None
            reads.clear()

    def _caller(self, connection: _Connection, user: User) -> Caller:
        node = self._context.local.view().node_id
        return Caller(node=node, user=user.name, user_id=user.id, address=connection.address)

    def _audit_engine_request(self, connection: _Connection, user: User, received: bytes) -> None:
        method, _, rest = received.lstrip().partition(b"\r\n")[0].decode("latin-1").partition(" ")
        path = re.split(r"[ ?]", rest, maxsplit=1)[0]
        if method not in ("GET", "HEAD") and not is_cluster_request(method, path):
            fields = {"method": method, "path": path, **self._caller(connection, user).fields()}
            log_audit("Engine request received", fields)


def _is_listening(state: ClusterState) -> bool:
    return bool(state.cluster and state.cluster.api and state.cluster.api.port)


def _refuse(tls: TlsConnection, error: HttpError) -> None:
    """Send an error, and discard the request's body until the client has read it. Blocks."""
    body = json.dumps({"message": error.message}) + "\n"
    lines = [
        f"HTTP/1.1 {error.status} {HTTPStatus(error.status).phrase}",
        "Content-Type: application/json",
        f"Content-Length: {len(body)}",
        "Connection: close",
        *(["WWW-Authenticate: Bearer"] if error.status == 401 else []),
        *([f"{RETRY_HEADER}: 1"] if isinstance(error, NotServedError) else []),
    ]
    tls.sendall("\r\n".join([*lines, "", body]).encode())
    tls.sock.settimeout(LINGER_TIMEOUT)
    with suppress(TimeoutError):
        for _ in range(64):
            if not tls.receive():
                return


async def _in_thread[T](work: Callable[[], T]) -> T:
    """Run `work` in a thread of its own. The default executor has few, and other work needs them."""
    future: Future[T] = Future()
    future.set_running_or_notify_cancel()

    def run() -> None:
        try:
            future.set_result(work())
        except Exception as error:
            future.set_exception(error)

    threading.Thread(target=run, daemon=True).start()
    return await asyncio.wrap_future(future)
