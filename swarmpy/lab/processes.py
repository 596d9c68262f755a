"""Host-side process management: identities that are safe against PID reuse, and running commands in nodes."""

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
"""Seconds that a slow CPU takes for `_time_benchmark`. A typical CPU takes half as long."""
_slowdown_cache = (float("-inf"), 1.0)
"""(time of the last measurement, slowdown factor)."""


@dataclass(frozen=True, slots=True)
class Process:
    """A process identified by host PID and start time in clock ticks, which guards against PID reuse."""

    pid: int
    start_time: int

    def is_alive(self) -> bool:
        """Return whether the process is running. Zombies count as dead."""
        return _stat(self.pid) == (self.start_time, True)

    def kill(self, while_waiting: Callable[[], None] = lambda: None) -> None:
        """Send SIGKILL and wait for the process to exit. Does nothing if it is already dead."""
        if self.is_alive():
            os.kill(self.pid, signal.SIGKILL)

        def has_exited() -> bool:
            while_waiting()
            return not self.is_alive()

        wait_until(has_exited, 10, f"process {self.pid} is still running after kill -9")


def _stat(pid: int) -> tuple[int, bool] | None:
    """Return (start time, is running) for `pid`, or None if it does not exist."""
    try:
        fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    except FileNotFoundError, ProcessLookupError:
        return None
    return int(fields[19]), fields[0] not in "ZX"


def identify(pid: int) -> Process:
    """Return the process that currently has `pid`. Raises LabError if there is none."""
    stat = _stat(pid)
    if stat is None:
        raise LabError(f"process {pid} exited immediately")
    return Process(pid, stat[0])


def write_pid_file(path: Path, process: Process) -> None:
    """Atomically write the process's PID and start time to `path`."""
    temp_path = path.with_suffix(".new")
    temp_path.write_text(json.dumps([process.pid, process.start_time]))
    temp_path.rename(path)


def read_pid_file(path: Path) -> Process | None:
    """Return the process recorded at `path`, or None if it is dead or the file is missing."""
    try:
        process = Process(*json.loads(path.read_text()))
    except FileNotFoundError:
        return None
    return process if process.is_alive() else None


def find_by_cmdline(args: Sequence[str]) -> list[Process]:
    """Return all host processes whose command line ends with `args`."""
    tail = [word.encode() for word in args]
    found = []
    for entry in Path("/proc").iterdir():
        if not entry.name.isdigit():
            continue
        try:
            command = (entry / "cmdline").read_bytes().rstrip(b"\0").split(b"\0")
        except FileNotFoundError, ProcessLookupError:
            continue
        stat = _stat(int(entry.name))
        if command[-len(tail) :] == tail and stat is not None and stat[1]:
            found.append(Process(int(entry.name), stat[0]))
    return found


def _host_pid(namespace_pid: int, init: Process) -> int:
    """Translate `namespace_pid` from the PID namespace of `init` to a host PID."""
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
        except FileNotFoundError, ProcessLookupError, PermissionError:
            continue
    raise LabError("the process exited immediately")


def nsenter_command(init: Process, command: Iterable[str], procs: Iterable[Path] = ()) -> list[str]:
    """Return the command line that runs `command` in the namespaces of `init` and the cgroups in `procs`."""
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
    """Start a background program in a node, appending its output to `log`.

    It is reparented to the node's init process, so nothing outside the node has to reap it. Raises LabError
    if it cannot be started or exits immediately.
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
        raise LabError(f"{command[0]}: {error}; last log lines: {log_tail(log)}") from None


def run(command: Sequence[str], *, text: str = "", env: Mapping[str, str] | None = None) -> str:
    """Run a host command with `text` on stdin and return its stdout. Raises LabError with its output on
    failure.
    """
    result = subprocess.run(command, check=False, capture_output=True, text=True, input=text, env=env)
    if result.returncode:
        output = (result.stderr or result.stdout).strip()
        raise LabError(f"`{shlex.join(command)}` failed: {output}")
    return result.stdout


def log_tail(log: Path, lines: int = 5) -> str:
    """Return the last lines of a log, for an error message."""
    try:
        return " | ".join(log.read_text(errors="replace").splitlines()[-lines:]) or "(none)"
    except FileNotFoundError:
        return "(none)"


def timeout_scale() -> float:
    """Return the factor applied to all lab timeouts.

    This is $SWARMPY_LAB_PATIENCE if set (for emulated hosts), otherwise `cpu_slowdown()`. Raises LabError
    unless the variable is a number from 1 to `MAX_TIMEOUT_SCALE`.
    """
    raw = os.environ.get("SWARMPY_LAB_PATIENCE")
    if raw is None:
        return cpu_slowdown()
    try:
        scale = float(raw)
    except ValueError:
        scale = 0.0
    if not 1 <= scale <= MAX_TIMEOUT_SCALE:
        raise LabError(f"SWARMPY_LAB_PATIENCE must be a number from 1 to {MAX_TIMEOUT_SCALE}, not {raw!r}")
    return scale


def cpu_slowdown() -> float:
    """Return the current CPU slowdown relative to `SLOW_CPU_BASELINE`, at least 1.

    A VM's CPU share varies over time. The benchmark takes about 2 ms and is repeated at most every 10 s.
    """
    global _slowdown_cache  # noqa: PLW0603  CPU speed is host-wide
    now = time.monotonic()
    if now - _slowdown_cache[0] > 10:
        _slowdown_cache = (
            now,
            min(max(1.0, min(_time_benchmark() for _ in range(3)) / SLOW_CPU_BASELINE), MAX_TIMEOUT_SCALE),
        )
    return _slowdown_cache[1]


def _time_benchmark() -> float:
    started = time.thread_time()
    total = 0
    for number in range(20_000):
        total += number
    return time.thread_time() - started


def wait_until(condition: Callable[[], bool], seconds: float, message: str) -> None:
    """Poll `condition` every 20 ms (see `poll_delay`) until it is true.

    Raises LabError with `message` after `seconds` multiplied by `timeout_scale()`.
    """
    start = time.monotonic()
    limit = 0.0
    while True:
        started = time.monotonic()
        if condition():
            return
        limit = max(limit, seconds * timeout_scale())  # the host may slow down during the wait
        if time.monotonic() > start + limit:
            raise LabError(f"{message} (waited {limit:g} s)")
        time.sleep(poll_delay(0.02, started))


def poll_delay(interval: float, started: float) -> float:
    """Return the delay in seconds after a poll that began at `started`.

    The delay is at least as long as the poll, so that polling does not starve the awaited work.
    """
    return max(interval, time.monotonic() - started)
