"""`swarmpy ssh-relay`: the remote end of `-H ssh://`. Connects each channel to the daemon's socket."""

import grp
import os
import pwd
import socket
import sys
from contextlib import suppress
from threading import Thread

from swarmpy.cli.parser.definitions import ParsedArgs
from swarmpy.client.api import DEFAULT_HOST, socket_path
from swarmpy.client.errors import START_HINT, CommandError
from swarmpy.client.ssh.multiplexer import GREETING, Frame, Multiplexer, ProtocolError


def relay(parsed: ParsedArgs) -> int:
    """Serve the session on stdin and stdout until stdin ends."""
    path = socket_path(parsed.host or os.environ.get("SWARMPY_HOST") or DEFAULT_HOST)  # never a context
    if sys.stdin is None or sys.stdin.isatty():
        raise CommandError(
            "`swarmpy ssh-relay` is not for terminals: `swarmpy -H ssh://HOST` runs it on HOST"
        )
    # Not sys.stdout, whose flush at exit would abort if a channel's thread were still writing to it.
    sink = os.fdopen(os.dup(sys.stdout.fileno()), "wb")
    sink.write(GREETING)
    sink.flush()
    session = Multiplexer(sys.stdin.buffer, sink)

    def on_setup(kind: Frame, channel: int, _payload: bytes) -> None:
        if kind == Frame.OPEN:
            Thread(target=_open_channel, args=(session, channel, path), daemon=True).start()

    try:
        session.run(on_setup)
    except ProtocolError as error:
        raise CommandError(f"swarmpy ssh-relay: {error}") from None
    finally:
        session.close()
    return 0


def _open_channel(session: Multiplexer, channel: int, path: str) -> None:
    try:
        sock = _connect(path)
    except FileNotFoundError, ConnectionRefusedError:
        message = f"no swarmpy daemon is listening at {path}. Start it there with {START_HINT}."
        session.send(Frame.DAEMON_DOWN, channel, message.encode())
    except PermissionError:
        session.send(Frame.FAILED, channel, _explain_denial(path).encode())
    except OSError as error:
        session.send(Frame.FAILED, channel, f"cannot connect to {path}: {error.strerror or error}".encode())
    else:
        session.attach(channel, sock, announce=Frame.OPENED)


def _connect(path: str) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    try:
        sock.connect(path)
    except OSError:
        sock.close()
        raise
    return sock


def _explain_denial(path: str) -> str:
    """Say who may not use the socket, and which group to join."""
    user = str(os.geteuid())
    fix = "Log in as root, or start the daemon with `--group NAME` and join that group."
    with suppress(KeyError, OSError):
        user = pwd.getpwuid(os.geteuid()).pw_name
        if gid := os.stat(path).st_gid:
            group = grp.getgrgid(gid).gr_name
            fix = f"Join the group {group} (equivalent to root) there: `sudo usermod -aG {group} {user}`."
    return f"user {user} has no permission to use {path}. {fix}"
