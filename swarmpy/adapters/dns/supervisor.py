"""The daemon's supervisor for the standby DNS server: connects to it, starts it and hands over sockets.

The daemon can serve DNS without a standby server. Failures are therefore logged and retried instead of
raised, and a missing server is started in the background.
"""

import asyncio
import logging
import os
import signal
import socket
import subprocess
from collections.abc import Callable, Sequence
from contextlib import suppress

from swarmpy import syscalls
from swarmpy.adapters.dns import handover
from swarmpy.adapters.dns.handover import Binding, Reply, Request
from swarmpy.adapters.dns.sockets import ListenSockets
from swarmpy.adapters.linux.descriptors import wait_readable
from swarmpy.host.processes import peer_pid, replaced_files
from swarmpy.model import codec

logger = logging.getLogger(__name__)

RESTART_DELAY = 10.0
"""Seconds before restarting a standby server that exited or failed to start."""
Spawn = Callable[[socket.socket], None]
"""Starts a detached standby server on the given connection. Raises `OSError` or `SubprocessError`."""


class StandbySupervisor:
    """Manages the standby server at `path`. Requests are serialized.

    `spawn` starts a server if there is none, or if the existing one has a different `version`.
    """

    def __init__(self, path: str, version: str, spawn: Spawn) -> None:
        self._path = path
        self._version = version
        self._spawn = spawn
        self._connection: socket.socket | None = None
        self._bindings: dict[str, tuple[Binding, Sequence[ListenSockets]]] = {}
        self._lock = asyncio.Lock()
        self._restart_task: asyncio.Task[None] | None = None

    async def take(self, binding: Binding) -> list[ListenSockets] | None:
        """Take over a network's sockets, or return None if the standby server holds none that match
        `binding`.
        """
        _, sockets = await self._request(Request("take", binding))
        if not sockets:
            return None
        try:
            pairs = handover.pair_sockets(binding.addresses, sockets)
        except OSError as error:
            logger.warning("cannot take sockets from standby DNS server: error=%s", error)
            return None
        self._bindings[binding.network_id] = (binding, pairs)
        return pairs

    async def hold(self, binding: Binding, pairs: Sequence[ListenSockets]) -> None:
        """Have the standby server hold copies of these sockets. Call `drop` before closing them."""
        self._bindings[binding.network_id] = (binding, pairs)
        try:
            await self._request(Request("hold", binding), pairs)
        except asyncio.CancelledError:
            del self._bindings[binding.network_id]  # the cancelled caller closes them
            raise
        if self._connection is None:
            self._schedule_restart(0)

    async def drop(self, network_id: str) -> None:
        """Have the standby server close a network's sockets, if it holds any."""
        self._bindings.pop(network_id, None)
        await self._request(Request("drop", network_id=network_id))

    async def hand_over(self) -> None:
        """Disconnect from the standby server, which then starts answering queries."""
        if self._restart_task is not None:
            self._restart_task.cancel()
            await asyncio.gather(self._restart_task, return_exceptions=True)
            self._restart_task = None  # a task cancelled before it starts does not reset this
        async with self._lock:
            self._disconnect()
            self._bindings = {}

    async def shut_down(self) -> None:
        """Make the standby server exit."""
        await self._request(Request("end"), last=True)
        await self.hand_over()

    # ------------------------------------------------------------ the connection

    async def _request(
        self, request: Request, pairs: Sequence[ListenSockets] = (), *, last: bool = False
    ) -> tuple[Reply, list[socket.socket]]:
        """Send a request and return the reply, or an empty one if there is no standby server.

        With `last`, disconnect afterwards so that the server's exit is not treated as a failure.
        """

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

    async def _run_in_thread[T](self, job: Callable[[], T]) -> T | None:
        """Run blocking I/O on the connection in a thread. On failure, disconnect and return None."""
        self._unwatch()
        task = asyncio.ensure_future(asyncio.to_thread(job))
        try:
            result = await asyncio.shield(task)
        except asyncio.CancelledError:
            await asyncio.wait([task])  # the thread is using the connection; bounded by REPLY_TIMEOUT
            self._disconnect()
            raise
        except (OSError, subprocess.SubprocessError, codec.CodecError) as error:
            logger.warning("standby DNS server unavailable: error=%s", error)
            self._disconnect()
            self._schedule_restart(RESTART_DELAY)
            return None
        self._watch()
        return result

    def _connect_existing(self) -> socket.socket | None:
        """Connect to a running standby server, if any, replacing it if its version or files are outdated."""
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
            logger.warning("killed unresponsive standby DNS server: error=%s", error)
            return None
        if reply.version != self._version or replaced_files(peer_pid(sock)):
            return self._replace_standby(sock, reply)
        return sock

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
        """Start a new standby server, move the old one's sockets to it, and stop the old one."""
        logger.info("replacing standby DNS server: old_version=%s", listing.version)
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

    # ------------------------------------------------------------ failure handling

    def _watch(self) -> None:
        if self._connection is not None:
            asyncio.get_running_loop().add_reader(self._connection, self._on_connection_lost)

    def _unwatch(self) -> None:
        if self._connection is not None:
            asyncio.get_running_loop().remove_reader(self._connection)

    def _on_connection_lost(self) -> None:
        """Schedule a restart. The server sends nothing unsolicited, so a readable connection means it
        exited.
        """
        logger.warning("lost connection to standby DNS server")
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
                self._restart_loop(delay), name="dns-standby"
            )

    async def _restart_loop(self, delay: float) -> None:
        """Start a standby server and send it all sockets. Networks may come and go while it starts."""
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
            logger.warning("cannot start standby DNS server: error=%s", error)
            return None

    def _send_bindings(self) -> None:
        assert self._connection is not None, "the connection must be open"
        for binding, pairs in list(self._bindings.values()):
            _round_trip(self._connection, Request("hold", binding), pairs)


def _shut_down(connection: socket.socket) -> None:
    """Kill the peer process, which holds sockets that the daemon needs, and wait for it to exit."""
    with connection:
        pid = peer_pid(connection)
    if pid <= 1:
        return  # not a standby server
    with suppress(OSError):
        process = syscalls.pidfd_open(pid)
        try:
            syscalls.pidfd_send_signal(process, signal.SIGKILL)
            wait_readable(process, handover.REPLY_TIMEOUT)
        finally:
            os.close(process)


def _round_trip(
    connection: socket.socket, request: Request, pairs: Sequence[ListenSockets] = ()
) -> tuple[Reply, list[socket.socket]]:
    handover.send(connection, request, pairs)
    data, sockets = handover.receive(connection)
    if not data:
        raise ConnectionResetError("the standby DNS server closed the connection")
    return codec.decode(Reply, data), sockets
