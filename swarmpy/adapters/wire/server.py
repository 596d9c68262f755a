"""The RPC server: authenticates, authorizes and size-limits each request, then runs its handler."""

import asyncio
import logging

import aiohttp
from aiohttp import web

from swarmpy.adapters.wire import codec
from swarmpy.adapters.wire.authentication import Authenticator
from swarmpy.adapters.wire.channel import WebSocketChannel, parse_credit
from swarmpy.adapters.wire.settings import TransportSettings
from swarmpy.adapters.wire.websocket import WebSocketProtocol
from swarmpy.pki import authorization
from swarmpy.ports import CallHandler, ChannelHandler, Peer, RemoteError, TransportError

log = logging.getLogger(__name__)

_INTERNAL_ERROR = "internal error on the manager; see its log for details"
_HTTP_STATUS = {
    "PermissionDenied": 403,
    "Unimplemented": 404,
    "Unavailable": 503,
    "Internal": 500,
}


class RpcServer:
    """Serves calls and channels. `channels` is shared with the client side, so disconnects cover both."""

    def __init__(
        self,
        authenticator: Authenticator,
        settings: TransportSettings,
        channels: set[WebSocketChannel],
    ) -> None:
        self.call_handlers: dict[str, CallHandler] = {}
        self.channel_handlers: dict[str, ChannelHandler] = {}
        self._authenticator = authenticator
        self._settings = settings
        self._channels = channels
        self._handler_tasks: set[asyncio.Task[None]] = set()
        self.busy_connections: set[asyncio.BaseTransport] = set()
        """Connections with a call in progress whose request body has fully arrived."""

    async def handle(self, request: web.BaseRequest) -> web.StreamResponse:
        """Handle one HTTP request. Only cancellation propagates."""
        _, _, rest = request.path.partition("/")
        kind, _, method = rest.partition("/")
        if request.method == "GET" and kind == "channel":
            return await self._open_channel(request, method)
        try:
            if request.method != "POST" or kind != "rpc":
                raise codec.rpc_error(
                    authorization.UNKNOWN_METHOD, "this port serves only the swarmpy RPC protocol"
                )
            return _reply(200, await self._serve_call(request, method))
        except RemoteError as error:
            return _reply(_HTTP_STATUS.get(error.code, 400), codec.pack_error(error))

    async def stop(self) -> None:
        """Cancel the channel handlers."""
        tasks = list(self._handler_tasks)
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)

    async def _serve_call(self, request: web.BaseRequest, method: str) -> bytes:
        transport = request.transport
        if transport is None:
            raise codec.rpc_error(authorization.BAD_REQUEST, "the connection is closed")
        try:
            return await self._call(request, transport, method)
        finally:
            self.busy_connections.discard(transport)

    async def _call(self, request: web.BaseRequest, transport: asyncio.Transport, method: str) -> bytes:
        peer, _ = self._authenticator.authenticate(transport)
        self._authenticator.check_rate_limit(peer)
        rule = self._authorize(method, "call", peer)
        handler = self.call_handlers.get(method)
        if handler is None:
            raise _not_served_error(method)
        data = await self._read_body(request, rule)
        self.busy_connections.add(transport)
        try:
            body = codec.unpack_body(data)
        except codec.FrameError as error:
            raise codec.rpc_error(authorization.BAD_REQUEST, str(error)) from error
        self._authorize_body(method, peer, body)
        try:
            reply = codec.pack(codec.as_dict(await handler(peer, body)))
        except Exception as error:
            raise _handler_error(error, method, peer) from error
        if len(reply) > rule.max_reply:
            log.error("RPC reply too large: method=%s bytes=%d limit=%d", method, len(reply), rule.max_reply)
            raise codec.rpc_error(authorization.INTERNAL, f"the reply to {method} is too large to send")
        return reply

    def _authorize(self, method: str, kind: authorization.MethodKind, peer: Peer) -> authorization.Rule:
        denial = authorization.authorize(method, kind, peer.role)
        if denial is not None:
            raise codec.error_from_denial(denial)
        return authorization.RULES[method]

    def _authorize_body(self, method: str, peer: Peer, body: dict[str, object]) -> None:
        denial = authorization.authorize_body(method, peer.node_id, body)
        if denial is not None:
            raise codec.error_from_denial(denial)

    async def _read_body(self, request: web.BaseRequest, rule: authorization.Rule) -> bytes:
        too_large = codec.rpc_error(
            authorization.TOO_LARGE, f"the body of {rule.method} must be at most {rule.max_body} bytes"
        )
        if (request.content_length or 0) > rule.max_body:
            raise too_large
        parts: list[bytes] = []
        size = 0
        try:
            async with asyncio.timeout(self._settings.body_seconds):
                while part := await request.content.readany():
                    size += len(part)
                    if size > rule.max_body:
                        raise too_large
                    parts.append(part)
        except (TimeoutError, aiohttp.ClientError, web.RequestPayloadError, OSError) as error:
            raise codec.rpc_error(authorization.BAD_REQUEST, "incomplete request body") from error
        return b"".join(parts)

    async def _open_channel(self, request: web.BaseRequest, method: str) -> web.StreamResponse:
        rule = authorization.find_rule(method, "channel")
        limit = (rule.max_body if rule else 0) + codec.FRAME_OVERHEAD
        socket = web.WebSocketResponse(
            compress=False, autoping=False, autoclose=False, max_msg_size=limit + 1
        )
        if not socket.can_prepare(request):
            error = codec.rpc_error(authorization.BAD_REQUEST, "a channel requires a WebSocket upgrade")
            return _reply(400, codec.pack_error(error))
        try:
            await socket.prepare(request)
        except ConnectionError:  # the client disconnected
            return _reply(
                400, codec.pack_error(codec.rpc_error(authorization.BAD_REQUEST, "the connection is closed"))
            )
        if request.transport is None:
            return socket
        max_pings = rule.max_pings if rule else 1
        frames = WebSocketProtocol(socket, request.transport, self._settings.heartbeat, max_pings)
        try:
            peer, not_after = self._authenticator.authenticate(request.transport)
            self._authenticator.check_rate_limit(peer)
            handler = self._channel_handler(method, peer)
            hello, credit = await self._read_hello(frames, method, peer)
        except RemoteError as error:
            frames.send(codec.pack([codec.REJECT, codec.unpack(codec.pack_error(error))]))
            await frames.close(self._settings.close_seconds)
            return socket
        assert rule is not None
        channel = WebSocketChannel(
            frames, peer, rule.max_reply + codec.FRAME_OVERHEAD, self._settings, not_after, method
        )
        await self._serve_channel(channel, method, handler, hello, credit)
        return socket

    def _channel_handler(self, method: str, peer: Peer) -> ChannelHandler:
        self._authorize(method, "channel", peer)
        handler = self.channel_handlers.get(method)
        if handler is None:
            raise _not_served_error(method)
        return handler

    async def _read_hello(
        self, frames: WebSocketProtocol, method: str, peer: Peer
    ) -> tuple[dict[str, object], int]:
        try:
            async with asyncio.timeout(self._settings.body_seconds):
                message = await frames.next_message()
            kind, rest = codec.unpack_frame(message or b"")
            if kind != codec.HELLO or len(rest) != 2:
                raise codec.FrameError("a channel must begin with a HELLO frame")
            hello, credit = codec.as_body(rest[0]), parse_credit(rest[1])
        except (codec.FrameError, TimeoutError) as error:
            raise codec.rpc_error(authorization.BAD_REQUEST, f"no valid hello received: {error}") from error
        self._authorize_body(method, peer, hello)
        return hello, credit

    async def _serve_channel(
        self,
        channel: WebSocketChannel,
        method: str,
        handler: ChannelHandler,
        hello: dict[str, object],
        credit: int,
    ) -> None:
        """Run the handler. The channel is accepted on first use, or after `accept_seconds`."""
        self._channels.add(channel)
        channel.start(credit, self._channels.discard, accepted=False)
        task = asyncio.create_task(self._run_handler(channel, method, handler, hello))
        self._handler_tasks.add(task)
        task.add_done_callback(self._handler_tasks.discard)
        try:
            await asyncio.wait([task], timeout=self._settings.accept_seconds)
            if not task.done():
                channel.accept()
            await asyncio.wait([task])
        finally:
            task.cancel()

    async def _run_handler(
        self,
        channel: WebSocketChannel,
        method: str,
        handler: ChannelHandler,
        hello: dict[str, object],
    ) -> None:
        try:
            await handler(channel, hello)
            channel.accept()
        except asyncio.CancelledError:
            channel.abort("this node is shutting down")
            raise
        except TransportError as error:
            # This is how a handler normally finds out that its channel has closed.
            log.debug("channel ended: method=%s node=%s reason=%s", method, channel.peer.node_id, error)
        except Exception as error:
            await channel.reject(_handler_error(error, method, channel.peer))
        finally:
            await channel.close()


def _handler_error(error: Exception, method: str, peer: Peer) -> RemoteError:
    remote_error = codec.to_remote_error(error)
    if remote_error is not None:
        return remote_error
    log.error("RPC handler failed: method=%s node=%s", method, peer.node_id, exc_info=error)
    return codec.rpc_error(authorization.INTERNAL, _INTERNAL_ERROR)


def _not_served_error(method: str) -> RemoteError:
    return codec.rpc_error(
        authorization.NOT_SERVED, f"this node does not serve {method} at the moment: try another manager"
    )


def _reply(status: int, data: bytes) -> web.Response:
    return web.Response(
        status=status, body=data, content_type=codec.CONTENT_TYPE, headers={"Server": "swarmpy"}
    )
