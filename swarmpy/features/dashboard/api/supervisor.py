"""Runs the web server while this node is a manager and the dashboard is on. Otherwise it only watches."""

import asyncio
from contextlib import suppress
from contextvars import Context

from swarmpy.api.context import ApiContext
from swarmpy.api.errors import log
from swarmpy.api.listeners import Backend
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.features.dashboard.api.sessions import SessionApi
lazy from swarmpy.features.dashboard.port import RunningServer, WebServer

CHECK_INTERVAL = 1.0
"""Seconds between checks of the web server, and of credentials and open streams for expiry."""
RESTART_DELAY = 3.0


class Supervisor:
    """Follows the node's control plane."""

    def __init__(self, context: ApiContext, backend: Backend, server: WebServer) -> None:
        self._context = context
        self._backend = backend
        self._server = server
        self._task: asyncio.Task[None] | None = None
        self._wake = asyncio.Event()

    def follow(self) -> None:
        """Call this whenever the node may have become a manager, or ceased to be one."""
        self._wake.set()
        if self._context.local.control is not None and (self._task is None or self._task.done()):
            self._task = asyncio.create_task(self._run(), name="dashboard", context=Context())  # no request's

    async def stop(self) -> None:
        """Stop the web server, and end its requests."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.wait({self._task})

    async def _run(self) -> None:
        while (control := self._context.local.control) is not None:
            unwatch = control.watch(self._notice)
            try:
                self._wake.clear()
                if await self._is_wanted(control):
                    await self._serve(control)
                elif self._context.local.control is control:
                    await self._wake.wait()
            except OSError as error:
                log.error("dashboard stopped: error=%r", str(error))
                await asyncio.sleep(RESTART_DELAY)
            finally:
                unwatch()

    async def _is_wanted(self, control: ControlPlane) -> bool:
        return self._context.local.control is control and (await control.wait_changed(-1)).has_dashboard

    async def _serve(self, control: ControlPlane) -> None:
        """Serve for as long as that is wanted. Raises OSError if the web server fails."""
        api = SessionApi(self._context, control, self._backend)
        checking = asyncio.create_task(_keep_checking(api), name="dashboard-check")
        try:
            async with self._server.running(api.http) as server:
                log.info("serving the dashboard")
                await self._follow_users(control, api, server)
        finally:
            checking.cancel()
            api.enforce(None)

    async def _follow_users(self, control: ControlPlane, api: SessionApi, server: RunningServer) -> None:
        users, expected = None, None
        while await self._is_wanted(control):
            if server.has_ended():
                raise ChildProcessError("the web server has exited")
            self._wake.clear()
            state = await control.wait_changed(-1)
            if (valid := api.valid_digests(state)) != expected:
                expected = valid
                server.expect(valid)
            if state.users is not users:
                users = state.users
                api.enforce(state)
            with suppress(TimeoutError):
                await asyncio.wait_for(self._wake.wait(), CHECK_INTERVAL)

    def _notice(self, old: ClusterState, new: ClusterState) -> None:
        if old.cluster is not new.cluster or old.users is not new.users:
            self._wake.set()


async def _keep_checking(api: SessionApi) -> None:
    while True:
        await asyncio.sleep(CHECK_INTERVAL)
        await api.check()
