"""The network driver's HTTP server.

It limits each call's duration and size, and caches an endpoint's options between CreateEndpoint and Join. The
EndpointHandler manages links and addresses.

libnetwork waits indefinitely for a response, so each call has a deadline here: a hung handler delays one
container, then fails its start with an error. Errors are {"Err": TEXT} with status 200. Unknown methods get
404, which libnetwork treats as "not implemented".
"""

import asyncio
import contextlib
import errno
import json
import logging
import os
import socket
from collections import OrderedDict
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.adapters.driver import messages
from swarmpy.model import decoding
from swarmpy.ports.network import EndpointHandler, EndpointRequest, NetworkError
from swarmpy.streams.timers import coalesced

log = logging.getLogger(__name__)

SOCKET = "/run/docker/plugins/swarmpy.sock"
"""The Engine discovers plugins in this directory, and takes the driver name from the file name."""
CALL_TIMEOUT = 20.0
"""Deadline for one call, in seconds."""
SOCKET_CHECK_INTERVAL = 5.0
"""Seconds between checks that the socket file still exists."""
MAX_BODY_SIZE = 1 << 20
MAX_CACHED_ENDPOINTS = 4096
"""Endpoints whose options are cached; the oldest are evicted. The Engine joins right after creating."""

Body = dict[str, Any]


@dataclass(slots=True)
class _EndpointLock:
    """Serializes the calls for one endpoint. `users` counts the holder and the waiters."""

    lock: asyncio.Lock = field(default_factory=asyncio.Lock)
    users: int = 0


class NetworkDriver:
    """Implements ports.Driver for one local Engine."""

    def __init__(self, path: str | Path = SOCKET, *, timeout: float = CALL_TIMEOUT) -> None:
        self._path = Path(path)
        self._timeout = timeout
        self._handler: EndpointHandler | None = None
        self._options: OrderedDict[str, dict[str, str]] = OrderedDict()
        self._tasks: set[asyncio.Task[Any]] = set()
        self._locks: dict[str, _EndpointLock] = {}
        self._runner: web.AppRunner | None = None
        self._inode = (0, 0)
        self._methods: dict[str, Callable[[bytes], Awaitable[Body]]] = {
            "/NetworkDriver.CreateEndpoint": self._create,
            "/NetworkDriver.Join": self._join,
            "/NetworkDriver.Leave": self._leave,
            "/NetworkDriver.DeleteEndpoint": self._delete,
        }

    # ------------------------------------------------------------------ the socket

    async def start(self, handler: EndpointHandler) -> None:
        """Start serving, replacing a stale socket file. Raises OSError."""
        self._handler = handler
        listener = self._listen()
        app = web.Application(client_max_size=MAX_BODY_SIZE)
        app.router.add_route("*", "/{method:.*}", self._handle)
        self._runner = web.AppRunner(app, access_log=None, shutdown_timeout=1.0)
        await self._runner.setup()
        await web.SockSite(self._runner, listener).start()
        watcher = asyncio.create_task(self._watch_socket(self._runner), name="driver-socket")
        self._tasks.add(watcher)
        watcher.add_done_callback(self._on_task_done)

    def _listen(self) -> socket.socket:
        listener = _listen(self._path)
        stat = self._path.stat()
        self._inode = (stat.st_dev, stat.st_ino)
        return listener

    async def _watch_socket(self, runner: web.AppRunner) -> None:
        """Recreate the socket if it is removed, since no container could attach without it.

        A socket that another driver has put in its place is left alone.
        """
        last_error = ""
        while True:
            await asyncio.sleep(coalesced(SOCKET_CHECK_INTERVAL))
            listener = None
            try:
                if self._path.exists():
                    continue
                listener = self._listen()
                for old_site in runner.sites:
                    await old_site.stop()
                await web.SockSite(runner, listener).start()
            except OSError as error:
                if listener is not None:  # otherwise the next check would assume it is served
                    listener.close()
                    self._path.unlink(missing_ok=True)
                if last_error != str(error):
                    log.warning("cannot recreate removed network driver socket: error=%s", error)
                last_error = str(error)
                continue
            log.warning("network driver socket was removed and has been recreated")
            last_error = ""

    async def stop(self) -> None:
        """Stop serving, cancel calls in progress and remove the socket. Idempotent."""
        if self._runner is None:
            return
        runner = self._runner
        self._runner = None
        # Keep the socket if a newer driver has replaced it.
        with contextlib.suppress(FileNotFoundError):
            stat = self._path.stat()
            if (stat.st_dev, stat.st_ino) == self._inode:
                self._path.unlink()
        for task in self._tasks:
            task.cancel()
        await runner.cleanup()

    # ------------------------------------------------------------------ calls

    async def _handle(self, request: web.Request) -> web.Response:
        if request.method != "POST":
            return _reply({"Err": "only POST is supported"}, status=405)
        static = messages.STATIC_RESPONSES.get(request.path)
        method = self._methods.get(request.path)
        if static is None and method is None:
            return _reply({"Err": f"{request.path[1:100]} is not implemented"}, status=404)
        try:
            async with asyncio.timeout(self._timeout):
                body = await request.read()
        except TimeoutError:
            return _reply({"Err": "timed out reading the request body"})
        except web.HTTPRequestEntityTooLarge:
            return _reply({"Err": f"the request body is larger than {MAX_BODY_SIZE} bytes"})
        if method is None:
            return _reply(static or {})
        return _reply(await self._invoke(request.path, method, body))

    async def dispatch(self, path: str, body: bytes) -> Body:
        """Handle one call, independently of its transport, and return the response body."""
        method = self._methods.get(path)
        if method is None:
            return dict(messages.STATIC_RESPONSES.get(path, {"Err": f"{path[1:100]} is not implemented"}))
        return await self._invoke(path, method, body)

    async def _invoke(self, path: str, method: Callable[[bytes], Awaitable[Body]], body: bytes) -> Body:
        """Call `method` and convert any exception to an error response.

        A failure must not look like a dead driver, which the Engine would retry for 30 s.
        """
        try:
            return await method(body)
        except NetworkError as error:
            log.warning("network driver call failed: method=%s error=%s", path[1:], error)
            return {"Err": str(error)}
        except (msgspec.DecodeError, ValueError) as error:
            return {"Err": f"{path[1:]}: malformed request: {error}"}
        except Exception as error:
            log.exception("network driver call failed unexpectedly: method=%s", path[1:])
            return {"Err": f"the swarmpy network driver failed ({type(error).__name__}); see the swarmpy log"}

    async def _create(self, body: bytes) -> Body:
        call = decoding.from_json(body, messages.CreateEndpoint)
        endpoint = EndpointRequest(_require_id(call.id), messages.driver_options(call.options))
        self._options.pop(call.id, None)
        addresses, mac = await self._call_handler(
            call.id, lambda: self._active_handler.create(endpoint), "assign addresses"
        )
        response = messages.create_endpoint_response(call.interface or messages.Interface(), addresses, mac)
        self._options[call.id] = dict(endpoint.options)
        while len(self._options) > MAX_CACHED_ENDPOINTS:
            self._options.popitem(last=False)
        return response

    async def _join(self, body: bytes) -> Body:
        call = decoding.from_json(body, messages.Join)
        options = self._options.get(_require_id(call.id))
        if options is None:
            raise NetworkError(
                f"unknown endpoint {call.id[:12]}: swarmpy restarted after the Engine created it; "
                "start the container again"
            )
        plugged = EndpointRequest(call.id, options, call.sandbox)
        joined = await self._call_handler(
            call.id, lambda: self._active_handler.join(plugged), "attach the endpoint", undo=True
        )
        return messages.join_response(joined)

    async def _leave(self, body: bytes) -> Body:
        call = decoding.from_json(body, messages.Endpoint)
        key = _require_id(call.id)
        await self._call_handler(key, lambda: self._active_handler.leave(key), "detach the endpoint")
        return {}

    async def _delete(self, body: bytes) -> Body:
        """Handle DeleteEndpoint. Also detach, because the Engine skips Leave after a failed Join."""
        response = await self._leave(body)
        self._options.pop(decoding.from_json(body, messages.Endpoint).id, None)
        return response

    @property
    def _active_handler(self) -> EndpointHandler:
        assert self._handler is not None
        return self._handler

    # ------------------------------------------------------------------ deadlines and locking

    async def _call_handler[T](
        self, endpoint_id: str, func: Callable[[], Awaitable[T]], operation: str, *, undo: bool = False
    ) -> T:
        """Run a handler call with a deadline. Calls for the same endpoint are serialized.

        A call that ignores cancellation is left running. With `undo`, it is reverted if it later succeeds.
        """
        task = asyncio.ensure_future(self._run_locked(endpoint_id, func))
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        done, _ = await asyncio.wait({task}, timeout=self._timeout)
        if done:
            if task.cancelled():
                raise NetworkError("swarmpy is stopping: start the container again once swarmpy is running")
            return task.result()
        task.cancel()
        if undo:
            task.add_done_callback(lambda late_task: self._undo_late_join(endpoint_id, late_task))
        raise NetworkError(
            f"swarmpy could not {operation} within {self._timeout:g} s (endpoint {endpoint_id[:12]}); "
            "see the swarmpy log"
        )

    async def _run_locked[T](self, endpoint_id: str, func: Callable[[], Awaitable[T]]) -> T:
        entry = self._locks.setdefault(endpoint_id, _EndpointLock())
        entry.users += 1
        try:
            async with entry.lock:
                return await func()
        finally:
            entry.users -= 1
            if not entry.users:
                self._locks.pop(endpoint_id, None)

    def _on_task_done(self, task: asyncio.Task[Any]) -> None:
        self._tasks.discard(task)
        if not task.cancelled():
            task.exception()  # avoids "exception was never retrieved" for an abandoned task

    def _undo_late_join(self, endpoint_id: str, late_task: asyncio.Task[Any]) -> None:
        if late_task.cancelled() or late_task.exception() is not None:
            return
        log.warning("join completed after its deadline, detaching endpoint: endpoint=%s", endpoint_id[:12])
        task = asyncio.ensure_future(
            self._run_locked(endpoint_id, lambda: self._active_handler.leave(endpoint_id))
        )
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)


def _require_id(endpoint_id: str) -> str:
    if not endpoint_id:
        raise ValueError("EndpointID is empty")
    return endpoint_id


def _reply(body: object, status: int = 200) -> web.Response:
    return web.Response(
        status=status,
        text=json.dumps(body),
        content_type="application/vnd.docker.plugins.v1.2+json",
    )


def _listen(path: Path) -> socket.socket:
    """Return a listening socket that only root can ever have connected to.

    It is bound under a temporary name and renamed, so an existing socket is replaced atomically.
    """
    path.parent.mkdir(mode=0o755, parents=True, exist_ok=True)
    if path.exists() and not path.is_socket():
        raise FileExistsError(errno.EEXIST, "not a socket: remove it", str(path))
    if path.is_socket() and _is_served(path):
        raise OSError(errno.EADDRINUSE, "in use by another swarmpy daemon", str(path))
    temporary = path.with_name(f".{path.name}.{os.getpid()}")
    temporary.unlink(missing_ok=True)
    listener = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        listener.setblocking(False)
        listener.bind(str(temporary))
        temporary.chmod(0o600)
        listener.listen(128)
        temporary.replace(path)
    except OSError:
        listener.close()
        temporary.unlink(missing_ok=True)
        raise
    return listener


def _is_served(path: Path) -> bool:
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM) as probe:
        probe.settimeout(1.0)
        try:
            probe.connect(str(path))
        except ConnectionRefusedError, FileNotFoundError:
            return False
        except OSError:
            return True  # overloaded or slow, but in use
        return True
