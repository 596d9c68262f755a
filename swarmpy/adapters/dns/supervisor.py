"""The daemon's stand-in, as the daemon has it: finding or starting it, and what it is told.

What belongs here: the daemon's side of the handover, and what becomes of a stand-in that fails. What does
not: its own side (standby.py). Nothing here is needed to answer names, so nothing that goes wrong here is an
error for who asks: it is logged, and tried again later; and nobody waits until a process has begun.
"""

from __future__ import annotations

import asyncio
import logging
import os
import signal
import socket
import struct
import subprocess
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import TypeVar

from swarmpy.adapters.dns import handover
from swarmpy.adapters.dns.handover import Binding, Reply, Request
from swarmpy.adapters.dns.sockets import ListenSockets
from swarmpy.adapters.linux.descriptors import wait_readable
from swarmpy.model import codec

T = TypeVar("T")
logger = logging.getLogger(__name__)

RESTART_DELAY = 10.0
"""Seconds until another one is started for one that was lost, or did not begin."""
Spawn = Callable[[socket.socket], None]
"""Starts a stand-in that has this connection; it outlives us. Raises OSError, SubprocessError."""


class StandbySupervisor:
    """The stand-in that is found at `path`; `spawn` starts one where there is none, or one of another
    `version`. Its callers take turns."""

    def __init__(self, path: str, version: str, spawn: Spawn) -> None:
        self._path, self._version, self._spawn = path, version, spawn
        self._connection: socket.socket | None = None
        self._bindings: dict[str, tuple[Binding, Sequence[ListenSockets]]] = {}
        self._lock = asyncio.Lock()
        self._restart_task: asyncio.Task[None] | None = None

    async def take(self, binding: Binding) -> list[ListenSockets] | None:
        """The sockets of a network, which are the caller's now, if they are held as they should be."""
        _, sockets = await self._request(Request("take", binding))
        if not sockets:
            return None
        try:
            pairs = handover.pair_sockets(binding.addresses, sockets)
        except OSError as error:
            logger.warning("the stand-in gave %s", error)
            return None
        self._bindings[binding.network_id] = (binding, pairs)
        return pairs

    async def hold(self, binding: Binding, pairs: Sequence[ListenSockets]) -> None:
        """Have these sockets held; they are dropped before they are closed."""
        self._bindings[binding.network_id] = (binding, pairs)
        try:
            await self._request(Request("hold", binding), pairs)
        except asyncio.CancelledError:
            del self._bindings[binding.network_id]  # who gives up closes them
            raise
        if self._connection is None:
            self._schedule_restart(0)

    async def drop(self, network_id: str) -> None:
        """Have a network's sockets closed; unknown is fine."""
        self._bindings.pop(network_id, None)
        await self._request(Request("drop", network_id=network_id))

    async def hand_over(self) -> None:
        """We answer no longer: it does."""
        if self._restart_task is not None:
            self._restart_task.cancel()
            await asyncio.gather(self._restart_task, return_exceptions=True)
            self._restart_task = None  # one that was cancelled before it began has not said so
        async with self._lock:
            self._disconnect()
            self._bindings = {}

    async def shut_down(self) -> None:
        """Nobody is to answer any more."""
        await self._request(Request("end"), last=True)
        await self.hand_over()

    # ------------------------------------------------------------ the connection

    async def _request(
        self, request: Request, pairs: Sequence[ListenSockets] = (), *, last: bool = False
    ) -> tuple[Reply, list[socket.socket]]:
        """Its reply; an empty one where there is none to ask. It may go after the `last` one."""

        def exchange() -> tuple[Reply, list[socket.socket]]:
            if self._connection is None and (existing := self._connect_existing()) is not None:
                self._connection = existing
                self._send_bindings()
            return _round_trip(self._connection, request, pairs) if self._connection else (Reply(), [])

        async with self._lock:
            answer = await self._run_in_thread(exchange) or (Reply(), [])
            if last:
                self._disconnect()
            return answer

    async def _run_in_thread(self, job: Callable[[], T]) -> T | None:
        """A job of the connection's, in a thread; None where it failed, and the connection is given up."""
        self._unwatch()
        task = asyncio.ensure_future(asyncio.to_thread(job))
        try:
            result = await asyncio.shield(task)
        except asyncio.CancelledError:
            await asyncio.wait([task])  # it has the connection: bounded by PATIENCE
            self._disconnect()
            raise
        except (OSError, subprocess.SubprocessError, codec.CodecError) as error:
            logger.warning("nobody stands in for this daemon's name servers: %s", error)
            self._disconnect()
            self._schedule_restart(RESTART_DELAY)
            return None
        self._watch()
        return result

    def _connect_existing(self) -> socket.socket | None:
        """The connection to one that is there, of our version."""
        sock = socket.socket(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        sock.settimeout(handover.REPLY_TIMEOUT)
        try:
            sock.connect(self._path)
        except OSError:
            sock.close()
            return None
        try:
            reply, _ = _round_trip(sock, Request("list"))
        except (OSError, codec.CodecError) as error:
            _shut_down(sock)
            logger.warning("the stand-in did not answer (%s) and was ended", error)
            return None
        return sock if reply.version == self._version else self._replace_standby(sock, reply)

    def _spawn_standby(self) -> socket.socket:
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        ours.settimeout(handover.REPLY_TIMEOUT)
        try:
            self._spawn(theirs)
        except BaseException:
            ours.close()
            raise
        finally:
            theirs.close()
        return ours

    def _replace_standby(self, old: socket.socket, listing: Reply) -> socket.socket:
        """A stand-in of our version that has what the other had, which has gone."""
        logger.info("the stand-in is of version %s: replaced", listing.version)
        new = self._spawn_standby()
        try:
            with old:
                for binding in listing.networks:
                    _, sockets = _round_trip(old, Request("take", binding))
                    pairs = handover.pair_sockets(binding.addresses, sockets)
                    _round_trip(new, Request("hold", binding, serve=True), pairs)
                    for pair in pairs:
                        pair.close()
                _round_trip(old, Request("end"))
        except BaseException:
            new.close()
            raise
        return new

    # ------------------------------------------------------------ where it is lost

    def _watch(self) -> None:
        if self._connection is not None:
            asyncio.get_running_loop().add_reader(self._connection, self._on_connection_lost)

    def _unwatch(self) -> None:
        if self._connection is not None:
            asyncio.get_running_loop().remove_reader(self._connection)

    def _on_connection_lost(self) -> None:
        """It never speaks first, so it has gone."""
        logger.warning("the process that would stand in for this daemon's name servers has gone")
        self._disconnect()
        self._schedule_restart(RESTART_DELAY)

    def _is_connected(self) -> bool:
        return self._connection is not None

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._unwatch()
            self._connection.close()
            self._connection = None

    def _schedule_restart(self, delay: float) -> None:
        if self._restart_task is None:
            self._restart_task = asyncio.get_running_loop().create_task(
                self._restart_loop(delay), name="stand-in"
            )

    async def _restart_loop(self, delay: float) -> None:
        """Start one and tell it all. That takes a while, in which names are begun and ended."""
        try:
            while not self._is_connected():
                await asyncio.sleep(delay)
                delay = RESTART_DELAY
                sock = await self._try_spawn()
                if sock is None:
                    continue
                try:
                    await self._lock.acquire()
                except asyncio.CancelledError:
                    sock.close()
                    raise
                try:
                    if self._is_connected():
                        sock.close()
                        return
                    self._connection = sock
                    await self._run_in_thread(self._send_bindings)
                finally:
                    self._lock.release()
        finally:
            self._restart_task = None

    async def _try_spawn(self) -> socket.socket | None:
        task = asyncio.ensure_future(asyncio.to_thread(self._spawn_standby))
        try:
            return await asyncio.shield(task)
        except asyncio.CancelledError:
            await asyncio.wait([task])
            if not task.exception():
                task.result().close()
            raise
        except (OSError, subprocess.SubprocessError) as error:
            logger.warning("nobody stands in for this daemon's name servers: %s", error)
            return None

    def _send_bindings(self) -> None:
        assert self._connection is not None, "it was just made"
        for binding, pairs in list(self._bindings.values()):
            _round_trip(self._connection, Request("hold", binding), pairs)


def _shut_down(connection: socket.socket) -> None:
    """End the process at the other side, which has sockets that we need, and wait for it."""
    with connection:
        pid = struct.unpack("3i", connection.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[0]
    if pid <= 1:
        return  # it is none of ours
    with suppress(OSError):
        process = os.pidfd_open(pid)
        try:
            signal.pidfd_send_signal(process, signal.SIGKILL)
            wait_readable(process, handover.REPLY_TIMEOUT)
        finally:
            os.close(process)


def _round_trip(
    connection: socket.socket, request: Request, pairs: Sequence[ListenSockets] = ()
) -> tuple[Reply, list[socket.socket]]:
    handover.send(connection, request, pairs)
    data, sockets = handover.receive(connection)
    if not data:
        raise ConnectionResetError("it has gone")
    return codec.decode(Reply, data), sockets
