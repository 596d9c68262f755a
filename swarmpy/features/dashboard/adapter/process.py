"""Starts the web server, and makes its two sockets: the proxy's way to it, and its way to the daemon.

As a process of its own at a container's priority, it takes no time from the daemon's event loop, whatever its
clients send.
"""

import asyncio
import os
import shutil
import socket
import sys
from collections.abc import AsyncIterator, Callable, Set
from contextlib import AsyncExitStack, asynccontextmanager, suppress
from pathlib import Path

from swarmpy.adapters.linux import children
from swarmpy.features.dashboard.port import RunningServer
from swarmpy.model.haproxy import DASHBOARD_SOCKET
lazy from swarmpy.features.routes.adapter.proxy.process import proxy_user

CHILD = "swarmpy.features.dashboard.adapter.child"


class _Running:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        self._process = process

    def has_ended(self) -> bool:
        return self._process.returncode is not None

    def expect(self, digests: Set[str]) -> None:
        assert self._process.stdin is not None
        if not self._process.stdin.is_closing():  # uvloop raises RuntimeError if the child has exited
            self._process.stdin.write(" ".join(digests).encode() + b"\n")

    async def stop(self) -> None:
        with suppress(ProcessLookupError):
            self._process.kill()
        await self._process.wait()


class ChildServer:
    """Implements `WebServer`. It listens at `path`, in a directory that it has to itself."""

    def __init__(self, path: Path = Path(DASHBOARD_SOCKET)) -> None:
        self._path = path
        self._api_path = path.parent / "private" / "api.sock"

    @asynccontextmanager
    async def running(self, api: Callable[[], asyncio.Protocol]) -> AsyncIterator[RunningServer]:
        """Run the child during the block. It also ends when the daemon does, which closes its input."""
        async with AsyncExitStack() as stack:
            stack.callback(shutil.rmtree, self._path.parent, ignore_errors=True)
            with self._listen() as listener:
                server = await asyncio.get_running_loop().create_unix_server(api, self._api_path)
                stack.callback(server.close)
                process = await children.start(
                    children.BULK,
                    *(sys.executable, "-P", "-m", CHILD, str(listener.fileno()), self._api_path),
                    stdin=asyncio.subprocess.PIPE,
                    pass_fds=[listener.fileno()],
                )
            running = _Running(process)
            stack.push_async_callback(running.stop)
            yield running

    def _listen(self) -> socket.socket:
        """Return the child's socket. Only the proxy can reach it, so no client can avoid its `allow`."""
        directory = self._path.parent
        shutil.rmtree(directory, ignore_errors=True)
        directory.mkdir(mode=0o700)
        self._api_path.parent.mkdir(mode=0o700)
        listener = socket.create_server(str(self._path), family=socket.AF_UNIX)
        self._path.chmod(0o666)
        if os.geteuid() == 0:
            os.chown(directory, 0, proxy_user().pw_gid)
            directory.chmod(0o710)
        return listener
