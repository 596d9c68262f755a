"""Pauses containers for a limited time: `freezer.py ENGINE_SOCKET SECONDS CONTAINER...`.

It prints a line once all are paused. It unpauses them when its input has a line or ends, when the time is up,
or when it gets a signal, so a daemon that hangs or is killed leaves nothing frozen. The exit status tells
whether they were all paused until the line came.

This is a script that imports only the standard library, so that it starts quickly.
"""

from __future__ import annotations

import select
import signal
import socket
import sys
import threading
import time

TIMED_OUT, NOT_PAUSED = 3, 4
RETRY_INTERVAL, RETRY_PERIOD = 0.5, 3600.0
"""Seconds between attempts to unpause while the Engine fails, and for how long."""
_SIGNALS = {signal.SIGINT, signal.SIGTERM, signal.SIGHUP}


def _post(engine: str, path: str) -> tuple[int, bytes]:
    """Return the status and the whole response, or 0 if the Engine did not answer."""
    try:
        with socket.socket(socket.AF_UNIX) as connection:
            connection.connect(engine)
            connection.sendall(f"POST {path} HTTP/1.0\r\nHost: docker\r\nContent-Length: 0\r\n\r\n".encode())
            with connection.makefile("rb") as stream:
                response = stream.read()
        return int(response.split()[1]), response
    except (OSError, IndexError, ValueError):
        return 0, b""


def unpause(engine: str, container: str) -> bool:
    """Unpause a container, and return whether it is no longer paused."""
    status, response = _post(engine, f"/containers/{container}/unpause")
    return status in (204, 404, 409) or b"not paused" in response or b"not running" in response


class _Freeze:
    """Has a thread for each container, so that a request that hangs keeps no other container paused."""

    def __init__(self, engine: str, count: int) -> None:
        self._engine, self._left, self._lock = engine, count, threading.Lock()
        self.failed = False
        self.over = threading.Event()

    def hold(self, container: str) -> None:
        status, response = _post(self._engine, f"/containers/{container}/pause")
        with self._lock:
            self._left -= 1
            self.failed |= status != 204
            if not self._left:
                try:
                    print("failed" if self.failed else "frozen", flush=True)  # noqa: T201  read by the daemon
                except OSError:
                    self.failed = True
        if b"already paused" in response:  # by somebody else
            return
        self.over.wait()
        deadline = time.monotonic() + RETRY_PERIOD
        while not unpause(self._engine, container) and time.monotonic() < deadline:
            time.sleep(RETRY_INTERVAL)


def main(engine: str, seconds: str, *containers: str) -> int:
    """Freeze and thaw, and return the exit status."""
    signals, wakeup = socket.socketpair()
    wakeup.setblocking(False)
    signal.set_wakeup_fd(wakeup.fileno())
    for number in _SIGNALS:
        signal.signal(number, lambda *_: None)
    events = select.poll()
    for source in (sys.stdin, signals):
        events.register(source, select.POLLIN)
    freeze = _Freeze(engine, len(containers))
    try:
        for container in containers:
            threading.Thread(target=freeze.hold, args=(container,)).start()
        ready = [descriptor for descriptor, _ in events.poll(float(seconds) * 1000)]
    finally:
        freeze.over.set()
    if not ready:
        return TIMED_OUT
    return NOT_PAUSED if freeze.failed or signals.fileno() in ready else 0


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
