"""The manager's end of one `RELAY` stream: receives a node's requests, and sends the guards' replies."""

import asyncio
import errno
import hashlib
import os
import tempfile
from collections.abc import Mapping
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO

import msgspec

from swarmpy.features.snapshots.adapter.restic.guard import FORBIDDEN, Guard, Reply, Upload
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model import decoding
from swarmpy.model.errors import ClusterError
from swarmpy.model.streams.snapshots import StorageRequest
from swarmpy.ports import Body, Stream

MAX_REQUESTS = 4
MAX_FILE_BYTES = 512 << 20
"""restic's packs have about 16 MiB, unless they hold the listing of a huge directory."""
FINISH_TIMEOUT = 60.0
"""Seconds for the files being stored when the stream ends. A lock among them must not be left behind."""


class Session:
    """`guards` are keyed by the first part of a request's path. Uploads wait in unnamed files in `spool`."""

    def __init__(self, stream: Stream, guards: Mapping[str, Guard], spool: Path) -> None:
        self._stream = stream
        self._guards = guards
        self._spool = spool
        self._slots = asyncio.Semaphore(MAX_REQUESTS)
        self._sending = asyncio.Lock()
        self._answers: dict[asyncio.Task[None], str] = {}
        """The requests in progress, with their methods."""

    async def run(self) -> None:
        """Serve requests until the stream ends or is malformed."""
        with suppress(ClusterError, msgspec.ValidationError):
            while True:
                await self._slots.acquire()
                request = decoding.convert((await self._stream.recv()).get("request"), StorageRequest)
                task = asyncio.create_task(self._answer(request, await self._receive()), name="gateway")
                self._answers[task] = request.method
                task.add_done_callback(self._answers.pop)
        for guard in self._guards.values():
            guard.access.ended.set()

    async def close(self) -> None:
        """Once `run` has ended, complete the uploads and remove the node's locks."""
        with suppress(TimeoutError, ResticError):  # the locks then go stale
            async with asyncio.timeout(FINISH_TIMEOUT):
                try:
                    if uploads := [task for task, method in self._answers.items() if method == "POST"]:
                        await asyncio.wait(uploads)
                finally:
                    for task in self._answers:
                        task.cancel()
                await asyncio.gather(*self._answers, return_exceptions=True)
                for guard in self._guards.values():
                    await guard.close()

    async def _receive(self) -> Upload | None:
        """Return the request's body, if it has one. Nothing reaches the storage before all of it is here."""
        if "end" in (message := await self._stream.recv()):
            return None
        digest = hashlib.sha256()

        def append(file: IO[bytes], data: bytes) -> None:
            if file.tell() + len(data) > MAX_FILE_BYTES:
                raise OSError(errno.EFBIG, os.strerror(errno.EFBIG))
            digest.update(data)
            file.write(data)
            file.flush()

        try:
            with ExitStack() as cleanup:
                file = cleanup.enter_context(await asyncio.to_thread(self._temporary_file))
                while "end" not in message:
                    await asyncio.to_thread(append, file, decoding.convert(message.get("data"), bytes))
                    message = await self._stream.recv()
                cleanup.pop_all()
        except OSError as error:
            for guard in self._guards.values():
                guard.access.error = f"cannot write a temporary file in {self._spool}: {error.strerror}"
            while "end" not in message:
                message = await self._stream.recv()
            return None  # the request is then refused
        return Upload(file, digest.hexdigest())

    def _temporary_file(self) -> IO[bytes]:
        self._spool.mkdir(mode=0o700, parents=True, exist_ok=True)
        return tempfile.TemporaryFile(dir=self._spool)

    async def _answer(self, request: StorageRequest, upload: Upload | None) -> None:
        key, _, path = request.path.removeprefix("/").partition("/")
        try:
            with suppress(ClusterError):  # the stream has ended
                if (guard := self._guards.get(key)) is None:
                    await self._send_head(request, FORBIDDEN)
                    complete = True
                else:
                    complete = await self._pass_on(guard, request, path, upload)
                await self._send({"id": request.id, "end": complete})
        finally:
            if upload is not None:
                upload.file.close()
            self._slots.release()

    async def _pass_on(self, guard: Guard, request: StorageRequest, path: str, upload: Upload | None) -> bool:
        """Send the reply's head and content, and return whether that is complete."""
        begun = False
        try:
            async with guard.answer(request.method, path, request.range, upload) as reply:
                begun = True
                await self._send_head(request, reply)
                if not isinstance(reply.content, bytes):
                    async for data in reply.content:
                        await self._send({"id": request.id, "data": data})
                elif reply.content and request.method == "GET":
                    await self._send({"id": request.id, "data": reply.content})
        except ResticError as error:
            guard.access.error = str(error)
            if not begun:
                await self._send_head(request, guard.failure)
            return not begun
        return True

    async def _send_head(self, request: StorageRequest, reply: Reply) -> None:
        await self._send({"id": request.id, "status": int(reply.status), "size": reply.size})

    async def _send(self, body: Body) -> None:
        async with self._sending:
            await self._stream.send(body)
