"""The readiness probe's exchange over HTTP/2 without TLS, including gRPC's health check."""

from h2 import events
from h2.connection import H2Connection
from h2.errors import ErrorCodes
from h2.exceptions import H2Error

from swarmpy.model.route_probes import Answer, Probe

NOT_H2C = Answer(error="the reply is not HTTP/2: check the route's port and protocol")
REFUSED = Answer(error="the request was refused")
_STREAM = 1
_EMPTY_MESSAGE = bytes(5)
"""A gRPC message without fields, which asks about the server as a whole."""
_SERVING = b"\x00\x00\x00\x00\x02\x08\x01"
"""The gRPC message HealthCheckResponse{status: SERVING}."""


class Http2Exchange:
    """A request and the status of its response, without I/O. A health check gives 200 or 503."""

    def __init__(self, probe: Probe) -> None:
        self._is_check = probe.is_grpc_check
        self._start = b""
        self._body = b""
        self._connection = H2Connection()
        self._connection.initiate_connection()
        headers = [
            (":method", "POST" if self._is_check else "GET"),
            (":scheme", "http"),
            (":authority", probe.host),
            (":path", probe.path),
            *probe.headers,
            *([("content-type", "application/grpc"), ("te", "trailers")] if self._is_check else []),
        ]
        self._connection.send_headers(_STREAM, headers, end_stream=not self._is_check)
        if self._is_check:
            self._connection.send_data(_STREAM, _EMPTY_MESSAGE, end_stream=True)

    def data_to_send(self) -> bytes:
        """Return the bytes that have yet to be sent."""
        return self._connection.data_to_send()

    def receive(self, data: bytes) -> Answer | None:
        """Return the answer, or None if it takes more data."""
        self._start = (self._start + data)[:5]
        if self._start == b"HTTP/":  # as a frame header, it would announce megabytes that never come
            return NOT_H2C
        try:
            received = self._connection.receive_data(data)
        except H2Error, ValueError:  # the latter for a header that is not UTF-8 or not a number
            return NOT_H2C
        return next(filter(None, map(self._on_event, received)), None)

    def _on_event(self, event: events.Event) -> Answer | None:
        match event:
            case events.ResponseReceived():
                status = dict(event.headers).get(b":status", b"")
                if not (len(status) == 3 and status.isdigit() and status >= b"200"):
                    return NOT_H2C
                if not self._is_check:
                    return Answer(int(status))
            case events.DataReceived():
                self._body += event.data
            case events.StreamEnded():
                return Answer(200 if self._body == _SERVING else 503)
            case events.StreamReset() if event.remote_reset and event.error_code != ErrorCodes.REFUSED_STREAM:
                # gRPC's C++ core rejects what is not a call in this way. Other libraries send 405 or 415.
                return Answer(503 if self._is_check else 400)
            case events.StreamReset() | events.ConnectionTerminated():
                return REFUSED
        return None
