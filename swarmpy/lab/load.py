"""HTTP load generator for published ports, with limits on rate, concurrency and request count.

Run `python -m swarmpy.lab.load [OPTIONS] HOST:PORT...` outside the cluster, on lab node c1. It prints
`sending` at startup. On SIGTERM, SIGINT or after the last request, it prints a JSON summary: requests sent,
failures, and the hosts, versions and client addresses seen in responses.

A response that is incomplete after --timeout is a failure. If the server closes a reused connection before
the first response byte, the request is retried once on a new connection (RFC 9112, section 9.3.1) and counted
as `reopened`, not as failed.
"""

import argparse
import http.client
import itertools
import json
import signal
import socket
import sys
import threading
import time
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

MAX_REPORTED_FAILURES = 20
"""Maximum number of failures listed individually."""


@dataclass(slots=True)
class LoadStats:
    """Thread-safe request statistics."""

    sent: int = 0
    failed: int = 0
    reopened: int = 0
    failures: list[dict[str, Any]] = field(default_factory=list)
    seen: dict[str, Counter[str]] = field(default_factory=dict)
    slowest: float = 0.0
    lock: threading.Lock = field(default_factory=threading.Lock)

    def record_success(self, body: str, seconds: float) -> None:
        """Record a response and count the KEY=VALUE pairs in its body."""
        with self.lock:
            self.sent += 1
            self.slowest = max(self.slowest, seconds)
            for word in body.split():
                key, equals, value = word.partition("=")
                if equals:
                    self.seen.setdefault(key, Counter())[value] += 1

    def record_reopen(self) -> None:
        """Record that a reused connection closed before the response started."""
        with self.lock:
            self.reopened += 1

    def record_failure(self, target: str, error: str, at: float, seconds: float) -> None:
        """Record a failed request."""
        with self.lock:
            self.sent += 1
            self.failed += 1
            if len(self.failures) < MAX_REPORTED_FAILURES:
                entry = {"target": target, "error": error, "at": round(at, 3), "seconds": round(seconds, 3)}
                self.failures.append(entry)

    def summary(self, started: float) -> dict[str, Any]:
        """Return the statistics as a JSON-serializable dict."""
        with self.lock:
            return {
                "sent": self.sent,
                "failed": self.failed,
                "reopened": self.reopened,
                "seconds": round(time.time() - started, 2),
                "slowest": round(self.slowest, 3),
                "failures": list(self.failures),
                "seen": {key: dict(counts) for key, counts in sorted(self.seen.items())},
            }


CLOSED_ERRORS = (http.client.RemoteDisconnected, ConnectionResetError, BrokenPipeError)
"""Errors raised when reusing a connection that the server closed while it was idle."""


class LoadGenerator:
    """Sends requests round-robin to the targets from several workers.

    With `keep_alive`, each worker reuses its connections until the server closes them.
    """

    def __init__(
        self,
        targets: list[str],
        *,
        timeout: float,
        rate: float,
        max_requests: int,
        keep_alive: bool,
        host: str = "",
    ) -> None:
        self._targets = itertools.cycle(targets)
        self._timeout = timeout
        self._max_requests = max_requests
        self._keep_alive = keep_alive
        self._headers = ({} if keep_alive else {"Connection": "close"}) | ({"Host": host} if host else {})
        self._interval = 1 / rate if rate else 0.0
        self._next_send_at = time.monotonic()
        self._issued = 0
        self._lock = threading.Lock()
        self.stats = LoadStats()
        self.stopped = threading.Event()

    def _next_target(self) -> str | None:
        """Wait for the rate limit and return the next target, or None when finished."""
        with self._lock:
            if self.stopped.is_set() or (self._max_requests and self._issued >= self._max_requests):
                return None
            self._issued += 1
            now = time.monotonic()
            wait = self._next_send_at - now
            self._next_send_at = max(self._next_send_at + self._interval, now - 1.0)
            target = next(self._targets)
        if wait > 0 and self.stopped.wait(wait):
            return None
        return target

    def run_worker(self) -> None:
        """Send requests until stopped or the request limit is reached."""
        idle_connections: dict[str, http.client.HTTPConnection] = {}
        while (target := self._next_target()) is not None:
            self._request(target, idle_connections)
        for connection in idle_connections.values():
            connection.close()

    def _request(self, target: str, idle_connections: dict[str, http.client.HTTPConnection]) -> None:
        at = time.time()
        started = time.monotonic()
        connection = idle_connections.pop(target, None)
        try:
            if connection is not None:
                try:
                    self._send(connection)
                except CLOSED_ERRORS:
                    self.stats.record_reopen()
                    connection.close()
                    connection = None
            if connection is None:
                connection = self._connect(target)
                self._send(connection)
            reply, body = self._read_response(connection)
            seconds = time.monotonic() - started
            if seconds > self._timeout:  # the socket timeout only bounds each individual read
                raise TimeoutError("response exceeded the timeout")
        except (OSError, http.client.HTTPException) as error:
            seconds = time.monotonic() - started
            self.stats.record_failure(target, f"{type(error).__name__}: {error}", at, seconds)
            if connection is not None:
                connection.close()
            return
        self.stats.record_success(body, seconds)
        if self._keep_alive and not reply.will_close:
            idle_connections[target] = connection
        else:
            connection.close()

    def _connect(self, target: str) -> http.client.HTTPConnection:
        return http.client.HTTPConnection(target, timeout=self._timeout)

    def _send(self, connection: http.client.HTTPConnection) -> None:
        """Send a request and wait for the first response byte. Raises one of `CLOSED_ERRORS` if the server
        closes first.
        """
        connection.request("GET", "/", headers=self._headers)
        if not connection.sock.recv(1, socket.MSG_PEEK):
            raise http.client.RemoteDisconnected("connection closed without a response")

    def _read_response(self, connection: http.client.HTTPConnection) -> tuple[http.client.HTTPResponse, str]:
        reply = connection.getresponse()
        body = reply.read().decode(errors="replace")
        if reply.status != 200:
            raise http.client.HTTPException(f"status {reply.status}")
        return reply, body


def build_parser() -> argparse.ArgumentParser:
    """Build the argument parser."""
    parser = argparse.ArgumentParser(
        prog="python -m swarmpy.lab.load", description="Send HTTP requests and count failures."
    )
    parser.add_argument("targets", nargs="+", metavar="HOST:PORT", help="targets, used round-robin")
    parser.add_argument("--workers", type=int, default=4, help="concurrent requests (%(default)s)")
    parser.add_argument(
        "--rate", type=float, default=100.0, help="requests per second, 0 for unlimited (%(default)s)"
    )
    parser.add_argument(
        "--requests", type=int, default=0, help="total requests, 0 for unlimited (%(default)s)"
    )
    parser.add_argument(
        "--timeout", type=float, default=5.0, help="response timeout in seconds (%(default)s)"
    )
    parser.add_argument("--until-eof", action="store_true", help="stop when stdin is closed")
    parser.add_argument("--keep-alive", action="store_true", help="reuse connections")
    parser.add_argument("--host", default="", help="the Host header, for a route")
    return parser


def main(argv: list[str] | None = None) -> int:
    """Run the load generator. Exits 0 even if requests failed; the summary reports them."""
    options = build_parser().parse_args(argv)
    load = LoadGenerator(
        options.targets,
        timeout=options.timeout,
        rate=options.rate,
        max_requests=options.requests,
        keep_alive=options.keep_alive,
        host=options.host,
    )
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, lambda *_: load.stopped.set())
    started = time.time()
    workers = [threading.Thread(target=load.run_worker, name=f"load-{n}") for n in range(options.workers)]
    for worker in workers:
        worker.start()
    print("sending", flush=True)
    if options.until_eof:
        # Not every namespace wrapper forwards signals, but EOF on stdin always arrives.
        sys.stdin.read()
        load.stopped.set()
    for worker in workers:
        worker.join()
    print(json.dumps(load.stats.summary(started)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
