"""Requests that need a connection of their own: upgrades, and archives with their headers."""

import json
import socket
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPResponse
from typing import Any

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import ApiError, Client, path_segment

CHUNK_BYTES = 1 << 18


class _UnbufferedResponse(HTTPResponse):
    """A response that leaves the bytes after its head in the socket."""

    def __init__(self, sock: socket.socket) -> None:
        super().__init__(sock)
        self.fp.close()
        self.fp = sock.makefile("rb", buffering=0)  # type: ignore[assignment]  # read and readline suffice


def target_path(reference: str) -> str:
    """Return the API path of SERVICE[.SLOT] or a task."""
    return f"/swarmpy/v1/targets/{path_segment(reference)}"


def container_path(client: Client, reference: str) -> str:
    """Return the Docker API path of the container that the reference means now. Raises CommandError."""
    return f"/containers/{client.get(target_path(reference))['task']}"


def upgrade(client: Client, path: str, body: Any = None) -> tuple[socket.socket, HTTPResponse]:
    """POST a request that turns its connection into a byte stream. Raises CommandError."""
    data = b"" if body is None else json.dumps(body).encode()
    head = (
        f"POST {path} HTTP/1.1\r\nHost: swarmpy\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n"
        f"Content-Type: application/json\r\nContent-Length: {len(data)}\r\n\r\n"
    )
    with ExitStack() as on_error:
        sock = on_error.enter_context(client.open_socket())
        with _connection_errors(client), _UnbufferedResponse(sock) as response:
            sock.sendall(head.encode() + data)
            response.begin()
            if response.status != 101:
                raise api_error(response.status, response.fp.read())
        on_error.pop_all()
    return sock, response


@contextmanager
def request(
    client: Client, method: str, path: str, body: Iterator[bytes] | None = None
) -> Iterator[HTTPResponse]:
    """Send a request without a timeout, and yield its successful response. Raises CommandError."""
    connection = HTTPConnection("swarmpy")
    with client.open_socket() as connection.sock:
        with _connection_errors(client):
            with suppress(ConnectionError):  # the daemon rejected the request early: read its reason
                connection.request(method, path, body, {"Content-Type": "application/x-tar"} if body else {})
            response = connection.getresponse()
            if response.status >= 300:
                raise api_error(response.status, response.read())
        with response:
            yield response


def api_error(status: int, data: bytes) -> ApiError:
    """Return the error that a response's body describes."""
    try:
        return ApiError(status, str(json.loads(data)["message"]))
    except ValueError, KeyError, TypeError:
        return ApiError(status, data.decode(errors="replace").strip() or f"status {status}")


@contextmanager
def _connection_errors(client: Client) -> Iterator[None]:
    try:
        yield
    except (ConnectionError, HTTPException) as error:
        raise CommandError(f"lost the connection to the daemon at {client.host}: {error}") from None
