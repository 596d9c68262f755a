"""Translation of socket, TLS and HTTP errors into `TransportError` messages for the operator."""

import errno
import logging
import socket
import ssl
from typing import Any

import aiohttp
from aiohttp.http_exceptions import HttpProcessingError

from swarmpy.ports import TransportError, UntrustedPeerError


class HttpServerLogger(logging.LoggerAdapter[logging.Logger]):
    """The HTTP server's logger. Malformed requests are the client's fault and get no traceback."""

    def exception(self, msg: object, *args: object, exc_info: Any = True, **kwargs: Any) -> None:
        """Log a server error with its traceback, or a malformed request at debug level."""
        if isinstance(exc_info, HttpProcessingError):
            self.debug("%s: %s", str(msg) % args, exc_info.message)
        else:
            super().exception(msg, *args, exc_info=exc_info, **kwargs)


_TLS_ALERTS = (
    ("CERTIFICATE_EXPIRED", "this node's certificate has expired; rejoin the cluster"),
    ("UNKNOWN_CA", "this node's certificate was not issued by the remote cluster's CA"),
    ("BAD_CERTIFICATE", "this node's certificate was rejected"),
    ("CERTIFICATE_REVOKED", "this node's certificate was revoked"),
    ("CERTIFICATE_UNKNOWN", "this node's certificate was rejected"),
)

_NOT_TLS_MARKERS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE", "HTTP_REQUEST", "UNEXPECTED_MESSAGE")


def parse_address(address: str) -> tuple[str, int]:
    """Parse HOST:PORT or [IPv6]:PORT. Raise `TransportError` if it is malformed."""
    host, colon, port = address.rpartition(":")
    if host.startswith("[") and host.endswith("]"):
        host = host[1:-1]
    elif ":" in host:
        colon = ""
    if not colon or not port.isascii() or not port.isdigit() or int(port) > 65535:
        raise TransportError(f"invalid address {address!r}: use HOST:PORT, such as 10.0.0.1:2377")
    return host, int(port)


def dial_error(address: str, error: BaseException, timeout: float) -> TransportError:
    """Return the `TransportError` for a failure to connect to or communicate with `address`."""
    if isinstance(error, TimeoutError):
        return TransportError(
            f"{address} did not respond within {timeout:g} s: check the address, that the daemon is "
            "running, and that no firewall blocks the port"
        )
    if isinstance(error, aiohttp.ClientConnectorDNSError):
        return TransportError(
            f"cannot resolve {address}: no such host; check the spelling or use an IP address"
        )
    for cause in _cause_chain(error):
        message = _describe(address, cause)
        if _is_untrusted(cause):
            return UntrustedPeerError(message)
        if message:
            return TransportError(message)
    if isinstance(error, aiohttp.ServerDisconnectedError):
        return TransportError(f"{address} closed the connection before responding")
    return TransportError(f"the connection to {address} failed: {str(error) or type(error).__name__}")


def listen_error(listen: str, error: OSError) -> TransportError:
    """Return the `TransportError` for a failure to listen on `listen`."""
    if error.errno == errno.EADDRINUSE:
        reason = "the port is in use; stop the program that uses it or choose another with --listen-addr"
    elif error.errno == errno.EADDRNOTAVAIL:
        reason = "no interface on this host has that address"
    elif error.errno == errno.EACCES:
        reason = "ports below 1024 require privileges"
    elif isinstance(error, socket.gaierror):
        reason = "no such host"
    else:
        reason = error.strerror or str(error)
    return TransportError(f"cannot listen on {listen}: {reason}")


def _is_untrusted(error: BaseException) -> bool:
    if isinstance(error, ssl.SSLCertVerificationError):
        return True
    return isinstance(error, ssl.SSLError) and "UNKNOWN_CA" in _openssl_text(error)


def _openssl_text(error: ssl.SSLError) -> str:
    return str(error).upper().replace(" ", "_")


def _describe(address: str, error: BaseException) -> str:
    if isinstance(error, ssl.SSLCertVerificationError):
        # OpenSSL puts its reason in verify_message; swarmpy's own check uses the exception's message.
        reason = getattr(error, "verify_message", "") or str(error.args[0] if error.args else error)
        return f"{address} is not a manager of this cluster: {reason}"
    if isinstance(error, ssl.SSLError):
        text = _openssl_text(error)
        for alert, reason in _TLS_ALERTS:
            if alert in text:
                return f"{address} refused the connection: {reason}"
        if any(marker in text for marker in _NOT_TLS_MARKERS):
            return f"{address} does not speak TLS: is it the port of a swarmpy manager (2377)?"
        return f"the TLS connection to {address} failed: {error.reason or error}"
    if isinstance(error, OSError):
        if error.errno == errno.ECONNREFUSED:
            return f"connection refused by {address}: check the address and that the daemon is running"
        if error.errno in (errno.EHOSTUNREACH, errno.ENETUNREACH):
            return f"cannot connect to {address}: no route to host"
        if error.errno in (errno.ECONNRESET, errno.EPIPE):
            return f"{address} reset the connection; if this persists, it is rejecting this node"
    return ""


def _cause_chain(error: BaseException) -> list[BaseException]:
    causes: list[BaseException] = []
    queue: list[BaseException | None] = [error]
    seen: list[BaseException] = []
    while queue and len(seen) < 16:
        one = queue.pop(0)
        if one is None or one in seen:
            continue
        # aiohttp's TLS errors inherit from ssl's, but their text is only a dump of parameters.
        if not isinstance(one, aiohttp.ClientSSLError):
            causes.append(one)
        seen.append(one)
        queue += [one.__cause__, one.__context__, getattr(one, "os_error", None)]
        queue.append(getattr(one, "certificate_error", None))
    # Most specific first: certificate, then TLS, then socket errors.
    return sorted(causes, key=_specificity_rank)


def _specificity_rank(error: BaseException) -> int:
    if isinstance(error, ssl.SSLCertVerificationError):
        return 0
    return 1 if isinstance(error, ssl.SSLError) else 2
