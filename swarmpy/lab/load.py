"""A load generator: sends requests to published ports until told to stop, and counts what failed.

Run as `python -m swarmpy.lab.load [OPTIONS] HOST:PORT...` on a node outside the cluster (lab node c1).
Bounded in rate, workers and requests. It says `sending` when it begins. On SIGTERM, SIGINT or after the last
request it prints one JSON object: how many were sent, how many failed and how, which hosts, versions and
client addresses the answers named. An answer that is not complete after --timeout is a failure. A kept
connection that the server closed just as it was used again, before a byte of the answer, is none: the
request is sent once more on a new one, as every HTTP client does (RFC 9112, section 9.3.1), and counted as
`reopened`.
What belongs here: sending and counting. What does not: what is done to the cluster meanwhile.
"""

from __future__ import annotations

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
"""Failures that are described one by one."""


@dataclass(slots=True)
class LoadStats:
    """What happened so far; filled by several threads."""

    sent: int = 0
    failed: int = 0
    reopened: int = 0
    failures: list[dict[str, Any]] = field(default_factory=list)
    seen: dict[str, Counter[str]] = field(default_factory=dict)
    slowest: float = 0.0
    lock: threading.Lock = field(default_factory=threading.Lock)

    def record_success(self, body: str, seconds: float) -> None:
        """An answer: words of the form KEY=VALUE are counted."""
        with self.lock:
            self.sent += 1
            self.slowest = max(self.slowest, seconds)
            for word in body.split():
                key, equals, value = word.partition("=")
                if equals:
                    self.seen.setdefault(key, Counter())[value] += 1

    def record_reopen(self) -> None:
        """A kept connection ended before the answer began."""
        with self.lock:
            self.reopened += 1

    def record_failure(self, target: str, error: str, at: float, seconds: float) -> None:
        """A request without a good answer."""
        with self.lock:
            self.sent += 1
            self.failed += 1
            if len(self.failures) < MAX_REPORTED_FAILURES:
                entry = {"target": target, "error": error, "at": round(at, 3), "seconds": round(seconds, 3)}
                self.failures.append(entry)

    def summary(self, started: float) -> dict[str, Any]:
        """For people and for tests."""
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
"""What a connection that the server closed while it was idle answers the next request with."""


class LoadGenerator:
    """Workers that take turns at the targets. `keep`: each worker keeps its connections open and opens one
    anew only when the server closed it."""

    def __init__(
        self, targets: list[str], *, timeout: float, rate: float, max_requests: int, keep_alive: bool
    ) -> None:
        self._targets = itertools.cycle(targets)
        self._timeout, self._max_requests, self._keep_alive = timeout, max_requests, keep_alive
        self._interval = 1 / rate if rate else 0.0
        self._next_send_at = time.monotonic()
        self._issued = 0
        self._lock = threading.Lock()
        self.stats = LoadStats()
        self.stopped = threading.Event()

    def _next_target(self) -> str | None:
        """The next target, at its time; None when there is nothing more to do."""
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
        """Send until told to stop."""
        idle_connections: dict[str, http.client.HTTPConnection] = {}
        while (target := self._next_target()) is not None:
            self._request(target, idle_connections)
        for connection in idle_connections.values():
            connection.close()

    def _request(self, target: str, idle_connections: dict[str, http.client.HTTPConnection]) -> None:
        at, started = time.time(), time.monotonic()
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
            if seconds > self._timeout:  # each wait for a part of it was short enough
                raise TimeoutError("answered too late")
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
        """Send a request, and wait until its answer begins. Raises what is in CLOSED where none does."""
        connection.request("GET", "/", headers={} if self._keep_alive else {"Connection": "close"})
        if not connection.sock.recv(1, socket.MSG_PEEK):
            raise http.client.RemoteDisconnected("closed without an answer")

    def _read_response(self, connection: http.client.HTTPConnection) -> tuple[http.client.HTTPResponse, str]:
        reply = connection.getresponse()
        body = reply.read().decode(errors="replace")
        if reply.status != 200:
            raise http.client.HTTPException(f"status {reply.status}")
        return reply, body


def build_parser() -> argparse.ArgumentParser:
    """The command's options."""
    parser = argparse.ArgumentParser(
        prog="python -m swarmpy.lab.load", description="Send requests, count failures."
    )
    parser.add_argument("targets", nargs="+", metavar="HOST:PORT", help="asked in turn")
    parser.add_argument("--workers", type=int, default=4, help="requests under way at once (%(default)s)")
    parser.add_argument(
        "--rate", type=float, default=100.0, help="requests a second, 0 for no bound (%(default)s)"
    )
    parser.add_argument(
        "--requests", type=int, default=0, help="stop after so many, 0 for never (%(default)s)"
    )
    parser.add_argument("--timeout", type=float, default=5.0, help="seconds for an answer (%(default)s)")
    parser.add_argument("--until-eof", action="store_true", help="stop at the end of the input")
    parser.add_argument("--keep-alive", action="store_true", help="use connections more than once")
    return parser


def main(argv: list[str] | None = None) -> int:
    """See the file's charter. Exits 0 whatever failed: the summary tells."""
    options = build_parser().parse_args(argv)
    load = LoadGenerator(
        options.targets,
        timeout=options.timeout,
        rate=options.rate,
        max_requests=options.requests,
        keep_alive=options.keep_alive,
    )
    for signum in (signal.SIGTERM, signal.SIGINT):
        signal.signal(signum, lambda *_: load.stopped.set())
    started = time.time()
    workers = [threading.Thread(target=load.run_worker, name=f"load-{n}") for n in range(options.workers)]
    for worker in workers:
        worker.start()
    print("sending", flush=True)
    if options.until_eof:
        # Signals do not pass through every program that runs this one in another namespace; its end does.
        sys.stdin.read()
        load.stopped.set()
    for worker in workers:
        worker.join()
    print(json.dumps(load.stats.summary(started)))
    return 0


if __name__ == "__main__":
    sys.exit(main())
