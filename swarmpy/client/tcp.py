"""The client's end of `tcp://`: TLS to the first of several managers that answers, pinned by a user's token.

The token is sent only after the manager has proved that it holds the key of the root that the token pins.
"""

import io
import os
import re
import select
import socket
import ssl
import threading
import time
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from functools import cache
from typing import TYPE_CHECKING, NamedTuple

from swarmpy.client import contexts
from swarmpy.client.errors import CommandError, DaemonUnreachableError
from swarmpy.client.http1 import Response, send_request
from swarmpy.client.tls_connection import TlsConnection
from swarmpy.model import user_tokens

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

SCHEME, DEFAULT_PORT = "tcp://", 2376
CONNECT_TIMEOUT = 5.0
"""Seconds for a connection and its handshake, after which the next manager is tried."""
REUSE_SECONDS = 20.0
"""How long an idle connection is used again. Managers close it after 60 s."""
_ADDRESS = re.compile(
    r"(?:(?P<name>\w[\w-]{0,62}(?:\.\w[\w-]{0,62})*\.?)|\[(?P<ipv6>[0-9A-Fa-f.]*:[0-9A-Fa-f:.]+)\])"
    r"(?::(?P<port>[0-9]{1,5}))?/?",
    re.ASCII,
)


class Address(NamedTuple):
    """A manager's listener."""

    host: str
    port: int

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def parse_addresses(text: str) -> tuple[Address, ...]:
    """Parse `tcp://HOST[:PORT][,HOST[:PORT]...]`, where each may repeat the scheme. Raises CommandError."""
    found = []
    for part in text.split(","):
        match = _ADDRESS.fullmatch(part.strip().removeprefix(SCHEME))
        if match is None or not 0 < (port := int(match["port"] or DEFAULT_PORT)) < 65536:
            shown = "" if "@" in text or "SWMUSR" in text else f' "{text}"'  # it may hold a token
            raise CommandError(
                f"invalid daemon address{shown}: use tcp://HOST[:PORT], with commas between managers, "
                "and put the token in SWARMPY_TOKEN"
            )
        found.append(Address(match["name"] or match["ipv6"], port))
    return tuple(dict.fromkeys(found))


def managers_at(host: str) -> Managers:
    """Return the managers with the token in SWARMPY_TOKEN, or else their context's. Raises CommandError."""
    addresses = parse_addresses(host)
    if token := os.environ.get("SWARMPY_TOKEN", "").strip():
        return _shared(addresses, token, "SWARMPY_TOKEN")
    if (context := contexts.selected()) is not None and context.host == host:
        return _shared(addresses, context.token, "the context")
    raise CommandError(
        f"{host} needs a token: set SWARMPY_TOKEN to one from 'swarmpy user create', or use a context"
    )


@cache
def _shared(addresses: tuple[Address, ...], token: str, origin: str) -> Managers:
    try:
        return Managers(addresses, token)
    except ValueError as error:
        raise CommandError(f"invalid token in {origin}: {error}") from None


class _Reader(io.RawIOBase):
    """The incoming direction of a connection, as a file. Closing it closes the connection."""

    def __init__(self, tls: TlsConnection) -> None:
        self._tls = tls
        self._pending = memoryview(b"")

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
        pending = self._pending or memoryview(self._tls.receive())
        target = memoryview(buffer)
        size = min(len(target), len(pending))
        target[:size] = pending[:size]
        self._pending = pending[size:]
        return size

    def close(self) -> None:
        self._tls.sock.close()
        super().close()


class _Link:
    """A verified connection to one manager."""

    def __init__(self, address: Address, tls: TlsConnection) -> None:
        self.address = address
        self.tls = tls
        self.source = io.BufferedReader(_Reader(tls))
        self.used_at = 0.0

    def is_fresh(self) -> bool:
        """Return whether the idle connection can carry another request. It is readable once it is closed."""
        poller = select.poll()
        poller.register(self.tls.sock, select.POLLIN)
        return time.monotonic() - self.used_at < REUSE_SECONDS and not poller.poll(0)


class Managers:
    """Connections to a cluster's managers, beginning with the one that answered last. Thread-safe.

    Raises ValueError for a malformed token.
    """

    def __init__(self, addresses: tuple[Address, ...], token: str) -> None:
        self._addresses = addresses
        self._pin = user_tokens.pin_of(token)
        self._authorization = f"Bearer {token}"
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self._context.check_hostname, self._context.verify_mode = False, ssl.CERT_NONE  # the pin decides
        self._context.minimum_version = ssl.TLSVersion.TLSv1_3
        self._context.set_ecdh_curve("prime256v1")
        self._idle: list[_Link] = []

    @contextmanager
    def request(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes, timeout: float
    ) -> Iterator[tuple[socket.socket, Response]]:
        """Send a request, and yield its socket and response. Raises CommandError or OSError."""
        link, response = self._send(method, target, headers, body, timeout)
        try:
            yield link.tls.sock, response
        finally:
            if response.is_reusable:
                link.used_at = time.monotonic()
                self._idle.append(link)
            else:
                link.source.close()

    def connect(self, timeout: float) -> socket.socket:
        """Return a plain socket for one request, which gets the token. Raises CommandError or OSError."""
        if len(self._addresses) > 1:  # the request cannot be repeated, so find a manager that has a leader
            with self.request("HEAD", "/_ping", {}, b"", timeout):
                pass
        failures: list[str] = []
        if (link := next(filter(None, (self._open(one, failures) for one in self._addresses)), None)) is None:
            raise self._unreachable(failures)
        ours, theirs = socket.socketpair()
        threading.Thread(target=self._relay, args=(link, ours), daemon=True).start()
        theirs.settimeout(timeout)
        return theirs

    def _relay(self, link: _Link, plain: socket.socket) -> None:
        with link.source, plain, suppress(OSError):
            link.tls.sock.settimeout(None)
            with plain.makefile("rb", buffering=0) as source:
                request_line = source.readline()
            if request_line.endswith(b"\n"):
                link.tls.sendall(request_line + f"Authorization: {self._authorization}\r\n".encode())
                link.tls.relay(plain)

    def _send(
        self, method: str, target: str, headers: Mapping[str, str], body: bytes, timeout: float
    ) -> tuple[_Link, Response]:
        """Try each manager. A request that may have changed something is never repeated."""
        failures: list[str] = []
        headers = {**headers, "Authorization": self._authorization, "Connection": "keep-alive"}
        addresses = self._addresses
        for address in addresses:
            if (link := self._reuse(address) or self._open(address, failures)) is None:
                continue
            is_last = address == addresses[-1]
            try:
                link.tls.sock.settimeout(timeout)
                with suppress(ConnectionError):  # it refused the request early: read its reason
                    send_request(link.tls, method, target, headers, body)
                response = Response(link.source, method)
                if not response.header(user_tokens.RETRY_HEADER) or len(addresses) == 1:
                    self._addresses = (address, *(one for one in addresses if one != address))
                    return link, response
                failures.append(f"{address}: {response.error_message(response.read())}")
            except OSError as error:
                if is_last or method not in ("GET", "HEAD"):
                    link.source.close()
                    raise
                failures.append(f"{address}: {error}")
            link.source.close()
        raise self._unreachable(failures)

    def _reuse(self, address: Address) -> _Link | None:
        with suppress(IndexError):
            while (link := self._idle.pop()).address != address or not link.is_fresh():
                link.source.close()
            return link
        return None

    def _open(self, address: Address, failures: list[str]) -> _Link | None:
        """Return a connection to a manager of the token's cluster, or else add the reason to `failures`."""
        link = None
        try:
            sock = socket.create_connection(address, CONNECT_TIMEOUT)
            link = _Link(address, TlsConnection(sock, self._context, user_tokens.SERVER_NAME))
            if user_tokens.digest(link.tls.handshake()) == self._pin:
                return link
            reason = "it is not a manager of the token's cluster, so the token was not sent"
        except TimeoutError:
            reason = f"no answer within {CONNECT_TIMEOUT:g} s"
        except ssl.SSLError as error:
            reason = f"the TLS handshake failed ({error.reason})"
        except OSError as error:
            reason = error.strerror or str(error)
        if link is not None:
            link.source.close()
        failures.append(f"{address}: {reason}")
        return None

    def _unreachable(self, failures: list[str]) -> CommandError:
        return DaemonUnreachableError(
            SCHEME + ",".join(map(str, self._addresses)),
            "\n  ".join(["Cannot use any of the managers:", *failures])
            + "\nCheck the addresses, the firewall, and the cluster's 'swarmpy swarm update --api-port'.",
        )
