"""One readiness probe over HTTP/1.1, HTTPS or h2c, from inside a container's network namespace.

The connection needs no route or firewall rule of the cluster, and the image needs no tools. Only the status
and a redirect's headers are read, within a limit on size.
"""

import asyncio
import os
import re
import socket
import ssl
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Protocol

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.model.route_probes import LOOP, Answer, Probe
from swarmpy.ports import NetworkError
lazy from swarmpy.adapters.linux.h2c_probe import Http2Exchange

MAX_BYTES = 256 * 1024
"""How much of a reply is read while looking for its status."""
CLOSED = Answer(error="the connection was closed")
REFUSED = Answer(error="connection refused")
EXITED = Answer(error="the container has exited")
NOT_HTTP = Answer(error="the reply is not HTTP/1.1: check the route's port and protocol")
NOT_TLS = Answer(error="the TLS handshake failed: if the port serves plain HTTP, remove protocol=https")
ONLY_TLS = Answer(error="the port speaks TLS: add protocol=https to the route")
HANDSHAKE_TIMEOUT = 1.0
"""Seconds for finding out whether a port speaks TLS. A plain server may wait for more."""
_STATUS_LINE = re.compile(rb"HTTP/1\.[01] ([1-9][0-9]{2})\s")
_STATUS_LINE_START = len(b"HTTP/1.1 200 ")
_REDIRECTS = (301, 302, 303, 307, 308)
_LOCATION = re.compile(rb"\nlocation:([^\n]*)", re.IGNORECASE)
_SET_COOKIE = re.compile(rb"\nset-cookie:", re.IGNORECASE)
_END_OF_HEAD = re.compile(rb"\n\r?\n")


class _Exchange(Protocol):
    def data_to_send(self) -> bytes: ...

    def receive(self, data: bytes) -> Answer | None: ...


async def ask(pid: int, probe: Probe) -> Answer:
    """Send `probe` from the network namespace of a process. There is no timeout."""
    try:
        async with _connected(pid, probe, tls=probe.protocol == "https") as (reader, writer):
            answer = await _exchange(reader, writer, probe)
    except NetworkError as error:
        return Answer(error=str(error)) if _is_running(pid) else EXITED
    except ssl.SSLError:
        return NOT_TLS
    except ConnectionRefusedError:
        return REFUSED
    except ConnectionResetError:
        answer = CLOSED
    except OSError as error:
        return Answer(error=os.strerror(error.errno).lower()) if error.errno else CLOSED
    # A TLS server answers a plain HTTP request by closing the connection, with an alert, or with status 400.
    is_doubtful = probe.protocol != "https" and answer.status in (0, 400)
    return ONLY_TLS if is_doubtful and await _speaks_tls(pid, probe) else answer


def _is_running(pid: int) -> bool:
    return os.path.exists(f"/proc/{pid}/ns/net")


async def _speaks_tls(pid: int, probe: Probe) -> bool:
    with suppress(NetworkError, OSError):  # TimeoutError is one
        async with asyncio.timeout(HANDSHAKE_TIMEOUT), _connected(pid, probe, tls=True):
            return True
    return False


@asynccontextmanager
async def _connected(
    pid: int, probe: Probe, *, tls: bool
) -> AsyncIterator[tuple[asyncio.StreamReader, asyncio.StreamWriter]]:
    family = socket.AF_INET6 if ":" in probe.address else socket.AF_INET
    with run_in_netns(f"/proc/{pid}/ns/net", socket.socket, family) as sock:
        sock.setblocking(False)
        await asyncio.get_running_loop().sock_connect(sock, (probe.address, probe.port))
        reader, writer = await asyncio.open_connection(sock=sock.dup())  # the transport closes its own
        try:
            if tls:
                await writer.start_tls(_accepting_any_certificate(), server_hostname=probe.host)
            yield reader, writer
        finally:
            writer.transport.abort()


def _accepting_any_certificate() -> ssl.SSLContext:
    """Return a TLS context that, like the proxy, verifies nothing.

    A task's certificate is usually self-signed, and names no address.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    return context


async def _exchange(reader: asyncio.StreamReader, writer: asyncio.StreamWriter, probe: Probe) -> Answer:
    exchange: _Exchange = Http2Exchange(probe) if probe.protocol == "h2c" else Http1Exchange(probe)
    received = 0
    while received < MAX_BYTES:
        writer.write(exchange.data_to_send())
        if not (data := await reader.read(MAX_BYTES)):
            return CLOSED
        if (answer := exchange.receive(data)) is not None:
            return answer
        received += len(data)
    return Answer(error="the reply has no status")


class Http1Exchange:
    """A GET request and the status of its response, without I/O."""

    def __init__(self, probe: Probe) -> None:
        headers = (("host", probe.host), *probe.headers, ("connection", "close"))
        lines = (f"GET {probe.path} HTTP/1.1", *(f"{name.title()}: {value}" for name, value in headers))
        self._request = "\r\n".join((*lines, "", "")).encode()
        self._probe = probe
        self._buffer = b""

    def data_to_send(self) -> bytes:
        """Return the bytes that have yet to be sent."""
        data = self._request
        self._request = b""
        return data

    def receive(self, data: bytes) -> Answer | None:
        """Return the answer, or None if it takes more data. Interim responses are skipped."""
        self._buffer += data
        while len(self._buffer) >= _STATUS_LINE_START:
            if not (line := _STATUS_LINE.match(self._buffer)):
                return NOT_HTTP
            status = int(line[1])
            if (status >= 200 or status == 101) and status not in _REDIRECTS:
                return Answer(status)
            if not (end := _END_OF_HEAD.search(self._buffer)):
                break
            if status in _REDIRECTS:
                return Answer(LOOP if self._leads_back(self._buffer[: end.end()]) else status)
            self._buffer = self._buffer[end.end() :]
        return None

    def _leads_back(self, head: bytes) -> bool:
        """Return whether a redirect leads back to the URL that a visitor would have requested.

        A redirect that sets a cookie does not count: with the cookie, the next request may get another
        answer.
        """
        location = _LOCATION.search(head)
        if location is None or _SET_COOKIE.search(head):
            return False
        sent = dict(self._probe.headers)
        scheme = sent.get("x-forwarded-proto", "http")
        target = sent.get("x-forwarded-prefix", "") + self._probe.path
        origin = f"{scheme}://{self._probe.host}"
        port = 443 if scheme == "https" else 80
        own = (target, origin + target, f"{origin}:{port}{target}")
        return location[1].strip().decode("latin-1") in own
