"""Runs the TLS listener while this node is a manager and the cluster wants one. Otherwise it only watches."""

import asyncio
from contextlib import suppress
from contextvars import Context

from swarmpy.api.context import ApiContext
from swarmpy.api.listeners import Backend
from swarmpy.features.users.api.settings import ListenerSettings
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.users.api.listener import Listener


class ListenerSupervisor:
    """Follows the node's control plane."""

    def __init__(self, context: ApiContext, backend: Backend, settings: ListenerSettings) -> None:
        self._context = context
        self._backend = backend
        self._settings = settings
        self._task: asyncio.Task[None] | None = None
        self._listener: Listener | None = None
        self._wake = asyncio.Event()
        self._lock = asyncio.Lock()

    def follow(self) -> None:
        """Call this whenever the node may have become a manager, or ceased to be one."""
        self._wake.set()
        if self._context.local.control is not None and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(self._run(), name="api-tls", context=Context())  # no request's

    async def stop(self) -> None:
        """Stop listening and close all connections."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})

    async def reconcile(self, control: ControlPlane) -> str:
        """Apply this manager's state now. Return why it does not listen although it should, or ""."""
        async with self._lock:
            state = await control.wait_changed(-1)
            if (api := state.cluster.api if state.cluster else None) is None:
                return ""
            if self._listener is None:
                if not api.port:
                    return ""
                self._listener = Listener(self._context, control, self._backend, self._settings)
            await self._listener.reconcile(state, api)
            return self._listener.error

    async def _run(self) -> None:
        while (control := self._context.local.control) is not None:
            unwatch = control.watch(self._notice)
            try:
                await self._serve(control)
            finally:
                unwatch()
                async with self._lock:
                    if (listener := self._listener) is not None:
                        self._listener = None
                        await listener.close()

    async def _serve(self, control: ControlPlane) -> None:
        while self._context.local.control is control:
            self._wake.clear()
            await self.reconcile(control)
            if self._listener is not None:
                self._listener.start_check()
            with suppress(TimeoutError):
                async with asyncio.timeout(self._settings.check_seconds if self._listener else None):
                    await self._wake.wait()

    def _notice(self, old: ClusterState, new: ClusterState) -> None:
        if old.cluster is not new.cluster or old.users is not new.users:
            self._wake.set()
