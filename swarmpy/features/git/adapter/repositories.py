"""`GitRepositories`: starts a sandbox for each poll (remote.py) and each checkout (sandbox.py)."""

import asyncio
import shutil
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from pathlib import Path

import msgspec

import swarmpy
from swarmpy.adapters.linux import children
from swarmpy.features.git.adapter.frames import LENGTH, MAX_FRAME_BYTES, frame
from swarmpy.features.git.adapter.jail import CPU_SECONDS, MAX_DATA_BYTES
from swarmpy.features.git.adapter.protocol import Reply, Request
from swarmpy.features.git.plan.remotes import Listing
from swarmpy.features.git.port import Checkout, LoadOptions
from swarmpy.model import decoding
from swarmpy.model.errors import ClusterError, InvalidArgument, Unavailable
from swarmpy.model.objects import GitRepository

LIST_TIMEOUT = 45.0
CHECKOUT_TIMEOUT = 600.0
_EXHAUSTED = f"it ran out of its {MAX_DATA_BYTES >> 20} MiB of memory or {CPU_SECONDS} s of CPU time"


class _Sandbox:
    def __init__(self, process: asyncio.subprocess.Process) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        assert process.stderr is not None
        self._input = process.stdin
        self._output = process.stdout
        self._errors = process.stderr

    def send(self, data: bytes) -> None:
        if not self._input.is_closing():
            self._input.write(frame(data))

    async def receive(self) -> bytes:
        try:
            (size,) = LENGTH.unpack(await self._output.readexactly(LENGTH.size))
            if size > MAX_FRAME_BYTES:
                raise InvalidArgument(f"what it holds exceeds {MAX_FRAME_BYTES >> 20} MiB: split it")
            return await self._output.readexactly(size)
        except asyncio.IncompleteReadError:
            lines = (await self._errors.read(1 << 16)).decode(errors="replace").splitlines()
            cause = lines[-1][:300] if lines else _EXHAUSTED
            raise InvalidArgument(f"the process that reads the repository failed: {cause}") from None

    async def ask[T](
        self, request: Request | tuple[GitRepository, bool, bool], reply: type[T], timeout: float
    ) -> T:
        self.send(msgspec.json.encode(request))
        try:
            async with asyncio.timeout(timeout):
                return decoding.from_json(await self.receive(), reply)
        except TimeoutError:
            raise Unavailable(f"the server did not finish its answer within {timeout:g} s") from None
        except msgspec.MsgspecError as error:
            raise InvalidArgument(f"it has a malformed value: {error}") from None

    async def context(self, index: int) -> AsyncIterator[bytes]:
        self.send(str(index).encode())
        while data := await self.receive():
            yield data

    async def drain(self) -> None:
        self._input.close()
        while await self._output.read(1 << 18):  # `wait` also waits for the pipes to close
            pass
        with suppress(ConnectionError):
            await self._input.wait_closed()


def _require(program: str) -> None:
    if shutil.which(program, path="/usr/local/bin:/usr/bin:/bin") is None:
        raise Unavailable(f"{program} is not installed: install it on every manager")


@asynccontextmanager
async def _sandbox(
    module: str, repository: GitRepository, priority: children.Priority
) -> AsyncIterator[_Sandbox]:
    _require("git")
    if not repository.url.startswith("https:"):
        _require("ssh")
    pipe = asyncio.subprocess.PIPE
    environment = {"PYTHONPATH": str(Path(swarmpy.__file__).parent.parent), "PYTHONUTF8": "1"}
    try:
        process = await children.start(
            priority,
            sys.executable,
            "-P",
            "-m",
            f"{__package__}.{module}",
            stdin=pipe,
            stdout=pipe,
            stderr=pipe,
            env=environment,
        )
    except OSError as error:
        raise Unavailable(f"cannot start a process for git: {error}") from None
    sandbox = _Sandbox(process)
    try:
        yield sandbox
    finally:
        if process.returncode is None:
            with suppress(ProcessLookupError):
                process.kill()
        await sandbox.drain()
        await process.wait()


class GitRepositories:
    """Implements `Repositories`."""

    async def list_branches(
        self, repository: GitRepository, *, with_default: bool = False, with_tags: bool = False
    ) -> Listing:
        """Ask for the branches."""
        try:
            async with _sandbox("remote", repository, children.BRIEF) as sandbox:
                return await sandbox.ask((repository, with_default, with_tags), Listing, LIST_TIMEOUT)
        except ClusterError as error:
            return Listing(error=error.message)

    @asynccontextmanager
    async def check_out(
        self, repository: GitRepository, commit: str, options: LoadOptions
    ) -> AsyncIterator[Checkout]:
        """Fetch and load a commit. If it uses files in Git LFS, do so again with those."""
        async with _checked_out(Request(repository, commit, options)) as checkout:
            if not (lfs_files := checkout.project.lfs_files):
                yield checkout
                return
        _require("git-lfs")
        async with _checked_out(Request(repository, commit, options, lfs_files)) as checkout:
            yield checkout


@asynccontextmanager
async def _checked_out(request: Request) -> AsyncIterator[Checkout]:
    async with _sandbox("sandbox", request.repository, children.BULK) as sandbox:
        reply = await sandbox.ask(request, Reply, CHECKOUT_TIMEOUT)
        if reply.project is None:
            raise Unavailable(f"cannot fetch the commit: {reply.listing.error}")
        yield Checkout(reply.project, sandbox.context)
