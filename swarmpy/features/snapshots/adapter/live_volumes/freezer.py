"""Pauses containers for a limited time: `freezer.py ENGINE_SOCKET SECONDS|thaw CONTAINER...`.

It prints a line once all are paused, and last the seconds for which they were. It unpauses them when its
input ends, when the time is up, or when it gets a signal, so a daemon that hangs or is killed leaves nothing
frozen. The exit status tells whether they were all paused until the input ended. With `thaw`, it only
unpauses them.

Thawing does not depend on the Engine. That can be down, and version 20.10 blocks on a container for 30 s if
it was paused while an exec instance, such as a health check, was starting.

This is a script that imports only the standard library, so that it starts quickly.
"""

import json
import os
import select
import signal
import socket
import sys
import threading
import time
from contextlib import suppress
from pathlib import Path
lazy from typing import Any

TIMED_OUT, NOT_PAUSED = 3, 4
ANSWER_TIMEOUT = 1.0
"""Seconds for which a paused container waits for the Engine."""
EXEC_WAIT, EXEC_POLL_INTERVAL = 1.0, 0.02
"""Seconds to wait for exec instances that are starting."""
RETRY_INTERVAL, RETRY_PERIOD = 0.5, 3600.0
"""Seconds between attempts to unpause while the Engine fails, and for how long."""
CGROUPS = Path("/sys/fs/cgroup")
_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Container:
    """A container of the Engine at the socket `engine`."""

    def __init__(self, engine: str, key: str) -> None:
        self._engine = engine
        self._key = key
        self._switch: Path | None = None
        """The file that freezes its cgroup."""
        self.pausing = False
        self.paused_at = 0.0
        self.paused_for = 0.0

    def _request(self, method: str, path: str, timeout: float | None = None) -> tuple[int, bytes]:
        """Return the status and the body, or 0 if the Engine did not answer."""
        try:
            with socket.socket(socket.AF_UNIX) as connection, connection.makefile("rb") as stream:
                connection.settimeout(timeout)
                connection.connect(self._engine)
                connection.sendall(f"{method} {path} HTTP/1.0\r\nContent-Length: 0\r\n\r\n".encode())
                head, _, body = stream.read().partition(b"\r\n\r\n")
            return int(head.split()[1]), body
        except OSError, IndexError, ValueError:
            return 0, b""

    def _inspect(self, timeout: float | None = None) -> dict[str, Any] | None:
        """Return the container's details, which are empty if it is gone, or None without an answer."""
        status, body = self._request("GET", f"/containers/{self._key}/json", timeout)
        if status != 200:
            return {} if status == 404 else None
        details: dict[str, Any] = json.loads(body)
        self._switch = self._switch or self._find_switch(details["State"]["Pid"])
        return details

    def _find_switch(self, pid: int) -> Path | None:
        with suppress(OSError):
            for line in Path(f"/proc/{pid}/cgroup").read_text().splitlines():
                _, controllers, path = line.split(":", 2)
                above, found, below = path.partition(self._key)
                group = (above + found + below.partition("/")[0]).lstrip("/")
                name = "freezer.state" if controllers else "cgroup.freeze"
                if found and (switch := CGROUPS / controllers / group / name).exists():
                    return switch
        return None

    def set_frozen(self, *, frozen: bool) -> None:
        """Freeze or thaw its cgroup without the Engine."""
        if self._switch is not None:
            values = ("0", "1") if self._switch.name == "cgroup.freeze" else ("THAWED", "FROZEN")
            with suppress(OSError):
                self._switch.write_text(values[frozen])

    def await_execs(self) -> None:
        """Wait briefly until no exec instance is starting."""
        deadline = time.monotonic() + EXEC_WAIT
        while time.monotonic() < deadline:
            keys = (self._inspect() or {}).get("ExecIDs") or ()
            replies = (self._request("GET", f"/exec/{key}/json") for key in keys)
            if all(status != 200 or json.loads(body)["Pid"] for status, body in replies):
                return
            time.sleep(EXEC_POLL_INTERVAL)

    def pause(self) -> bool | None:
        """Pause the container.

        Return whether it is paused and the Engine still answers, or None if somebody else paused it.
        """
        self.pausing, self.paused_at = True, time.monotonic()
        status, body = self._request("POST", f"/containers/{self._key}/pause")
        self.pausing = False
        return None if b"already paused" in body else status == 204 and bool(self._inspect(ANSWER_TIMEOUT))

    def unpause(self) -> None:
        """Let the container continue at once, and keep trying until the Engine knows that too."""
        deadline = time.monotonic() + RETRY_PERIOD
        backoff = ANSWER_TIMEOUT / 2
        while time.monotonic() < deadline:
            fallback = threading.Timer(backoff, self.set_frozen, kwargs={"frozen": False})
            fallback.start()
            status, _ = self._request("POST", f"/containers/{self._key}/unpause")
            fallback.cancel()
            if status == 204:
                return
            self.set_frozen(frozen=False)
            time.sleep(backoff)
            while (details := self._inspect()) is None and time.monotonic() < deadline:
                time.sleep(RETRY_INTERVAL)
            if not details or not details["State"]["Paused"]:
                return
            self.set_frozen(frozen=True)  # the runtime refuses to resume what is not frozen
            backoff = min(2 * backoff, 4 * ANSWER_TIMEOUT)
        self.set_frozen(frozen=False)


def _say(line: str) -> None:
    with suppress(OSError):  # the daemon has died
        os.write(sys.stdout.fileno(), f"{line}\n".encode())


class _Freeze:
    """Has a thread for each container, so that a request that hangs keeps no other container paused."""

    def __init__(self, count: int) -> None:
        self._left = count
        self._lock = threading.Lock()
        self.failed = False
        self.over = threading.Event()

    def hold(self, container: Container) -> None:
        container.await_execs()
        paused = None if self.over.is_set() else container.pause()
        with self._lock:
            self._left -= 1
            self.failed |= not paused
            if not self._left or not paused:
                _say("failed" if self.failed else "frozen")
        if paused is not None:
            self.over.wait()
            container.unpause()
            container.paused_for = time.monotonic() - container.paused_at


def main(engine: str, seconds: str, *keys: str) -> int:
    """Freeze and thaw, and return the exit status."""
    if seconds == "thaw":
        for key in keys:
            Container(engine, key).unpause()
        return 0
    signals, wakeup = socket.socketpair()
    wakeup.setblocking(False)
    signal.set_wakeup_fd(wakeup.fileno())
    for number in _SIGNALS:
        signal.signal(number, lambda *_: None)
    events = select.poll()
    for source in (sys.stdin, signals):
        events.register(source, select.POLLIN)
    freeze = _Freeze(len(keys))
    containers = [Container(engine, key) for key in keys]
    threads = [threading.Thread(target=freeze.hold, args=(container,)) for container in containers]
    try:
        for thread in threads:
            thread.start()
        ready = [descriptor for descriptor, _ in events.poll(float(seconds) * 1000)]
    finally:
        freeze.over.set()
    for thread in threads:
        while thread.is_alive():
            thread.join(ANSWER_TIMEOUT)
            for container in containers:
                if container.pausing:  # the Engine may hang after it has frozen the cgroup
                    container.set_frozen(frozen=False)
    _say(f"{max(container.paused_for for container in containers):.6f}")
    if not ready:
        return TIMED_OUT
    return NOT_PAUSED if freeze.failed or signals.fileno() in ready else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
