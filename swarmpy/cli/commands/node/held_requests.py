"""Counts the requests that failed while a drain left their routes without a task."""

import json
import threading
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

from swarmpy.cli.format.human import escape_control
from swarmpy.cli.format.output import warn
from swarmpy.cli.format.progress import POLL_INTERVAL
from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client
from swarmpy.client.frames import read_lines

READ_INTERVAL = 2.0
"""Seconds between readings during a gap. A proxy keeps only its latest requests."""
MIN_WAIT_MS = 1000
"""A client that leaves sooner has only cancelled, and a task's error that comes sooner is its own."""
MARGIN = 1.0
"""Seconds by which a gap may have begun before it was seen."""


class HeldRequests:
    """Reads the access log of the services that a node's progress lists as `held`."""

    def __init__(self, client: Client) -> None:
        self._client = client
        self._since: dict[str, float] = {}
        """By service, when its present gap began, in the manager's seconds since the epoch."""
        self._read_at = 0.0
        self._failed = defaultdict[str, set[tuple[str, ...]]](set)
        self._warned: set[str] = set()

    def observe(self, status: dict[str, Any]) -> None:
        """Take note of the gaps that begin, and read the logs of those that last or have ended."""
        held = status.get("held", ())
        for name in self._since.keys() - held:
            self._read(name, self._since.pop(name))
        if held and status["time"] - self._read_at >= READ_INTERVAL:
            self._read_at = status["time"]
            self._read_open_gaps()
        for name in held:
            self._since.setdefault(name, status["time"] - MARGIN)

    @contextmanager
    def watching(self, node_id: str) -> Iterator[None]:
        """Observe the node's progress in the background, while the block uses another client."""
        stop = threading.Event()

        def watch() -> None:
            while not stop.wait(POLL_INTERVAL):
                with suppress(CommandError):  # the block reports an outage
                    self.observe(self._client.get(f"/swarmpy/v1/nodes/{node_id}/progress"))

        thread = threading.Thread(target=watch, daemon=True)
        thread.start()
        try:
            yield
        finally:
            stop.set()
        thread.join()

    def failures(self) -> list[str]:
        """Return a line for each service of which a request has failed."""
        self._read_open_gaps()
        return [
            f"{len(requests)} held request{'s' if len(requests) > 1 else ''} to service {name} failed: see "
            f"'swarmpy route logs {name}'. If a task needs that long to move, raise the route's hold-timeout"
            for name, requests in sorted(self._failed.items())
        ]

    def _read_open_gaps(self) -> None:
        for name, since in self._since.items():
            self._read(name, since)

    def _read(self, name: str, since: float) -> None:
        query = {"ref": name, "since": f"{since:.3f}"}
        try:
            lines = list(read_lines(self._client.stream("/swarmpy/v1/routes/logs", query)))
        except CommandError as error:
            self._warn(error.message)
            return
        for entry in map(json.loads, lines):
            if "error" in entry:
                self._warn(entry["error"])
            elif _has_failed(entry):
                self._failed[name].add((entry["node"], entry["time"], entry["request_id"]))

    def _warn(self, error: str) -> None:
        if error not in self._warned:
            self._warned.add(error)
            warn(escape_control(f"Warning: failed requests may go unnoticed: {error}"))


def _has_failed(entry: dict[str, Any]) -> bool:
    """Return whether the proxy refused the request, or it failed or was given up after a wait."""
    has_waited = entry["duration_ms"] >= MIN_WAIT_MS
    is_from_proxy = not entry["task"]
    if (entry["status"] or 0) >= 500:
        return bool(has_waited or is_from_proxy)
    has_left = entry["status"] is None or (entry["status"] == 400 and is_from_proxy)
    return bool(has_waited and has_left)
