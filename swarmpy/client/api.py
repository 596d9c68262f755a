"""HTTP client for the daemon, on this machine, over ssh or over TLS: requests, uploads and streams."""

import json
import os
import socket
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any
lazy from urllib.parse import quote

from swarmpy.client import contexts
from swarmpy.client.errors import (
    CommandError,
    ConnectionLostError,
    DaemonUnreachableError,
    RequestTimeoutError,
    error_reason,
    rewrite_docker_commands,
    without_rpc_prefix,
)
from swarmpy.client.http1 import ProtocolError, Response, send_request
lazy from swarmpy.client.ssh.address import parse_address
lazy from swarmpy.client.ssh.tunnel import connect
lazy from swarmpy.client.tcp import Managers, managers_at, parse_addresses

DEFAULT_HOST = "unix:///run/swarmpy/swarmpy.sock"
REQUEST_TIMEOUT = 60.0
"""Response timeout in seconds. The daemon's own timeout is 20 s."""
_UNRESERVED = frozenset("ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-._~")


class ApiError(CommandError):
    """An error response from the daemon, with its HTTP `status` and its message `text`."""

    def __init__(self, status: int, text: str, details: dict[str, Any] | None = None) -> None:
        text = without_rpc_prefix(text)
        super().__init__(f"Error response from daemon: {rewrite_docker_commands(text)}")
        self.status = status
        self.text = text
        self.reason = error_reason(status, text)
        self.details = details or {}
        """The full JSON body."""


def resolve_host(flag: str) -> str:
    """Return the daemon address from `flag`, SWARMPY_HOST, the context or the default, in that order.

    Raises CommandError for a token without an address: the local socket would ignore the token's limits.
    """
    if host := flag or os.environ.get("SWARMPY_HOST", ""):
        return host
    if context := contexts.selected():
        return context.host
    if os.environ.get("SWARMPY_TOKEN"):
        raise CommandError(
            "SWARMPY_TOKEN is set, but SWARMPY_HOST is not: set it to tcp://MANAGER:PORT, or unset "
            "SWARMPY_TOKEN to use this machine's daemon"
        )
    return DEFAULT_HOST


def is_ssh(host: str) -> bool:
    """Return whether the -H value `host`, or else its default, names a daemon that is reached over ssh."""
    return resolve_host(host).startswith("ssh://")


def is_tcp(host: str) -> bool:
    """Like `is_ssh`, for the managers' TLS listener."""
    return resolve_host(host).startswith("tcp://")


def is_remote(host: str) -> bool:
    """Like `is_ssh`, for either way to reach another machine."""
    return resolve_host(host).startswith(("ssh://", "tcp://"))


def socket_path(host: str) -> str:
    """Return the path in `unix://PATH`. Raises CommandError for any other scheme."""
    scheme, separator, path = host.partition("://")
    if not separator and host.startswith("/"):
        return host
    if scheme != "unix" or not path:
        raise CommandError(
            f'invalid daemon address "{host}": use unix:///path/to/swarmpy.sock, ssh://[USER@]HOST[:PORT] or '
            "tcp://HOST[:PORT]"
        )
    return path


def check_host(host: str) -> None:
    """Raise CommandError if `host` is not a daemon's address."""
    if is_tcp(host):
        parse_addresses(host)
    else:
        Client(host)


def _connect_unix(path: str, timeout: float) -> socket.socket:
    sock = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
    sock.settimeout(timeout)
    try:
        sock.connect(path)
    except OSError:
        sock.close()
        raise
    return sock


class Client:
    """API client for one daemon. `timeout` is in seconds."""

    def __init__(self, host: str = "", *, timeout: float | None = None) -> None:
        self.host = resolve_host(host)
        self._timeout = timeout or REQUEST_TIMEOUT
        self._managers: Managers | None = None
        self._connect = self._connector()

    def _connector(self) -> Callable[[float], socket.socket]:
        """Return a function that connects with a timeout. Raises CommandError for a bad address or token."""
        if is_tcp(self.host):
            self._managers = managers_at(self.host)
            return self._managers.connect
        if is_ssh(self.host):
            return partial(connect, parse_address(self.host))
        return partial(_connect_unix, socket_path(self.host))

    def open_socket(self) -> socket.socket:
        """Return a new blocking connection to the daemon, which the caller owns. Raises CommandError."""
        try:
            sock = self._connect(self._timeout)
        except FileNotFoundError, ConnectionRefusedError:
            raise DaemonUnreachableError(self.host) from None
        except OSError as error:
            raise CommandError(f"cannot connect to the swarmpy daemon at {self.host}: {error}") from None
        sock.settimeout(None)
        return sock

    def ping(self) -> None:
        """Check that the daemon responds. Raises DaemonUnreachableError, or CommandError if the socket does
        not serve HTTP.
        """
        with self._request("GET", "/_ping") as response:
            response.read()

    def get(self, path: str, **query: str) -> Any:
        """Send a GET request and return the decoded JSON."""
        return self.call("GET", path, query=query)

    def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        query: dict[str, str] | None = None,
        headers: dict[str, str] | None = None,
    ) -> Any:
        """Send a request and return the decoded JSON, or None for an empty body.

        Raises ApiError or DaemonUnreachableError.
        """
        headers, content = _with_json(headers, body)
        with self._request(method, path, query, headers, content) as response:
            data = response.read()
        if response.status >= 400:
            raise ApiError(response.status, response.error_message(data), _error_details(data))
        if not data.strip():
            return None
        try:
            return json.loads(data)
        except ValueError:
            raise CommandError(
                f"the response to {method} {path} from {self.host} is not JSON; check that this is the "
                "swarmpy daemon's socket"
            ) from None

    def upload(
        self,
        path: str,
        query: dict[str, str],
        chunks: Iterator[bytes],
        content_type: str,
        headers: dict[str, str] | None = None,
    ) -> Any:
        """POST a body of any length without a timeout, and return the decoded JSON. Raises as `call` does."""
        return json.loads(b"".join(self.upload_stream(path, query, chunks, content_type, headers)))

    def upload_stream(
        self,
        path: str,
        query: dict[str, str],
        chunks: Iterator[bytes],
        content_type: str,
        headers: dict[str, str] | None = None,
    ) -> Iterator[bytes]:
        """Like `upload`, but yield the chunks of the response as they arrive."""
        self.ping()
        headers = {"Content-Type": content_type, **(headers or {})}
        with self.open_socket() as sock, sock.makefile("rb") as source:
            try:
                with suppress(ConnectionError):  # the daemon rejected the request early: read its reason
                    send_request(sock, "POST", _target(path, query), headers, chunks)
                response = Response(source, "POST")
                if response.status >= 400:
                    raise ApiError(response.status, response.error_message(response.read()))
                yield from response.chunks()
            except (ConnectionError, ProtocolError) as error:  # other errors come from `chunks`
                raise self._lost(error) from None

    def stream(
        self,
        path: str,
        query: dict[str, str],
        *,
        method: str = "GET",
        headers: dict[str, str] | None = None,
        body: Any = None,
        keep_timeout: bool = False,
    ) -> Iterator[bytes]:
        """Yield the chunks of a streaming response as they arrive. Only `keep_timeout` limits the wait."""
        headers, content = _with_json(headers, body)
        with self._request(method, path, query, headers, content, keep_timeout=keep_timeout) as response:
            if response.status >= 400:
                raise ApiError(response.status, response.error_message(response.read()))
            yield from response.chunks()

    @contextmanager
    def _request(
        self,
        method: str,
        path: str,
        query: dict[str, str] | None = None,
        headers: dict[str, str] | None = None,
        body: bytes = b"",
        *,
        keep_timeout: bool = True,
    ) -> Iterator[Response]:
        """Send a request and yield its response. I/O errors become CommandError."""
        target = _target(path, query)
        response = None
        try:
            exchange = self._managers.request if self._managers else self._exchange
            with exchange(method, target, headers or {}, body, self._timeout) as (sock, response):
                if not keep_timeout and response.status < 400:
                    sock.settimeout(None)
                yield response
        except OSError as error:
            raise self._lost(error) if response else self._unanswered(error, f"{method} {path}") from None

    @contextmanager
    def _exchange(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes, timeout: float
    ) -> Iterator[tuple[socket.socket, Response]]:
        with self._connect(timeout) as sock, sock.makefile("rb") as source:
            send_request(sock, method, target, headers, body)
            yield sock, Response(source, method)

    def _unanswered(self, error: OSError, request: str) -> CommandError:
        if isinstance(error, FileNotFoundError | ConnectionRefusedError):
            return DaemonUnreachableError(self.host)
        if isinstance(error, PermissionError):
            hint = "run the command as root (sudo)" if os.geteuid() else "check the socket's owner and mode"
            return CommandError(
                f"permission denied while connecting to the swarmpy daemon at {self.host}: {hint}"
            )
        if isinstance(error, TimeoutError):
            return RequestTimeoutError(
                f"the daemon at {self.host} did not respond to {request} within "
                f"{self._timeout:.0f} seconds; the request may still take effect"
            )
        return self._lost(error, f" during {request}")

    def _lost(self, error: OSError, when: str = "") -> CommandError:
        reason = str(error) or type(error).__name__
        return ConnectionLostError(f"lost the connection to the daemon at {self.host}{when}: {reason}")


def _escape(text: str) -> str:
    """Percent-encode text. Most needs none of that, and urllib is slow to import."""
    return text if _UNRESERVED.issuperset(text) else quote(text, safe="")


def _target(path: str, query: Mapping[str, str] | None) -> str:
    if not query:
        return path
    return f"{path}?" + "&".join(f"{_escape(key)}={_escape(str(value))}" for key, value in query.items())


def _with_json(headers: dict[str, str] | None, body: Any) -> tuple[dict[str, str] | None, bytes]:
    """Return the headers and the content of a request whose body is JSON, or None."""
    if body is None:
        return headers, b""
    return {"Content-Type": "application/json", **(headers or {})}, json.dumps(body).encode()


def _error_details(data: bytes) -> dict[str, Any]:
    try:
        body = json.loads(data)
    except ValueError:
        return {}
    return body if isinstance(body, dict) else {}


def path_segment(reference: str) -> str:
    """Escape `reference` as a URL path segment. Raises CommandError if it is empty, as that would select
    another route.
    """
    if not reference:
        raise CommandError("invalid name or ID: value is empty")
    return _escape(reference)


def filter_query(pairs: list[tuple[str, str]]) -> dict[str, str]:
    """Encode --filter flags as query parameters."""
    if not pairs:
        return {}
    table: dict[str, dict[str, bool]] = {}
    for key, value in pairs:
        table.setdefault(key, {})[value] = True
    return {"filters": json.dumps(table)}
