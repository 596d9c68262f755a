"""Mapping of errors to the HTTP statuses and messages that Docker clients expect.

Control plane errors get the prefix `rpc error: code = X desc = `, because clients match on parts of it.
Errors raised by the API itself do not.
"""

import logging
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from typing import Any

import msgspec
from aiohttp import web
from aiohttp.http_exceptions import HttpProcessingError

from swarmpy.model.errors import (
    AlreadyExists,
    ClusterError,
    FailedPrecondition,
    Internal,
    InvalidArgument,
    NotFound,
    OutOfSequence,
    PermissionDenied,
    Unavailable,
    Unimplemented,
    Unknown,
)

log = logging.getLogger("swarmpy.api")


HTTP_STATUS: dict[type[ClusterError], int] = {
    InvalidArgument: 400,
    NotFound: 404,
    AlreadyExists: 409,
    FailedPrecondition: 400,
    PermissionDenied: 403,
    Unimplemented: 501,
    Unknown: 500,
    OutOfSequence: 500,
    Unavailable: 503,
    Internal: 500,
}


class HttpError(Exception):
    """An error raised by the API itself, with an HTTP status and a message."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


def http_status(error: ClusterError) -> int:
    """Return the HTTP status for `error`; 500 for unknown types."""
    return next((HTTP_STATUS[kind] for kind in type(error).__mro__ if kind in HTTP_STATUS), 500)


def error_text(error: ClusterError) -> str:
    """Return the client-facing message for a control plane error."""
    if isinstance(error, Unavailable | Internal):
        return error.message
    return f"rpc error: code = {error.code} desc = {error.message}"


@contextmanager
def plain_errors(**statuses: int) -> Iterator[None]:
    """Convert ClusterError to HttpError without the RPC prefix. `statuses` overrides the status by error
    code.
    """
    try:
        yield
    except ClusterError as error:
        raise HttpError(statuses.get(error.code, http_status(error)), error.message) from error


def error_response(status: int, message: str) -> web.Response:
    """Return an error response in Docker's format."""
    # Text quoted from a request may contain an unpaired surrogate, which cannot be encoded.
    sanitized = message.encode("utf-8", "replace").decode()
    body = msgspec.json.encode({"message": sanitized}) + b"\n"
    return web.Response(status=status, body=body, content_type="application/json")


class ClientErrorLogAdapter(logging.LoggerAdapter[logging.Logger]):
    """Logger for the HTTP server that omits tracebacks for malformed client requests."""

    def exception(self, msg: object, *args: object, exc_info: Any = True, **kwargs: Any) -> None:
        """Log server errors with a traceback, and client protocol errors as one debug line."""
        if isinstance(exc_info, HttpProcessingError):
            self.debug("%s: %s", str(msg) % args, exc_info.message)
        else:
            super().exception(msg, *args, exc_info=exc_info, **kwargs)


async def error_middleware[R: web.Request](
    request: R, handler: Callable[[R], Awaitable[web.StreamResponse]]
) -> web.StreamResponse:
    """Call `handler` and convert its exceptions to error responses."""
    try:
        return await handler(request)
    except HttpError as error:
        return error_response(error.status, error.message)
    except ClusterError as rejection:
        return error_response(http_status(rejection), error_text(rejection))
    except web.HTTPRequestEntityTooLarge:
        return error_response(413, "request body too large: specs are limited to 2 MiB")
    except web.HTTPNotFound:
        return error_response(404, "page not found")
    except web.HTTPMethodNotAllowed as error:
        return error_response(405, f"method {error.method} is not allowed for this path")
    except web.HTTPException as error:
        return error_response(error.status, error.reason)
    except ConnectionResetError:
        raise  # the client disconnected mid-stream, so no response can be sent
    except Exception:
        log.exception("API request failed: method=%s path=%s", request.method, request.path)
        return error_response(500, "internal error in swarmpy: see the daemon log for details")
