"""HTTP client for the daemon, on this machine or over ssh: sequential requests, and streaming."""

from __future__ import annotations

import json
import os
import socket
from collections.abc import Iterator
from contextlib import suppress
from http.client import HTTPException, HTTPResponse
from typing import Any
from urllib.parse import quote, urlencode

from swarmpy.cli.format.daemon_errors import rewrite_docker_commands
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.unixhttp import UnixHTTPConnection

DEFAULT_HOST = "unix:///run/swarmpy/swarmpy.sock"
REQUEST_TIMEOUT = 60.0
"""Response timeout in seconds. The daemon's own timeout is 20 s, but a join may take the full 60 s."""
START_HINT = "systemctl start swarmpy, or `swarmpy daemon` as root"


class ApiError(CommandError):
    """An error response from the daemon, with its HTTP `status` and unmodified message `text`."""

    def __init__(self, status: int, text: str, details: dict[str, Any] | None = None) -> None:
        super().__init__(f"Error response from daemon: {rewrite_docker_commands(text)}")
        self.status = status
        self.text = text
        self.details = details or {}
        """The full JSON body."""


class DaemonUnreachableError(CommandError):
    """No daemon is listening at the address."""

    def __init__(self, host: str, message: str = "") -> None:
        super().__init__(
            message
            or f"Cannot connect to the swarmpy daemon at {host}. Is it running? Start it with {START_HINT}."
        )


def resolve_host(flag: str) -> str:
    """Return the daemon address from `flag`, SWARMPY_HOST or the default, in that order."""
    return flag or os.environ.get("SWARMPY_HOST", "") or DEFAULT_HOST


def is_remote(host: str) -> bool:
    """Return whether the -H value `host`, or else SWARMPY_HOST, names a daemon that is reached over ssh."""
    return resolve_host(host).startswith("ssh://")


def socket_path(host: str) -> str:
    """Return the path in `unix://PATH`. Raises CommandError for any other scheme."""
    scheme, separator, path = host.partition("://")
    if not separator and host.startswith("/"):
        return host
    if scheme != "unix" or not path:
        raise CommandError(
            f'invalid daemon address "{host}": swarmpy supports only unix sockets, here or through ssh; '
            "use unix:///path/to/swarmpy.sock or ssh://[USER@]HOST[:PORT]"
        )
    return path


def _new_connection(host: str, timeout: float) -> UnixHTTPConnection:
    if is_remote(host):
        from swarmpy.cli.ssh.tunnel import SshHTTPConnection

        return SshHTTPConnection(host, timeout)
    return UnixHTTPConnection(socket_path(host), timeout, "swarmpy")


class Client:
    """API client for one daemon. Not thread-safe. `timeout` is in seconds."""

    def __init__(self, host: str = "", *, timeout: float | None = None) -> None:
        self.host = resolve_host(host)
        self._timeout = timeout or REQUEST_TIMEOUT
        self._connection = _new_connection(self.host, self._timeout)

    def close(self) -> None:
        """Close the connection."""
        self._connection.close()

    def __del__(self) -> None:
        # Commands do not close their client, so close the socket here on every exit path.
        connection = getattr(self, "_connection", None)
        if connection is not None:
            connection.close()

    def open_socket(self) -> socket.socket:
        """Return a new blocking connection to the daemon, which the caller owns. Raises CommandError."""
        connection = _new_connection(self.host, self._timeout)
        try:
            connection.connect()
        except (FileNotFoundError, ConnectionRefusedError):
            raise DaemonUnreachableError(self.host) from None
        except OSError as error:
            raise CommandError(f"cannot connect to the swarmpy daemon at {self.host}: {error}") from None
        sock: socket.socket = connection.sock
        sock.settimeout(None)
        return sock

    def ping(self) -> None:
        """Check that the daemon responds. Raises DaemonUnreachableError, or CommandError if the socket does
        not serve HTTP.
        """
        self._read_body(self._send_request("GET", "/_ping", None, None, None))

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
        response = self._send_request(method, path, body, query, headers)
        data = self._read_body(response)
        if response.status >= 400:
            raise ApiError(response.status, _error_message(data, response), _error_details(data))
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
        self.ping()
        self._connection.close()
        self._connection.connect()
        self._connection.disable_timeout()
        try:
            with suppress(ConnectionError):  # the daemon rejected the request early: read its reason
                self._connection.request(
                    "POST",
                    f"{path}?{urlencode(query)}",
                    chunks,
                    {"Content-Type": content_type, **(headers or {})},
                )
            response = self._connection.getresponse()
        except (ConnectionError, HTTPException) as error:
            raise CommandError(f"lost the connection to the daemon at {self.host}: {error}") from None
        data = self._read_body(response)
        if response.status >= 400:
            raise ApiError(response.status, _error_message(data, response))
        return json.loads(data)

    def stream(
        self,
        path: str,
        query: dict[str, str],
        *,
        method: str = "GET",
        headers: dict[str, str] | None = None,
        keep_timeout: bool = False,
    ) -> Iterator[bytes]:
        """Yield the chunks of a streaming response as they arrive. Only `keep_timeout` limits the wait."""
        response = self._send_request(method, path, None, query, headers)
        if response.status >= 400:
            raise ApiError(response.status, _error_message(self._read_body(response), response))
        if not keep_timeout:
            self._connection.disable_timeout()
        while True:
            try:
                chunk = response.read1(65536)
            except (OSError, HTTPException) as error:
                raise CommandError(
                    f"lost the connection to the daemon at {self.host}: {str(error) or type(error).__name__}"
                ) from None
            if not chunk:
                return
            yield chunk

    def _send_request(
        self, method: str, path: str, body: Any, query: dict[str, str] | None, headers: dict[str, str] | None
    ) -> HTTPResponse:
        target = path + ("?" + urlencode(query) if query else "")
        data = None if body is None else json.dumps(body).encode()
        request_headers = {"Content-Type": "application/json"} if data is not None else {}
        request_headers.update(headers or {})
        is_new_connection = self._connection.sock is None
        try:
            self._connection.request(method, target, data, request_headers)
            return self._connection.getresponse()
        except (FileNotFoundError, ConnectionRefusedError):
            self._connection.close()
            raise DaemonUnreachableError(self.host) from None
        except PermissionError:
            hint = "run the command as root (sudo)" if os.geteuid() else "check the socket's owner and mode"
            raise CommandError(
                f"permission denied while connecting to the swarmpy daemon at {self.host}: {hint}"
            ) from None
        except TimeoutError:
            self._connection.close()
            raise CommandError(
                f"the daemon at {self.host} did not respond to {method} {path} within "
                f"{self._timeout:.0f} seconds; the request may still take effect"
            ) from None
        except (OSError, HTTPException) as error:
            self._connection.close()
            if not is_new_connection and method in ("GET", "HEAD"):
                # The daemon closed the idle connection. Reads are idempotent, so retry.
                return self._send_request(method, path, body, query, headers)
            raise CommandError(
                f"lost the connection to the daemon at {self.host} during {method} {path}: "
                f"{str(error) or type(error).__name__}"
            ) from None

    def _read_body(self, response: HTTPResponse) -> bytes:
        try:
            return response.read()
        except (OSError, HTTPException) as error:
            self._connection.close()
            raise CommandError(
                f"lost the connection to the daemon at {self.host}: {str(error) or type(error).__name__}"
            ) from None


def _error_message(data: bytes, response: HTTPResponse) -> str:
    """Extract the message from an error response."""
    try:
        message = json.loads(data)["message"]
    except (ValueError, KeyError, TypeError):
        message = data.decode(errors="replace")
    return str(message).strip() or f"{response.status} {response.reason}"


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
    return quote(reference, safe="")


def filter_query(pairs: list[tuple[str, str]]) -> dict[str, str]:
    """Encode --filter flags as query parameters."""
    if not pairs:
        return {}
    table: dict[str, dict[str, bool]] = {}
    for key, value in pairs:
        table.setdefault(key, {})[value] = True
    return {"filters": json.dumps(table)}
