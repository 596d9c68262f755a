"""A manager's TLS listener: its port, its certificate and its connections, kept as the cluster state says."""

import asyncio
import os
import socket
import ssl
from contextvars import Context

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import log
from swarmpy.api.listeners import Backend
from swarmpy.features.users import pki
from swarmpy.features.users.api.acceptor import Acceptor, listen
from swarmpy.features.users.api.connections import Connections
from swarmpy.features.users.api.settings import ListenerSettings
from swarmpy.model.objects import ApiListener
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState


class Listener:
    """The listener of one control plane."""

    def __init__(
        self, context: ApiContext, control: ControlPlane, backend: Backend, settings: ListenerSettings
    ) -> None:
        self._context = context
        self._settings = settings
        self._connections = Connections(context, control, backend, settings)
        self.port = 0
        """The port on which it listens, or 0."""
        self.error = ""
        """Why it does not listen although it should."""
        self._accepting: tuple[socket.socket, asyncio.Task[None]] | None = None
        self._checking: asyncio.Task[None] | None = None
        self._identity: tuple[str, list[str]] | None = None
        self._tls: ssl.SSLContext | None = None

    async def reconcile(self, state: ClusterState, api: ApiListener) -> None:
        """Apply the settings and the users of `state`. A failure to listen is retried by the next call."""
        self._connections.enforce(state)
        if (identity := (api.cert, self._hosts(state))) != self._identity:
            self._identity, self._tls = identity, pki.server_context(api.cert, api.key, identity[1])
        if api.port != self.port:
            await self._stop_accepting()
        if api.port == self.port:
            self.error = ""
            return
        try:
            sock = listen(self._settings.host, api.port)
        except OSError as error:
            reason = os.strerror(error.errno or 0)
            if reason != self.error:
                log.error("cannot serve the API over TLS: port=%d error=%s", api.port, reason)
            self.error = reason
            return
        accepting = Acceptor(self._settings, self._serve).run(sock)
        task = asyncio.create_task(accepting, name="api-listener", context=Context())  # no request's
        self._accepting, self.port, self.error = (sock, task), api.port, ""
        log.info("serving the API over TLS: port=%d", api.port)

    def start_check(self) -> None:
        """Check the open connections in the background, unless the last check still waits for the leader."""
        if self._checking is None or self._checking.done():
            self._checking = asyncio.create_task(self._connections.check(), name="api-check")

    async def close(self) -> None:
        """Stop listening and close all connections."""
        if self._checking is not None:
            self._checking.cancel()
        await self._stop_accepting()
        await self._connections.close()

    def _serve(self, sock: socket.socket, address: str) -> None:
        assert self._tls is not None
        self._connections.serve(self._tls, sock, address)

    def _hosts(self, state: ClusterState) -> list[str]:
        view = self._context.local.view()
        node = state.nodes.get(view.node_id)
        own = [node.hostname] if node else []
        dialled = (host for user in state.users.rows.values() for host in user.hosts)
        return sorted({"localhost", "127.0.0.1", "::1", view.address, *own, *dialled})

    async def _stop_accepting(self) -> None:
        if self._accepting is not None:
            (sock, task), self._accepting, self.port = self._accepting, None, 0
            with sock:
                task.cancel()
                await asyncio.wait({task})
