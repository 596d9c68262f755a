"""Handler for `swarmpy port-forward`.

The task is chosen again for each connection, so forwarding continues when the task is replaced.
"""

import errno
import os
import re
import selectors
import socket
import struct
import sys
import threading
import time
from contextlib import ExitStack, suppress

from swarmpy.cli.commands.task_access.connection import CHUNK_BYTES, target_path, upgrade
from swarmpy.cli.format.output import echo, warn
from swarmpy.cli.parser.definitions import CommandError, ParsedArgs
from swarmpy.client.api import ApiError, Client

REPLACEMENT_TIMEOUT = 30.0
"""Seconds that a new connection waits while no task can be reached."""
RETRY_INTERVAL = 0.5
_PORTS = re.compile(r"(?:([0-9]{0,5}):)?([0-9]{1,5})")


def parse_ports(text: str) -> tuple[int, int]:
    """Parse [LOCAL:]REMOTE. An empty or zero LOCAL means any free port. Raises CommandError."""
    if match := _PORTS.fullmatch(text):
        remote = int(match[2])
        local = remote if match[1] is None else int(match[1] or 0)
        if local < 65536 and 0 < remote < 65536:
            return local, remote
    raise CommandError(
        f'invalid port "{text}": use REMOTE, LOCAL:REMOTE, or :REMOTE for any free local port, '
        "with TCP ports from 1 to 65535"
    )


def run(parsed: ParsedArgs) -> int:
    """Forward connections until interrupted."""
    reference = parsed.args[0]
    ports = [parse_ports(text) for text in parsed.args[1:]]
    client = Client(parsed.host)
    forwarder = _Forwarder(client, reference, client.get(target_path(reference))["name"])
    with ExitStack() as stack:
        selector = stack.enter_context(selectors.DefaultSelector())
        for local, remote in ports:
            for address in parsed.get_list("address") or ["127.0.0.1"]:
                selector.register(stack.enter_context(_listen(address, local)), selectors.EVENT_READ, remote)
        for key in selector.get_map().values():
            assert isinstance(key.fileobj, socket.socket)
            echo(f"Forwarding {_format(*key.fileobj.getsockname()[:2])} to {forwarder.task} port {key.data}")
        sys.stdout.flush()
        while True:
            for key, _ in selector.select():
                assert isinstance(key.fileobj, socket.socket)
                forwarder.accept(key.fileobj, key.data)


def _format(address: str, port: int) -> str:
    return f"[{address}]:{port}" if ":" in address else f"{address}:{port}"


def _listen(address: str, port: int) -> socket.socket:
    family = socket.AF_INET6 if ":" in address else socket.AF_INET
    try:
        return socket.create_server((address, port), family=family, backlog=socket.SOMAXCONN)
    except OSError as error:
        hint = "--address" if error.errno == errno.EADDRNOTAVAIL else "local port with LOCAL:REMOTE"
        reason = str(error.strerror).partition(" (")[0].lower()
        raise CommandError(
            f"cannot listen on {_format(address, port)}: {reason}; choose another {hint}"
        ) from None


class _Forwarder:
    """Forwards accepted connections, each with two threads. `task` is the name of the latest task."""

    def __init__(self, client: Client, reference: str, task: str) -> None:
        self._client = client
        self.task = task
        self._path = f"{target_path(reference)}/connect?session={os.urandom(8).hex()}"

    def accept(self, listener: socket.socket, port: int) -> None:
        try:
            local, _ = listener.accept()
        except OSError as error:  # such as too many open files
            warn(f"cannot accept a connection: {error.strerror}")
            time.sleep(RETRY_INTERVAL)
            return
        threading.Thread(target=self._forward, args=(local, port), daemon=True).start()

    def _forward(self, local: socket.socket, port: int) -> None:
        with local:
            try:
                remote = self._connect(port)
            except CommandError as error:
                warn(f"cannot forward a connection to port {port}: {error.message}")
                local.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))  # a reset
                return
            with remote:
                local.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                sending = threading.Thread(target=relay, args=(local, remote), daemon=True)
                sending.start()
                relay(remote, local)
                sending.join()

    def _connect(self, port: int) -> socket.socket:
        deadline = time.monotonic() + REPLACEMENT_TIMEOUT
        while True:
            try:
                remote, response = upgrade(self._client, f"{self._path}&port={port}")
                break
            except ApiError as error:
                if error.status != 503 or time.monotonic() > deadline:
                    raise
            time.sleep(RETRY_INTERVAL)
        previous = self.task
        self.task = response.getheader("X-Swarmpy-Task", self.task)
        if self.task != previous:
            warn(f"Now forwarding to {self.task}")
        return remote


def relay(source: socket.socket, sink: socket.socket) -> None:
    """Copy until the source ends or either side fails, and pass the end on as a half-close."""
    with suppress(OSError):
        while data := source.recv(CHUNK_BYTES):
            sink.sendall(data)
    with suppress(OSError):
        sink.shutdown(socket.SHUT_WR)
