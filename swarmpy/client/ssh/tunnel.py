"""The local end of `-H ssh://`: one ssh session for each address, shared by all connections of the process.

A connection is one end of a socket pair, so nothing listens on this machine and no file is created. If this
process is killed, ssh reads the end of its stdin, and the relay and ssh exit.
"""

import atexit
import itertools
import socket
import threading
from contextlib import suppress
from queue import Empty, SimpleQueue
from typing import IO

from swarmpy.client.errors import CommandError, ConnectionLostError, DaemonUnreachableError
from swarmpy.client.ssh.address import SshAddress
from swarmpy.client.ssh.command import start_ssh, stop_ssh, swarmpy_command, swarmpy_failure
from swarmpy.client.ssh.multiplexer import GREETING, GREETING_PREFIX, Frame, Multiplexer, ProtocolError

_MAX_BANNER_LINES = 1000
_MAX_BANNER_LINE = 4096
_LOST = (Frame.FAILED, b"the ssh connection was lost")

_tunnels: dict[SshAddress, Tunnel] = {}
_tunnels_lock = threading.Lock()


class Tunnel:
    """An ssh session that runs `swarmpy ssh-relay`. Thread-safe once `handshake` has returned."""

    def __init__(self, address: SshAddress, *, prompts: bool) -> None:
        self._address = address
        self._process = start_ssh(address, swarmpy_command(address, "ssh-relay"), prompts=prompts)
        assert self._process.stdin
        assert self._process.stdout
        self._source = self._process.stdout
        self._session = Multiplexer(self._source, self._process.stdin)
        self._numbers = itertools.count(1)
        self._opening: dict[int, SimpleQueue[socket.socket | tuple[Frame, bytes]]] = {}
        self.is_open = False
        atexit.register(self.close)

    def handshake(self) -> None:
        """Wait for the login, however long the user takes, and for the relay. Raises CommandError."""
        try:
            greeting = _read_greeting(self._source)
            if not greeting:
                raise swarmpy_failure(self._address, stop_ssh(self._process))
            if greeting != GREETING:
                raise CommandError(
                    f"swarmpy on {self._address.host} uses another version of the ssh relay protocol; "
                    "install the same version of swarmpy on both machines"
                )
        except BaseException:
            self.close()
            self._source.close()
            raise
        self.is_open = True
        threading.Thread(target=self._run, daemon=True).start()

    def connect(self, timeout: float | None) -> socket.socket:
        """Return a new blocking connection to the daemon. Raises CommandError."""
        number = next(self._numbers)
        answers = self._opening[number] = SimpleQueue()
        self._session.send(Frame.OPEN, number)
        try:
            answer = answers.get(timeout=timeout) if self.is_open else _LOST
        except Empty:
            answer = (Frame.FAILED, b"the connection to the daemon timed out")
        finally:
            del self._opening[number]
        if isinstance(answer, socket.socket):
            return answer
        message = f"logged in to {self._address.host}, but {answer[1].decode(errors='replace')}"
        if answer[0] == Frame.DAEMON_DOWN:
            raise DaemonUnreachableError(str(self._address), message)
        raise ConnectionLostError(message) if answer is _LOST else CommandError(message)

    def close(self) -> None:
        """End the session and wait for ssh to exit."""
        self._session.close()
        if self.is_open:
            stop_ssh(self._process)
        else:
            stop_ssh(self._process, grace=0)
        atexit.unregister(self.close)

    def _run(self) -> None:
        with suppress(ProtocolError, OSError), self._source:
            self._session.run(self._on_answer)
        self.is_open = False
        for answers in self._opening.copy().values():
            answers.put(_LOST)
        self.close()

    def _on_answer(self, kind: Frame, number: int, payload: bytes) -> None:
        answers = self._opening.get(number, SimpleQueue())
        if kind != Frame.OPENED:
            answers.put((kind, payload))
            return
        try:
            ours, theirs = socket.socketpair()
        except OSError as error:  # out of descriptors: only this connection fails
            answers.put((Frame.FAILED, f"this machine cannot open a socket: {error.strerror}".encode()))
            threading.Thread(target=self._abandon, args=(number,), daemon=True).start()
            return
        self._session.attach(number, ours)
        answers.put(theirs)

    def _abandon(self, number: int) -> None:
        self._session.send(Frame.STOP, number)
        self._session.send(Frame.EOF, number)


def _read_greeting(source: IO[bytes]) -> bytes:
    """Return the relay's greeting, or b"". Skips what the remote shell's startup files print before it."""
    for _ in range(_MAX_BANNER_LINES):
        line = source.readline(_MAX_BANNER_LINE)
        if not line or GREETING_PREFIX in line:
            return line[line.find(GREETING_PREFIX) :]
    return b""


def tunnel_to(address: SshAddress, *, prompts: bool = True) -> Tunnel:
    """Return the open tunnel to `address`, logging in if there is none. Raises CommandError.

    Only the first login may prompt. A later one, after a lost connection, would interrupt a running command.
    """
    with _tunnels_lock:
        tunnel = _tunnels.get(address)
        if tunnel is None or not tunnel.is_open:
            tunnel = _tunnels[address] = Tunnel(address, prompts=prompts and tunnel is None)
            tunnel.handshake()
        return tunnel


def connect(address: SshAddress, timeout: float) -> socket.socket:
    """Return a new connection to the daemon at `address`, with `timeout` set. Raises CommandError."""
    sock = tunnel_to(address).connect(timeout)
    sock.settimeout(timeout)
    return sock
