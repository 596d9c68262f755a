"""`ports.RpcTransport` on the simulated network.

Calls and channels behave as on the real transport: role-based authorization, ordering within a channel, flow
control, and connection loss when either side dies.
"""

import asyncio
from collections.abc import Callable
from typing import Any

import msgpack

from swarmpy.adapters.wire.codec import to_remote_error
from swarmpy.pki import authorization
from swarmpy.ports import (
    Body,
    CallHandler,
    ChannelHandler,
    Peer,
    RemoteError,
    TransportError,
)
from swarmpy.sim.fakes.channel import ACCEPT, REFUSE, SimChannel, fail_future, pack, unpack
from swarmpy.sim.runtime.loop import Process
from swarmpy.sim.runtime.network import SimNet

ANONYMOUS_PEER = Peer("", authorization.NO_ROLE, "", "")


class SimTransport:
    """One process's RPC transport. Update `identity` when the certificate changes."""

    def __init__(
        self,
        net: SimNet,
        host: str,
        process: Process,
        identity: Peer = ANONYMOUS_PEER,
        *,
        revoked: authorization.RevocationList | None = None,
    ) -> None:
        self.net = net
        self.host = host
        self.process = process
        self.identity = identity
        self.revoked = revoked or authorization.RevocationList()
        self.address = ""
        self._calls: dict[str, CallHandler] = {}
        self._channels: dict[str, ChannelHandler] = {}
        self._serving: dict[int, tuple[str, asyncio.Future[Any]]] = {}
        self.revoked.subscribe(self._close_revoked)

    # ------------------------------------------------------------ port interface

    def on_call(self, method: str, handler: CallHandler) -> None:
        """Register the handler for a call method."""
        self._calls[method] = handler

    def on_channel(self, method: str, handler: ChannelHandler) -> None:
        """Register the handler for a channel method."""
        self._channels[method] = handler

    async def start(self, listen: str) -> None:
        """Listen on HOST:PORT. HOST is ignored because each machine has one address."""
        address = f"{self.host}:{listen.rpartition(':')[2]}"
        if address in self.net.listeners:
            raise OSError(98, f"address {address} is in use")
        self.address = address
        self.net.listeners[address] = self

    async def stop(self) -> None:
        """Stop listening and abort all channels."""
        self.shut_down("the peer stopped")

    async def call(self, address: str, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        """Call a method. Raises TransportError or RemoteError."""
        data = pack(body)
        future: asyncio.Future[Any] = self.net.loop.create_future()
        self._send_request(address, method, data, future, self._deliver_call)
        timer = self.net.loop.call_later(
            timeout, _fail, future, f"no response from {address} within {timeout} s"
        )
        try:
            outcome = await future
        finally:
            timer.cancel()
        return unpack(outcome)

    async def open(self, address: str, method: str, hello: Body, *, timeout: float = 5.0) -> SimChannel:
        """Open a channel. Raises TransportError or RemoteError."""
        data = pack(hello)
        future: asyncio.Future[Any] = self.net.loop.create_future()
        client_end = SimChannel(self.net, self, ANONYMOUS_PEER, future)
        self._send_request(address, method, data, future, lambda *args: self._deliver_open(client_end, *args))
        timer = self.net.loop.call_later(
            timeout, _fail, future, f"no response from {address} within {timeout} s"
        )
        try:
            await future
        except BaseException:
            client_end.abort("aborted by the client")
            raise
        finally:
            timer.cancel()
        return client_end

    async def close_untrusted(self) -> None:
        """Do nothing: without certificates there is no root CA."""

    async def tcp_probe(self, host: str, port: int, *, timeout: float) -> bool:
        """Whether a round trip to `host` completes within `timeout`. The host only needs to have power."""
        net = self.net
        net.trace.mark(f"knock {self.host} {host}:{port}".encode())
        round_trip = net.delay(self.host, host) + net.delay(host, self.host)
        reachable = round_trip < timeout and not (
            net.is_blocked(self.host, host) or net.is_blocked(host, self.host)
        )
        await asyncio.sleep(round_trip if reachable else timeout)
        return reachable

    # ------------------------------------------------------------ delivery

    def _send_request(
        self,
        address: str,
        method: str,
        data: bytes,
        future: asyncio.Future[Any],
        deliver: Callable[..., None],
    ) -> None:
        address = address.replace("127.0.0.1", self.host)
        net = self.net
        target = address.rpartition(":")[0]
        if not self.process.alive:
            return
        link = net.link(self.host, target)
        delay = net.delay(self.host, target)
        if link.reset and net.rng.random() < link.reset:
            net.schedule(delay, _fail, future, f"the connection to {address} was lost")
            if net.rng.random() < 0.5:
                return
        net.schedule(delay, deliver, address, method, data, future)
        if link.duplicate and deliver == self._deliver_call and net.rng.random() < link.duplicate:
            net.schedule(delay + net.delay(self.host, target), deliver, address, method, data, future)

    def _find_server(self, address: str, future: asyncio.Future[Any]) -> SimTransport | None:
        net = self.net
        target = address.rpartition(":")[0]
        if net.is_blocked(self.host, target):
            return None
        server = net.listeners.get(address)
        if server is None:
            if not net.is_blocked(target, self.host):
                net.schedule(net.delay(target, self.host), _fail, future, f"connection to {address} refused")
            return None
        assert isinstance(server, SimTransport)
        return server

    def _deliver_call(self, address: str, method: str, data: bytes, future: asyncio.Future[Any]) -> None:
        server = self._find_server(address, future)
        if server is None:
            return
        net = self.net
        net.delivered += 1
        net.trace.mark(f"call {self.host} {address} {method} {len(data)}".encode())
        number = net.next_id()
        server._serving[number] = (self.host, future)
        caller = self._as_peer()

        def reply(outcome: bytes | RemoteError) -> None:
            server._serving.pop(number, None)
            link = net.link(server.host, self.host)
            delay = net.delay(server.host, self.host)
            if link.reset and net.rng.random() < link.reset:
                net.schedule(delay, _fail, future, f"the connection to {address} was lost")
            else:
                net.schedule(delay, self._deliver_reply, server.host, future, outcome)

        net.loop.spawn(server.process, server._serve_call(caller, method, data, reply))

    def _deliver_reply(self, source: str, future: asyncio.Future[Any], outcome: bytes | RemoteError) -> None:
        if future.done() or self.net.is_blocked(source, self.host):
            return
        self.net.trace.mark(f"reply {source} {self.host}".encode())
        if isinstance(outcome, RemoteError):
            fail_future(future, outcome)
        else:
            future.set_result(outcome)

    def _deliver_open(
        self, client_end: SimChannel, address: str, method: str, data: bytes, future: asyncio.Future[Any]
    ) -> None:
        server = self._find_server(address, future)
        if server is None or future.done() or not self.process.alive:  # its kernel resets the connection
            return
        self.net.trace.mark(f"open {self.host} {address} {method}".encode())
        server_end = SimChannel(self.net, server, self._as_peer(), None)
        client_end.peer = Peer(
            server.identity.node_id,
            server.identity.role,
            server.identity.cluster_id,
            server.identity.serial,
            address,
        )
        client_end.connect(server_end)
        self.net.loop.spawn(server.process, server._serve_channel(server_end, method, unpack(data)))

    def _as_peer(self) -> Peer:
        identity = self.identity
        return Peer(identity.node_id, identity.role, identity.cluster_id, identity.serial, self.host)

    # ------------------------------------------------------------ serving

    def _authorize(
        self, kind: authorization.MethodKind, method: str, peer: Peer, body: Body, size: int
    ) -> None:
        denial = self.revoked.check(peer.node_id, peer.serial) or authorization.authorize(
            method, kind, peer.role
        )
        if (
            denial is None
            and peer.role != authorization.NO_ROLE
            and peer.cluster_id != self.identity.cluster_id
        ):
            denial = authorization.Denial(
                authorization.FORBIDDEN, f"node {peer.node_id} belongs to another cluster"
            )
        if denial is None:
            denial = authorization.authorize_body(method, peer.node_id, body)
        rule = authorization.find_rule(method, kind)
        if denial is None and rule is not None and size > rule.max_body:
            denial = authorization.Denial(
                authorization.TOO_LARGE, f"{method} takes at most {rule.max_body} bytes"
            )
        if denial is None and method not in (self._calls if kind == "call" else self._channels):
            denial = authorization.Denial(
                authorization.NOT_SERVED, f"this node does not serve {method} at the moment"
            )
        if denial is not None:
            raise RemoteError(denial.code, denial.message, {"reason": denial.reason})

    async def _serve_call(
        self, peer: Peer, method: str, data: bytes, reply: Callable[[bytes | RemoteError], None]
    ) -> None:
        body = unpack(data)
        try:
            self._authorize("call", method, peer, body, len(data))
            served = self.net.on_request(self, peer, method) if self.net.on_request is not None else None
            outcome: bytes | RemoteError = pack(await self._calls[method](peer, body))
            if served is not None:
                served()
        except Exception as error:
            outcome = self._handler_error(method, error)
        reply(outcome)

    async def _serve_channel(self, channel: SimChannel, method: str, hello: Body) -> None:
        try:
            self._authorize("channel", method, channel.peer, hello, 0)
            channel.method = method
            channel.before_use = lambda: channel.send_frame(ACCEPT, b"")
            await self._channels[method](channel, hello)
        except TransportError as error:
            channel.abort(str(error))
        except Exception as error:
            denial = self._handler_error(method, error)
            channel.send_frame(REFUSE, msgpack.packb([denial.code, denial.message, denial.data]))
        await channel.close()

    def _handler_error(self, method: str, error: Exception) -> RemoteError:
        denial = to_remote_error(error)
        if denial is not None:
            return denial
        self.net.handler_errors.append(f"{self.process.name}: handler for {method} failed: {error!r}")
        self.net.last_error = error
        return RemoteError(
            "Internal", f"{method} failed on the other node", {"reason": authorization.INTERNAL}
        )

    # ------------------------------------------------------------ shutdown

    def shut_down(self, reason: str) -> None:
        """Close the listener and abort all connections, as on process exit."""
        net = self.net
        if net.listeners.get(self.address) is self:
            del net.listeners[self.address]
        serving = self._serving
        self._serving = {}
        for _, (host, future) in sorted(serving.items()):
            if not net.is_blocked(self.host, host):
                net.schedule(net.delay(self.host, host), _fail, future, f"the connection was lost: {reason}")
        for number in sorted(net.channels):
            end = net.channels.get(number)
            if end is not None and end.transport is self:
                end.abort(reason)

    def _close_revoked(self) -> None:
        for number in sorted(self.net.channels):
            end = self.net.channels.get(number)
            if end is not None and end.transport is self:
                denial = self.revoked.check(end.peer.node_id, end.peer.serial)
                if denial is not None:
                    end.abort(denial.message)


def _fail(future: asyncio.Future[Any], reason: str) -> None:
    fail_future(future, TransportError(reason))
