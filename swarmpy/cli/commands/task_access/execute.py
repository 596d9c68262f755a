"""Handler for `swarmpy exec`. It uses Docker's exec routes, which the manager relays to the task's node."""

import os
import queue
import select
import signal
import socket
import termios
import threading
import time
import tty
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import islice

from swarmpy.cli.commands.task_access.connection import CHUNK_BYTES, container_path, upgrade
from swarmpy.cli.commands.task_access.unread_input import warning_of_unread_input
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import Client
from swarmpy.client.frames import split_frames

STDIN, STDOUT, STDERR = 0, 1, 2
EXIT_TIMEOUT = 5.0
"""Seconds for the Engine to record the exit code after the output has ended."""
_FATAL_SIGNALS = (signal.SIGTERM, signal.SIGHUP, signal.SIGQUIT)


def run(parsed: ParsedArgs) -> int:
    """Run a command in a task, and return its exit code."""
    reference, *command = parsed.args
    if command[0] == "--":
        del command[0]
    elif command[0].startswith("-"):
        raise CommandError(
            f"{command[0]} is not a command: options go before the service, "
            f"as in `{parsed.path} [OPTIONS] {reference} COMMAND`"
        )
    if not command:
        raise CommandError("no command: name one after the service")
    interactive = parsed.get_bool("interactive")
    terminal = parsed.get_bool("tty")
    if interactive and terminal and not os.isatty(STDIN):
        raise CommandError("the input device is not a TTY: leave out -t to pass a file or a pipe")
    client = Client(parsed.host)
    options = {"Tty": terminal, "ConsoleSize": _terminal_size() if terminal else None}
    config = {
        "Cmd": command,
        "Env": parsed.get_list("env"),
        "User": parsed.get_str("user"),
        "WorkingDir": parsed.get_str("workdir"),
        "AttachStdin": interactive,
        "AttachStdout": True,
        "AttachStderr": True,
    }
    created = client.call("POST", f"{container_path(client, reference)}/exec", config | options)
    path = f"/exec/{created['Id']}"
    with warning_of_unread_input(parsed), ExitStack() as stack:
        sock = stack.enter_context(upgrade(client, f"{path}/start", options)[0])
        if terminal:
            stack.enter_context(following_size(parsed.host, path))
        if terminal and interactive:
            stack.enter_context(raw_terminal())
        if interactive:
            threading.Thread(target=copy_input, args=(sock,), daemon=True).start()
        chunks = receive(sock)
        frames = ((STDOUT, chunk) for chunk in chunks) if terminal else _frames(client, path, chunks)
        for kind, data in frames:
            write(STDOUT if kind == STDOUT else STDERR, data)
    return _exit_code(client, path)


def receive(sock: socket.socket) -> Iterator[bytes]:
    """Yield a command's output until it ends."""
    with suppress(ConnectionResetError):  # the command ended without reading all of its input
        while data := sock.recv(CHUNK_BYTES):
            yield data


def _frames(client: Client, path: str, chunks: Iterator[bytes]) -> Iterator[tuple[int, bytes]]:
    """Yield (stream, data). The Engine's report of a command that did not start is moved to stderr.

    The Engine sends it on stdout, as one frame that ends with CRLF. A command's own output can look the same,
    but only a command that never started is finished without a process ID.
    """
    frames = split_frames(chunks)
    for kind, data in islice(frames, 1):
        state = client.get(f"{path}/json") if kind == STDOUT and data.endswith(b"\r\n") else {}
        never_started = state.get("Pid") == 0 and not state.get("Running") and state.get("ExitCode")
        yield (STDERR, data[:-2] + b"\n") if never_started else (kind, data)
    yield from frames


def write(descriptor: int, data: bytes) -> None:
    """Write all of `data`, even if another process has made the descriptor non-blocking."""
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:
            _wait_for(descriptor, select.POLLOUT)


def _read(descriptor: int) -> bytes:
    while True:
        try:
            return os.read(descriptor, CHUNK_BYTES)
        except BlockingIOError:
            _wait_for(descriptor, select.POLLIN)


def _wait_for(descriptor: int, event: int) -> None:
    poller = select.poll()
    poller.register(descriptor, event)
    poller.poll()


def copy_input(sock: socket.socket) -> None:
    """Send stdin, and then half-close the connection so that the command reads the end of its input."""
    with suppress(OSError):
        while data := _read(STDIN):
            sock.sendall(data)
    with suppress(OSError):
        sock.shutdown(socket.SHUT_WR)


def _exit_code(client: Client, path: str) -> int:
    """Return the exit code. A failure is not retried: the manager reports a broken session only once."""
    deadline = time.monotonic() + EXIT_TIMEOUT
    while (state := client.get(f"{path}/json")).get("Running") or state.get("ExitCode") is None:
        if time.monotonic() > deadline:
            raise CommandError("the session ended before the command did: it may still be running")
        time.sleep(0.05)
    return int(state["ExitCode"])


@contextmanager
def raw_terminal() -> Iterator[None]:
    """Put the terminal into raw mode for the block. A fatal signal ends the block, so that it is restored."""

    def leave(number: int, _frame: object) -> None:
        raise SystemExit(128 + number)

    saved = termios.tcgetattr(STDIN)
    handlers = {number: signal.signal(number, leave) for number in _FATAL_SIGNALS}
    try:
        tty.setraw(STDIN, termios.TCSADRAIN)  # keeps what was typed ahead
        yield
    finally:
        with suppress(termios.error):  # the terminal has hung up
            termios.tcsetattr(STDIN, termios.TCSANOW, saved)
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _terminal_size() -> tuple[int, int] | None:
    """Return (rows, columns), or None without a terminal."""
    for descriptor in (STDOUT, STDIN):
        with suppress(OSError):
            columns, rows = os.get_terminal_size(descriptor)
            return rows, columns
    return None


@contextmanager
def following_size(host: str, path: str) -> Iterator[None]:
    """Give the command's terminal the size of this one, now and whenever that changes."""
    client = Client(host)
    changes: queue.SimpleQueue[bool] = queue.SimpleQueue()  # safe to use in a signal handler

    def resize(last: tuple[int, int] | None) -> tuple[int, int] | None:
        if (size := _terminal_size()) and size != last:
            with suppress(CommandError):  # the command may have ended
                client.call("POST", f"{path}/resize", query={"h": str(size[0]), "w": str(size[1])})
                return size
        return last

    def follow(size: tuple[int, int] | None) -> None:
        while changes.get():
            size = resize(size)

    handler = signal.signal(signal.SIGWINCH, lambda *_: changes.put(True))
    # Engines before 23 ignore ConsoleSize.
    threading.Thread(target=follow, args=(resize(None),), daemon=True).start()
    try:
        yield
    finally:
        signal.signal(signal.SIGWINCH, handler)
        changes.put(False)
