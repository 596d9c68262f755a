"""External clients that continuously write and read, and record the results.

A write is retried on other managers with the same request ID until it gets a response. The clients are
threads in this process and use the managers' API sockets, which network faults do not affect, so every
failure they see is the cluster's.
"""

import http.client
import json
import random
import threading
import time
from collections.abc import Callable, Sequence
from itertools import pairwise
from pathlib import Path
from typing import Any
from urllib.parse import quote

from swarmpy.lab import engine_client
from swarmpy.lab.processes import timeout_scale
from tests.faults.registers import ObjectTracker, Register

REGISTERS = 3
READERS = 3
LIVE_OBJECTS = 10
"""Number of tracked services that exist at any time."""
TIMEOUT = 3.0
"""Seconds after which a client abandons a request and tries another manager."""
PAUSE = 0.01
IMAGE = "registry:5000/web:1"
API = "/v1.41"
NO_TASKS = {"Mode": {"Replicated": {"Replicas": 0}}, "TaskTemplate": {"ContainerSpec": {"Image": IMAGE}}}
NAMED = quote(json.dumps({"name": ["book-"]}))
FAILURES = (OSError, http.client.HTTPException)


class NoResponseError(Exception):
    """No manager returned a definite result."""


class Recorder:
    """Runs all clients against the managers' API `sockets`, with `pause` seconds between a client's requests."""

    def __init__(self, sockets: Sequence[Path], seed: int, pause: float = PAUSE) -> None:
        self._pause = pause
        self._sockets = list(sockets)
        self._rng = random.Random(seed)
        self._stopped = threading.Event()
        self._lock = threading.Lock()
        self.registers = [Register(f"register-{number}") for number in range(REGISTERS)]
        self.book = ObjectTracker()
        self.acks: list[tuple[float, float]] = []
        """(start time, acknowledgement time) of each write."""
        self.refused: list[str] = []
        """Responses that no client should ever get."""
        self.timeout = 1.0
        """The largest `timeout_scale()` since `forget`, sampled on every request so that no peak is
        missed.
        """
        self._threads = [
            threading.Thread(target=self._lives, args=(work, *args), name=f"client-{work.__name__}")
            for work, *args in self._clients()
        ]

    def _clients(self) -> list[tuple[Any, ...]]:
        writers: list[tuple[Any, ...]] = [(self._writes, register) for register in self.registers]
        return [*writers, *[(self._reads, number) for number in range(READERS)], (self._keeps_book,)]

    def begin(self) -> None:
        """Create the registers and start all clients."""
        for register in self.registers:
            spec = {"Name": register.name, "Labels": {"value": "0"}, **NO_TASKS}
            self.insist("POST", "/services/create", spec, f"make-{register.name}", good=(201, 409))
        for thread in self._threads:
            thread.start()

    def end(self) -> None:
        """Stop all clients."""
        self._stopped.set()
        for thread in self._threads:
            if thread.is_alive():
                thread.join()

    # -------------------------------------------------- results

    def next_ack(self, since: float, begun: float = 0.0) -> float | None:
        """Return the seconds from `since` to the first ack of a write that started after `since` and
        `begun`.
        """
        with self._lock:
            return next((ended - since for started, ended in self.acks if started >= max(since, begun)), None)

    def longest_pause(self, since: float) -> float:
        """Return the longest gap without an acknowledged write between `since` and the last one."""
        with self._lock:
            moments = [since, *(ended for _, ended in self.acks if ended >= since)]
        return max((later - one for one, later in pairwise(moments)), default=0.0)

    def acked(self) -> int:
        """Return the number of writes acknowledged since `forget`."""
        with self._lock:
            return len(self.acks)

    def forget(self) -> None:
        """Reset the recorded acknowledgements."""
        with self._lock:
            self.acks.clear()
        self.timeout = 1.0

    def reads(self) -> int:
        """Return the number of completed reads."""
        return sum(register.reads for register in self.registers)

    def dead(self) -> list[str]:
        """Return the clients that exited early on an error or timeout, leaving later behavior unchecked."""
        return [thread.name for thread in self._threads if not thread.is_alive()]

    def problems(self) -> list[str]:
        """Read everything from each manager once more, and return all problems since the last call."""
        for place, socket in enumerate(self._sockets):
            for register in self.registers:
                self._read(register, socket, f"m{place + 1} at the end")
            before = self.book.look()
            try:
                status, body = self.ask(socket, "GET", f"/services?filters={NAMED}", timeout=20)
            except FAILURES as error:
                status, body = 0, error
            if status != 200:
                self.refused.append(f"m{place + 1} cannot list services: {body!r}")
                continue
            listed = {item["Spec"]["Name"] for item in body}
            self.refused += [f"at m{place + 1}, {text}" for text in self.book.contradictions(before, listed)]
        found, self.refused = self.refused, []
        for register in self.registers:
            with register.lock:
                found += register.problems
                register.problems = []
        return found

    # -------------------------------------------------- requests

    def ask(
        self,
        socket: Path,
        method: str,
        path: str,
        body: Any = None,
        *,
        request: str = "",
        timeout: float = TIMEOUT,
    ) -> tuple[int, Any]:
        """Send one request to one manager. Raises the exceptions in FAILURES."""
        self.timeout = max(self.timeout, timeout_scale())
        headers = {"Content-Type": "application/json"} | (
            {"X-Swarmpy-Request-Id": request} if request else {}
        )
        data = None if body is None else json.dumps(body).encode()
        status, answer = engine_client.request(
            socket, method, API + path, data, headers=headers, timeout=timeout
        )
        try:
            return status, json.loads(answer) if answer.strip() else None
        except ValueError:
            return status, answer.decode(errors="replace")

    def anyone(self) -> Path:
        """Return a random manager's socket."""
        return self._rng.choice(self._sockets)

    def insist(
        self, method: str, path: str, body: Any, request: str, *, good: Sequence[int], seconds: float = 120
    ) -> tuple[int, Any]:
        """Retry a write on random managers with the same request ID until one returns a result.

        Raises Unanswered after `seconds`.
        """
        until = time.monotonic() + seconds
        said: Any = ""
        while time.monotonic() < until and not self._stopped.is_set():
            try:
                status, said = self.ask(self.anyone(), method, path, body, request=request)
            except FAILURES as error:
                said = error
            else:
                if status in good or status not in (503, 502):
                    return status, said
            time.sleep(PAUSE)
        raise NoResponseError(f"{method} {path}: nobody answered for {seconds:g} s; at last: {said}")

    # -------------------------------------------------- clients

    def _lives(self, work: Callable[..., None], *args: Any) -> None:
        try:
            work(*args)
        except NoResponseError as error:
            if not self._stopped.is_set():
                self.refused.append(str(error))
        except Exception as error:  # the only way to report it to the campaign
            self.refused.append(f"a client died: {type(error).__name__}: {error}")
            raise

    def _note(self, started: float) -> None:
        with self._lock:
            self.acks.append((started, time.monotonic()))

    def _writes(self, register: Register) -> None:
        value, tries = 1, 0
        while not self._stopped.wait(self._pause):
            version, spec, held = self._look(register)
            if held == value and tries:  # the previous attempt was applied
                register.write_acked(value)
                value, tries = value + 1, 0
                continue
            register.write_begins(value)
            started, tries = time.monotonic(), tries + 1
            spec["Labels"] = {"value": str(value)}
            path = f"/services/{register.name}/update?version={version}"
            status, said = self.insist("POST", path, spec, f"{register.name}-{value}-{tries}", good=(200,))
            if status == 200:
                register.write_acked(value)
                self._note(started)
                value, tries = value + 1, 0
            elif "out of sequence" not in str(said):
                self.refused.append(f"{register.name}={value} was refused with {status}: {said}")

    def _look(self, register: Register) -> tuple[int, dict[str, Any], int]:
        """Return the register's current (version, spec, value)."""
        while not self._stopped.is_set():
            if (found := self._read(register, self.anyone(), "its writer")) is not None:
                return found
            time.sleep(PAUSE)
        raise NoResponseError("the campaign is over")

    def _read(self, register: Register, socket: Path, who: str) -> tuple[int, dict[str, Any], int] | None:
        floor = register.read_begins()
        try:
            status, body = self.ask(socket, "GET", f"/services/{register.name}")
        except FAILURES:
            return None
        if status == 404:
            register.read_ends(floor, 0, who)
        if status != 200:
            return None
        value = int(body["Spec"]["Labels"]["value"])
        register.read_ends(floor, value, who)
        return body["Version"]["Index"], body["Spec"], value

    def _reads(self, number: int) -> None:
        rng = random.Random(number)
        while not self._stopped.wait(self._pause):
            self._read(rng.choice(self.registers), rng.choice(self._sockets), f"reader {number}")

    def _keeps_book(self) -> None:
        number = 0
        while not self._stopped.wait(10 * self._pause):
            number += 1
            name, old = f"book-{number}", f"book-{number - LIVE_OBJECTS}"
            started = time.monotonic()
            status, said = self.insist(
                "POST", "/services/create", {"Name": name, **NO_TASKS}, name, good=(201,)
            )
            if status != 201:
                self.refused.append(f"making {name} was refused with {status}: {said}")
                continue
            self.book.create_acked(name)
            self._note(started)
            if number <= LIVE_OBJECTS:
                continue
            self.book.removal_begins(old)
            started = time.monotonic()
            # A retried removal gets 404 if the first attempt was applied.
            status, said = self.insist("DELETE", f"/services/{old}", None, f"rm-{old}", good=(200, 404))
            if status not in (200, 404):
                self.refused.append(f"removing {old} was refused with {status}: {said}")
                continue
            self.book.removal_acked(old)
            self._note(started)
