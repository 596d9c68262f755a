"""Handler for `swarmpy run`: takes a one-off task through its steps, and connects it to this process."""

import os
import signal
import socket
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import ExitStack, contextmanager, suppress
from typing import Any

from swarmpy.cli.commands.task_access import execute
from swarmpy.cli.commands.task_access.connection import upgrade
from swarmpy.cli.commands.task_access.execute import STDERR, STDIN, STDOUT
from swarmpy.cli.format.output import warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client
from swarmpy.client.frames import split_frames
from swarmpy.client.outage import outlast_outage
lazy from swarmpy.features.oneoff.cli import undeployed

PATH = "/swarmpy/v1/one-offs"
POLL_INTERVAL = 0.15
QUIET_TIME = 3.0
"""Seconds before a wait is explained."""
RENEW_INTERVAL = 10.0
TIMEOUT = 60.0
"""Seconds to wait for the exit code after the output has ended."""
FORWARDED = (signal.SIGINT, signal.SIGTERM, signal.SIGQUIT, signal.SIGUSR1, signal.SIGUSR2)
MAX_INTERRUPTS = 3
"""After this many SIGINTs or SIGTERMs, the task is removed.

This is needed because the command runs as PID 1, which ignores the signals that it has no handler for.
"""


def run(parsed: ParsedArgs) -> int:
    """Run a one-off command, and return its exit code."""
    options = _options(parsed)
    client = Client(parsed.host)
    try:
        created = client.call("POST", PATH, options)
    except ApiError as error:
        if error.status != 404:
            raise
        name = undeployed.prepare(client, parsed)
        created = client.call("POST", PATH, options | {"Service": name, "Temporary": True})
    else:
        if parsed.has("compose-file") or parsed.has("compose-env-file"):
            warn(
                f"the files are not read, because {options['Service']} is deployed: the command gets its "
                "present image and variables. Deploy a change first, or set a variable with -e"
            )
    path = f"{PATH}/{created['id']}"
    for warning in created["warnings"]:
        warn(warning)
    with _leased(parsed.host, path):
        _wait_while("preparing", lambda: client.get(path))
        with upgrade(client, f"{path}/attach")[0] as sock:
            _run_attached(client, path, sock, stdin=options["Stdin"], terminal=options["Tty"])
        return _exit_code(client, path)


def _options(parsed: ParsedArgs) -> dict[str, Any]:
    reference, *command = parsed.args
    if command[:1] == ["--"]:
        del command[0]
    elif command and command[0].startswith("-") and not parsed.has("entrypoint"):
        raise CommandError(
            f"{command[0]} is not a command: options go before the service, and those for the image's "
            f"entrypoint after --, as in `{parsed.path} [OPTIONS] {reference} -- ARG`"
        )
    stdin, terminal = _streams(parsed)
    return {
        "Service": reference,
        "Args": command,
        "Entrypoint": parsed.get_list("entrypoint") if parsed.has("entrypoint") else None,
        "Env": parsed.get_list("env"),
        "User": parsed.get_str("user"),
        "Workdir": parsed.get_str("workdir"),
        "Stdin": stdin,
        "Tty": terminal,
        "NoVolumes": parsed.get_bool("no-volumes"),
        "Hold": parsed.get_bool("hold"),
    }


def _streams(parsed: ParsedArgs) -> tuple[bool, bool]:
    """Return whether the command gets standard input, and whether it gets a terminal. Raises CommandError."""
    if parsed.has("tty") and parsed.has("no-tty"):
        raise CommandError("--tty conflicts with --no-tty: use one of them")
    stdin = parsed.get_bool("interactive") if parsed.has("interactive") else not _is_in_background()
    if sys.__stdin__ is None:  # stdin was closed, so descriptor 0 may now be a connection to the daemon
        stdin = False
    terminal = stdin and os.isatty(STDIN) and os.isatty(STDOUT)
    if parsed.has("tty"):
        terminal = parsed.get_bool("tty")
    elif parsed.has("no-tty"):
        terminal = not parsed.get_bool("no-tty")
    if stdin and terminal and not os.isatty(STDIN):
        raise CommandError(
            "the input device is not a TTY: leave out -t to pass a file or a pipe, or add --interactive=false"
        )
    return stdin, terminal


def _is_in_background() -> bool:
    """Return whether reading the terminal would stop this process, as after `&` or under `timeout`."""
    try:
        return os.tcgetpgrp(STDIN) != os.getpgrp()
    except OSError:  # it is not the controlling terminal
        return False


@contextmanager
def _leased(host: str, path: str) -> Iterator[None]:
    """Keep the task for the block, and then remove it."""
    ended = threading.Event()

    def renew() -> None:
        while not ended.wait(RENEW_INTERVAL):
            with suppress(CommandError):  # the lease outlasts an election
                Client(host, timeout=RENEW_INTERVAL).call("POST", f"{path}/renew")

    threading.Thread(target=renew, daemon=True).start()
    try:
        yield
    finally:
        ended.set()
        with suppress(CommandError):  # it is gone already, or its lease expires
            Client(host, timeout=RENEW_INTERVAL).call("DELETE", path)


def _run_attached(client: Client, path: str, sock: socket.socket, *, stdin: bool, terminal: bool) -> None:
    """Start the command, and return when its output has ended."""
    output: Future[None] = Future()
    threading.Thread(target=_copy_output, args=(sock, terminal, output), daemon=True).start()
    _wait_while("ready", lambda: client.call("POST", f"{path}/start"))
    with ExitStack() as stack:
        stack.enter_context(_forwarding_signals(client.host, path))
        _wait_while("starting", lambda: client.get(path))
        if terminal:
            stack.enter_context(execute.following_size(client.host, path))
        if stdin:
            if terminal:
                stack.enter_context(execute.raw_terminal())
            threading.Thread(target=execute.copy_input, args=(sock,), daemon=True).start()
        output.result()


def _copy_output(sock: socket.socket, terminal: bool, outcome: Future[None]) -> None:
    chunks = execute.receive(sock)
    frames = ((STDOUT, chunk) for chunk in chunks) if terminal else split_frames(chunks)
    try:
        for kind, data in frames:
            execute.write(STDOUT if kind == STDOUT else STDERR, data)
    except (OSError, CommandError) as error:
        outcome.set_exception(error)
    else:
        outcome.set_result(None)


@contextmanager
def _forwarding_signals(host: str, path: str) -> Iterator[None]:
    interrupts = 0

    def forward(number: int, _frame: object) -> None:
        nonlocal interrupts
        if number in (signal.SIGINT, signal.SIGTERM):
            interrupts += 1
        if interrupts >= MAX_INTERRUPTS:
            raise CommandError("interrupted: the command is being stopped", 128 + number)
        name = signal.Signals(number).name
        try:
            Client(host).call("POST", f"{path}/kill", query={"signal": name})
        except CommandError as error:
            warn(f"{name} was not delivered: {error.message}")

    handlers = {number: signal.signal(number, forward) for number in FORWARDED}
    try:
        yield
    finally:
        for number, handler in handlers.items():
            signal.signal(number, handler)


def _wait_while(state: str, ask: Callable[[], Any]) -> None:
    """Repeat `ask` while the task is in `state`, and say why if that takes long. Raises CommandError."""
    explain_at = time.monotonic() + QUIET_TIME
    shown = ""
    while True:
        found = _progress(ask)
        if found["state"] != state:
            return
        if time.monotonic() > explain_at and found["message"] not in ("", shown):
            shown = found["message"]
            warn(f"Waiting: {shown}")
        time.sleep(POLL_INTERVAL)


def _progress(ask: Callable[[], Any]) -> Any:
    """Return the task's progress, outlasting an election. Raises CommandError if it has failed."""
    try:
        found = outlast_outage(ask, warn, "The task will be removed; the command may have run.")
    except ApiError as error:
        if error.status != 404:
            raise
        raise CommandError(
            "the task was removed because it lost its client, node, service or volume; the command may have "
            "run in part"
        ) from None
    if found["state"] == "failed":
        raise CommandError(f"the command did not finish: {found['message']}")
    return found


def _exit_code(client: Client, path: str) -> int:
    deadline = time.monotonic() + TIMEOUT
    while True:
        found = _progress(lambda: client.get(path))
        if found["delivered"] and found["state"] == "exited":
            return int(found["exit_code"])
        if not found["delivered"] or time.monotonic() >= deadline:
            break
        time.sleep(POLL_INTERVAL)
    raise CommandError("the connection to the command broke: it is stopped, and its output may be incomplete")
