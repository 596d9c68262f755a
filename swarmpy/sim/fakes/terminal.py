"""Runs the real CLI in virtual time.

The CLI blocks, so each command has a thread. That thread and the event loop take turns and never run at once,
which keeps a seed deterministic: whenever the command sleeps or uses its socket, the loop does that for it.
"""

import asyncio
import io
import sys
import tempfile
import threading
import time
from collections.abc import Awaitable, Callable, Generator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from queue import SimpleQueue
from typing import Any, Self, override
from unittest.mock import patch

from swarmpy.cli.main import main
from swarmpy.client import api
from swarmpy.features.stacks.cli import git
from swarmpy.sim.fakes.api import Connection
from swarmpy.sim.runtime.clock import SimClock

HOST = "unix:///simulated"
MIN_SLEEP = 1.0
"""Seconds. Commands that poll five times a second would take a third of a run's CPU time."""

type Connect = Callable[[], Awaitable[Connection]]
"""Opens a connection to a daemon. Raises ConnectionRefusedError."""


@dataclass(frozen=True, slots=True)
class Output:
    """A command's exit code, and what it printed on stdout and stderr."""

    code: int
    text: str


class _Abandoned(BaseException):
    """Unwinds a command whose simulation has ended."""


class _Command(threading.Thread):
    """A blocking function, which hands each wait to the event loop."""

    def __init__(self, work: Callable[[], int], clock: SimClock, connect: Connect) -> None:
        super().__init__(daemon=True)
        self.clock = clock
        self.connect = connect
        self._work = work
        self._waits = SimpleQueue[Callable[[], Awaitable[Any]] | int | BaseException]()
        """What the thread waits for, and in the end its result."""
        self._answers = SimpleQueue[Any]()
        self._is_abandoned = False

    @override
    def run(self) -> None:
        try:
            self._answers.get()
            self._waits.put(self._work())
        except BaseException as error:
            self._waits.put(error)

    def wait_for[T](self, action: Callable[[], Awaitable[T]]) -> T:
        """In the thread, have the loop run `action`."""
        if self._is_abandoned:
            raise _Abandoned
        self._waits.put(action)
        answer: T | BaseException = self._answers.get()
        if isinstance(answer, BaseException):
            raise answer
        return answer

    async def drive(self, stdin: io.TextIOWrapper, stdout: io.TextIOWrapper) -> int:
        """On the loop, run the function to its end."""

        def resume(answer: object) -> Callable[[], Awaitable[Any]] | int | BaseException:
            streams = sys.stdin, sys.stdout, sys.stderr
            sys.stdin, sys.stdout, sys.stderr = stdin, stdout, stdout
            try:
                self._answers.put(answer)
                return self._waits.get()
            finally:
                sys.stdin, sys.stdout, sys.stderr = streams

        self.start()
        step = resume(None)
        while callable(step):
            try:
                answer = await step()
            except OSError as error:
                answer = error
            except BaseException:
                self._is_abandoned = True
                resume(_Abandoned())
                raise
            step = resume(answer)
        if isinstance(step, BaseException):
            raise step
        return step


class _Socket(io.RawIOBase):
    """The part of a blocking socket that the API client uses."""

    def __init__(self, _path: str, timeout: float | None) -> None:
        command = threading.current_thread()
        assert isinstance(command, _Command)
        self._command = command
        self._timeout = timeout
        self._connection = command.wait_for(command.connect)

    def settimeout(self, timeout: float | None) -> None:
        self._timeout = timeout

    def sendall(self, data: bytes) -> None:
        async def send() -> None:
            self._connection.send(data)

        self._command.wait_for(send)

    def makefile(self, _mode: str) -> io.BufferedReader[Self]:
        return io.BufferedReader(self)

    @override
    def readable(self) -> bool:
        return True

    @override
    def readinto(self, buffer: Any) -> int:
        size = len(buffer)
        data = self._command.wait_for(lambda: asyncio.wait_for(self._connection.receive(size), self._timeout))
        buffer[: len(data)] = data
        return len(data)

    @override
    def __exit__(self, *_: object) -> None:
        async def close() -> None:
            self._connection.close()

        self._command.wait_for(close)


_IN_VIRTUAL_TIME: dict[str, Callable[..., Any]] = {
    "monotonic": lambda command: command.clock.monotonic(),
    "time": lambda command: command.clock.now() / 1e9,
    "time_ns": lambda command: command.clock.now(),
    "sleep": lambda command, seconds: command.wait_for(
        partial(asyncio.sleep, seconds and max(seconds, MIN_SLEEP))
    ),
}


def _dispatch(real: Callable[..., Any], simulated: Callable[..., Any], *args: Any) -> Any:
    thread = threading.current_thread()
    return simulated(thread, *args) if isinstance(thread, _Command) else real(*args)


@contextmanager
def simulated_clients() -> Generator[None]:
    """Within the block, give commands virtual time and simulated sockets, in a folder without git."""
    with ExitStack() as stack:
        for name, simulated in _IN_VIRTUAL_TIME.items():
            stack.enter_context(patch.object(time, name, partial(_dispatch, getattr(time, name), simulated)))
        stack.enter_context(patch.object(api, "_connect_unix", _Socket))
        stack.enter_context(patch.object(git, "_git", lambda *_: b""))
        yield


async def _run(work: Callable[[], int], clock: SimClock, connect: Connect, stdin: bytes) -> Output:
    printed = io.BytesIO()
    with (
        tempfile.TemporaryFile("w+", encoding="utf-8") as file,
        io.TextIOWrapper(printed, "utf-8", write_through=True) as stdout,
    ):
        file.buffer.write(stdin)
        file.seek(0)
        code = await _Command(work, clock, connect).drive(file, stdout)
        return Output(code, printed.getvalue().decode())


async def run_command(words: list[str], clock: SimClock, connect: Connect, stdin: bytes = b"") -> Output:
    """Run `swarmpy WORDS`, within `simulated_clients`."""
    return await _run(partial(main, ["--host", HOST, *words]), clock, connect, stdin)


async def get(path: str, clock: SimClock, connect: Connect) -> Any:
    """Return the JSON at a path of the API, within `simulated_clients`. Raises CommandError."""
    replies = []

    def request() -> int:
        replies.append(api.Client(HOST).get(path))
        return 0

    await _run(request, clock, connect, b"")
    return replies[0]
