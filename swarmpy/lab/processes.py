"""Processes of a lab as seen from this machine: who they are, whether they live, ending and entering them.

What belongs here: process identities that survive the reuse of a number, and running things inside a node.
What does not: what a node consists of (nodes.py).
"""

from __future__ import annotations

import json
import os
import shlex
import signal
import subprocess
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from swarmpy.lab.errors import LabError

NSENTER_FLAGS = ("-m", "-u", "-i", "-n", "-p", "-C")
MAX_TIMEOUT_SCALE = 100
SLOW_CPU_BASELINE = 0.002
"""Seconds that a slow processor takes for `_work`; usual ones take half of that."""
_slowdown_cache = (float("-inf"), 1.0)
"""When it was measured last, and what was found."""


@dataclass(frozen=True, slots=True)
class Process:
    """A process by its number here and the clock tick it was born at, which no successor shares."""

    pid: int
    start_time: int

    def is_alive(self) -> bool:
        """Whether it still runs; a zombie does not."""
        return _stat(self.pid) == (self.start_time, True)

    def kill(self) -> None:
        """kill -9, and wait until it is gone. Gone already is fine."""
        if self.is_alive():
            os.kill(self.pid, signal.SIGKILL)
        wait_until(lambda: not self.is_alive(), 10, f"process {self.pid} does not go after kill -9")


def _stat(pid: int) -> tuple[int, bool] | None:
    """(birth tick, runs) of a process; None when there is none."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except (FileNotFoundError, ProcessLookupError):
        return None
    return int(fields[19]), fields[0] not in "ZX"


def identify(pid: int) -> Process:
    """The process that has this number now. Raises LabError when there is none."""
    stat = _stat(pid)
    if stat is None:
        raise LabError(f"process {pid} ended at once")
    return Process(pid, stat[0])


def write_pid_file(path: Path, process: Process) -> None:
    """Write a process's identity down, atomically."""
    temp_path = path.with_suffix(".new")
    temp_path.write_text(json.dumps([process.pid, process.start_time]))
    temp_path.rename(path)


def read_pid_file(path: Path) -> Process | None:
    """The living process written down at `path`; None when it is gone or nothing was written."""
    try:
        process = Process(*json.loads(path.read_text()))
    except FileNotFoundError:
        return None
    return process if process.is_alive() else None


def find_by_cmdline(args: Sequence[str]) -> list[Process]:
    """All processes of this machine whose command line ends with `words`."""
    tail = [word.encode() for word in args]
    found = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            command = (entry / "cmdline").read_bytes().rstrip(b"\0").split(b"\0")
        except (FileNotFoundError, ProcessLookupError):
            continue
        stat = _stat(int(entry.name))
        if command[-len(tail) :] == tail and stat is not None and stat[1]:
            found.append(Process(int(entry.name), stat[0]))
    return found


def _host_pid(namespace_pid: int, init: Process) -> int:
    """This machine's number of the process that has number `inside` in the node of `init`."""
    pid_namespace = os.readlink(f"/proc/{init.pid}/ns/pid")
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            if os.readlink(entry / "ns/pid") != pid_namespace:
                continue
            for line in (entry / "status").read_text().splitlines():
                if line.startswith("NSpid:") and line.split()[-1] == str(namespace_pid):
                    return int(entry.name)
        except (FileNotFoundError, ProcessLookupError, PermissionError):
            continue
    raise LabError("it ended at once")


def nsenter_command(init: Process, command: Iterable[str], procs: Iterable[Path] = ()) -> list[str]:
    """The command line that runs `command` inside the node of `init` (and in its cgroups, where given)."""
    enter = ["nsenter", "-t", str(init.pid), *NSENTER_FLAGS, "--wd=/", "--", *command]
    cgroup_writes = [f"echo 0 > {shlex.quote(str(path))}" for path in procs]
    if not cgroup_writes:
        return enter
    return ["sh", "-c", "; ".join([*cgroup_writes, 'exec "$@"']), "sh", *enter]


def spawn(
    init: Process,
    command: Sequence[str],
    *,
    log: Path,
    procs: Iterable[Path] = (),
    env: Mapping[str, str],
) -> Process:
    """Start a program in the background of a node; its output is appended to `log`.

    Its parent becomes the node's first process, so nothing outside the node holds or reaps it. Raises
    LabError when it cannot be started or ends at once.
    """
    background = 'setsid "$@" </dev/null >>"$LAB_LOG" 2>&1 & echo $!'
    argv = nsenter_command(init, ["sh", "-c", background, "sh", *command], procs)
    result = subprocess.run(
        argv,
        check=False,
        capture_output=True,
        text=True,
        env={**env, "LAB_LOG": str(log)},
        stdin=subprocess.DEVNULL,
    )
    if result.returncode:
        raise LabError(f"cannot start {command[0]}: {result.stderr.strip()}")
    try:
        return identify(_host_pid(int(result.stdout), init))
    except LabError as error:
        raise LabError(f"{command[0]}: {error}; its last words: {log_tail(log)}") from None


def run(command: Sequence[str], *, text: str = "", env: Mapping[str, str] | None = None) -> str:
    """Run a program of this machine with `text` as its input; its output. Raises LabError with its words."""
    result = subprocess.run(command, check=False, capture_output=True, text=True, input=text, env=env)
    if result.returncode:
        output = (result.stderr or result.stdout).strip()
        raise LabError(f"`{shlex.join(command)}` failed: {output}")
    return result.stdout


def log_tail(log: Path, lines: int = 5) -> str:
    """The end of a log, for an error message."""
    try:
        return " | ".join(log.read_text(errors="replace").splitlines()[-lines:]) or "(none)"
    except FileNotFoundError:
        return "(none)"


def timeout_scale() -> float:
    """How many times longer than elsewhere everything may take: $SWARMPY_LAB_PATIENCE, for machines that are
    emulated; where it is not set, as slow as the processor is now. Raises LabError for what is no number from
    1 to MOST_PATIENCE."""
    raw = os.environ.get("SWARMPY_LAB_PATIENCE")
    if raw is None:
        return cpu_slowdown()
    try:
        scale = float(raw)
    except ValueError:
        scale = 0.0
    if not 1 <= scale <= MAX_TIMEOUT_SCALE:
        raise LabError(f"SWARMPY_LAB_PATIENCE is a number from 1 to {MAX_TIMEOUT_SCALE}, not {raw!r}")
    return scale


def cpu_slowdown() -> float:
    """How many times slower than a slow one this processor is at the moment, at least 1: hosts of virtual
    machines give them less at times. Measured by two milliseconds of work, every ten seconds at most."""
    global _slowdown_cache  # noqa: PLW0603  the machine's, as the clock is
    now = time.monotonic()
    if now - _slowdown_cache[0] > 10:
        _slowdown_cache = (
            now,
            min(max(1.0, min(_time_benchmark() for _ in range(3)) / SLOW_CPU_BASELINE), MAX_TIMEOUT_SCALE),
        )
    return _slowdown_cache[1]


def _time_benchmark() -> float:
    started, total = time.thread_time(), 0
    for number in range(20_000):
        total += number
    return time.thread_time() - started


def wait_until(condition: Callable[[], bool], seconds: float, message: str) -> None:
    """Wait for a condition, looking 50 times a second (see `pause`). Raises LabError(otherwise) after
    `seconds`, times `patience`."""
    start, limit = time.monotonic(), 0.0
    while True:
        started = time.monotonic()
        if condition():
            return
        limit = max(limit, seconds * timeout_scale())  # a machine may become slow meanwhile
        if time.monotonic() > start + limit:
            raise LabError(f"{message} (waited {limit:g} s)")
        time.sleep(poll_delay(0.02, started))


def poll_delay(interval: float, started: float) -> float:
    """Seconds until the next look, after one that began then: where everything is slow, looking must leave
    the processors to what is waited for."""
    return interval if timeout_scale() == 1 else max(interval, time.monotonic() - started)
