"""The standby DNS server: a small process that answers queries while the daemon is down.

It holds copies of the daemon's sockets, but does not read them while the daemon does. When the daemon exits
or crashes, their connection closes and the standby server starts answering from the tables that the daemon
persisted. A restarted daemon takes the networks back one at a time. No query hits a closed port, and none is
answered twice. For a daemon that only stalls, see stall.py.
"""

import asyncio
import logging
import os
import socket
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress

from swarmpy.adapters.dns import handover
from swarmpy.adapters.dns.handover import Binding, Reply, Request
from swarmpy.adapters.dns.servers import NetworkDnsServers
from swarmpy.adapters.dns.sockets import ListenSockets
from swarmpy.adapters.dns.stall import ResolverLoader, serve_during_stalls
from swarmpy.model import codec

logger = logging.getLogger(__name__)

PATH_CHECK_INTERVAL = 5.0
"""Seconds between checks that the socket path still belongs to this process."""

DaemonEvent = tuple[socket.socket, bytes | None, list[socket.socket]]
"""(connection, data, sockets). `data` is a message, b"" on disconnect, or None on connect."""


class StandbyServer:
    """Serves one daemon at a time on the Unix socket `path`. `make_servers` creates the DNS servers."""

    def __init__(
        self,
        path: str,
        version: str,
        load: ResolverLoader,
        make_servers: Callable[[], NetworkDnsServers] = NetworkDnsServers,
    ) -> None:
        self._path = path
        self._version = version
        self._load = load
        self._bindings: dict[str, tuple[Binding, list[ListenSockets]]] = {}
        self._servers = make_servers()
        self._serving: set[str] = set()
        self._watchers: dict[str, asyncio.Task[None]] = {}
        """For each network that the daemon serves, the task that watches for a stall."""
        self._daemon: socket.socket | None = None
        self._events: asyncio.Queue[DaemonEvent] = asyncio.Queue()
        self._ended = False

    async def run(self, first: socket.socket | None = None) -> None:
        """Run until an `end` request, or until no daemon is connected and either no sockets are held or
        `path` is lost.

        `first` is the connection to the daemon that started this process.
        """
        loop = asyncio.get_running_loop()
        listener = handover.listen(self._path)
        listener.setblocking(False)
        path_stat = os.stat(self._path)
        try:
            if first is not None:
                self._attach_daemon(first)
            loop.add_reader(listener, self._accept, listener)
            while not self._ended:
                event = None
                with suppress(TimeoutError):
                    async with asyncio.timeout(PATH_CHECK_INTERVAL):
                        event = await self._events.get()
                if event is not None:
                    await self._handle_event(*event)
                if self._daemon is None and not (self._bindings and self._owns_path(path_stat)):
                    break
        finally:
            loop.remove_reader(listener)
            listener.close()
            self._detach_daemon()
            for network_id in list(self._watchers):
                await self._unwatch(network_id)
            await self._servers.stop()
            for network_id in list(self._bindings):
                self._close(network_id)

    def _owns_path(self, path_stat: os.stat_result) -> bool:
        try:
            return os.path.samestat(os.stat(self._path), path_stat)
        except OSError:
            return False

    # ------------------------------------------------------------ daemon connections

    def _accept(self, listener: socket.socket) -> None:
        with suppress(OSError):
            self._attach_daemon(listener.accept()[0])

    def _attach_daemon(self, daemon: socket.socket) -> None:
        """Make `daemon` the current connection, replacing any other. It serves only the networks it takes."""
        self._detach_daemon()
        daemon.setblocking(False)
        self._daemon = daemon
        self._events.put_nowait((daemon, None, []))
        asyncio.get_running_loop().add_reader(daemon, self._on_readable, daemon)

    def _detach_daemon(self) -> None:
        if self._daemon is not None:
            asyncio.get_running_loop().remove_reader(self._daemon)
            self._daemon.close()
            self._daemon = None

    def _on_readable(self, daemon: socket.socket) -> None:
        try:
            data, sockets = handover.receive(daemon)
        except BlockingIOError:
            return
        except OSError:
            data = b""
            sockets = []
        if not data:
            self._detach_daemon()
        self._events.put_nowait((daemon, data, sockets))

    # ------------------------------------------------------------ requests

    async def _handle_event(
        self, daemon: socket.socket, data: bytes | None, sockets: list[socket.socket]
    ) -> None:
        if not data:
            if data is None or self._daemon is None:
                await self._serve(self._bindings.keys() - self._serving)
            return
        reply = Reply(self._version)
        pairs = list[ListenSockets]()
        try:
            request = codec.decode(Request, data)
            pairs = await self._execute(request, sockets)
            if request.action == "list":
                reply = Reply(self._version, tuple(binding for binding, _ in self._bindings.values()))
        except (codec.CodecError, OSError) as error:
            logger.warning("invalid request from daemon: error=%s", error)
            for item in sockets:
                item.close()
        with suppress(OSError):
            handover.send(daemon, reply, pairs)

    async def _execute(self, request: Request, sockets: Sequence[socket.socket]) -> list[ListenSockets]:
        """Execute a request and return the sockets to attach to the reply."""
        match request.action:
            case "hold" if request.binding is not None:
                pairs = handover.pair_sockets(request.binding.addresses, sockets)
                await self._drop(request.binding.network_id)
                self._bindings[request.binding.network_id] = (request.binding, pairs)
                await self._watch(request.binding.network_id)
                if request.serve:
                    await self._serve({request.binding.network_id})
            case "take" if request.binding is not None:
                known = self._bindings.get(request.binding.network_id)
                if known is not None and known[0] == request.binding:
                    self._serving.discard(request.binding.network_id)
                    await self._servers.release(request.binding.network_id)
                    await self._watch(request.binding.network_id)
                    return known[1]
                await self._drop(request.binding.network_id)
            case "drop":
                await self._drop(request.network_id)
            case "end":
                self._ended = True
            case _:
                pass
        return []

    async def _serve(self, networks: Collection[str]) -> None:
        """Start serving those `networks` that have persisted tables. Queries for others wait for the
        daemon.
        """
        if not networks:
            return
        try:
            resolve, known = self._load()
            self._servers.set_resolver(resolve)
            chosen = sorted(set(networks) & set(known))
            logger.info("standby DNS server taking over: networks=%d", len(chosen))
            for network_id in chosen:
                binding, pairs = self._bindings[network_id]
                await self._unwatch(network_id)
                copies = [pair.dup() for pair in pairs]
                self._serving.add(network_id)
                await self._servers.adopt(network_id, (binding.namespace_id, binding.addresses), copies)
        except Exception:
            logger.exception("standby DNS server cannot serve queries")  # exiting would lose the sockets

    async def _watch(self, network_id: str) -> None:
        await self._unwatch(network_id)
        watcher = serve_during_stalls(*self._bindings[network_id], self._servers, self._load)
        self._watchers[network_id] = asyncio.create_task(watcher, name="dns stall watcher")

    async def _unwatch(self, network_id: str) -> None:
        if watcher := self._watchers.pop(network_id, None):
            watcher.cancel()
            await asyncio.wait([watcher])

    async def _drop(self, network_id: str) -> None:
        await self._unwatch(network_id)
        if network_id in self._serving:
            self._serving.discard(network_id)
            await self._servers.withdraw(network_id)
        self._close(network_id)

    def _close(self, network_id: str) -> None:
        _, pairs = self._bindings.pop(network_id, (None, ()))
        for pair in pairs:
            pair.close()
