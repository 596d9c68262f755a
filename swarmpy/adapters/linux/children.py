"""Starts the daemon's child processes, each with the CPU priority and the OOM score that its work deserves.

A child would inherit the daemon's own (priority.py), and a backup would then outlive the database that it
reads. The settings apply before the program starts. One that the system refuses is left out.
"""

import asyncio
import os
import shutil
import subprocess
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from swarmpy.adapters.linux.priority import KILLED_FIRST

_PATH = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin"
_SCOPE_TIMEOUT = 10.0


@dataclass(frozen=True, slots=True, kw_only=True)
class Priority:
    """How a child competes for memory, CPU and I/O. What is None stays as the daemon has it."""

    oom_score: int | None = None
    niceness: int | None = None
    weight: int | None = None
    """The CPU and I/O weight of its own systemd scope. Niceness counts only within a cgroup."""


ESSENTIAL = Priority()
"""For small programs without which the node's network, volumes or containers stop."""
BRIEF = Priority(oom_score=0, niceness=0)
"""For one request to another server, or one report. A scope for each would fill the journal."""
URGENT = Priority(oom_score=KILLED_FIRST)
"""For bulk work during which containers are paused."""
BULK = Priority(oom_score=KILLED_FIRST, niceness=0, weight=100)
"""For work that grows with the user's data. It gets the CPU share of one container."""
BACKGROUND = Priority(oom_score=KILLED_FIRST, niceness=10, weight=10)
"""For bulk work that nobody waits for. With less than this tenth, a busy node's backup might never end."""


async def start(priority: Priority, *command: str | Path, **options: Any) -> asyncio.subprocess.Process:
    """Start a program in a session of its own. `options` are those of asyncio. Raises OSError.

    A cancelled call returns only when its child has ended. uvloop alone would kill that without waiting.
    """
    prefix = _wrappers(priority)
    if priority.weight is not None and "INVOCATION_ID" in os.environ:
        prefix += await asyncio.to_thread(_scope, priority.weight)
    starting = asyncio.create_task(
        asyncio.create_subprocess_exec(*prefix, *command, start_new_session=True, **options),
        name="start-child",
    )
    try:
        await asyncio.wait([starting])
    except asyncio.CancelledError:
        with suppress(OSError):  # it has not started, or has ended already
            process = await starting
            process.kill()
            await process.wait()
        raise
    return starting.result()


def ends_with_daemon(signal_name: str) -> tuple[str, ...]:
    """Return the prefix for a command that gets this signal when the daemon ends."""
    return (_find("setpriv"), "--pdeathsig", signal_name)


def _wrappers(priority: Priority) -> list[str]:
    """Return programs that each change their own process, and then become the next."""
    settings = {"oom_score_adj": priority.oom_score, "autogroup": priority.niceness}
    writes = [f"echo {value} >/proc/self/{name};" for name, value in settings.items() if value is not None]
    words = []
    if writes:
        words += ["/bin/sh", "-c", f'{{ {" ".join(writes)} }} 2>/dev/null; exec "$@"', "sh"]
    if priority.niceness is not None:
        words += [_find("nice"), "-n", str(max(0, priority.niceness - os.nice(0)))]
    if priority is BACKGROUND:
        words += [_find("ionice"), "--ignore", "-c", "2", "-n", "7"]
    return words


def _scope(weight: int) -> list[str]:
    """Return the prefix that leaves the daemon's unit, unless systemd refuses, as during a shutdown.

    The description keeps the arguments out of the journal. Recent versions would expand a `$` in them, and
    those before 254 lack the option against that.
    """
    common = [_find("systemd-run"), "--scope", "--quiet", "--collect", "--description=swarmpy job"]
    common += ["-p", f"CPUWeight={weight}", "-p", f"IOWeight={weight}"]
    for prefix in ([*common, "--expand-environment=no", "--"], [*common, "--"]):
        try:
            trial = subprocess.run(
                [*prefix, "true"], capture_output=True, check=False, timeout=_SCOPE_TIMEOUT
            )
        except OSError, subprocess.TimeoutExpired:
            break
        if trial.returncode == 0:
            return prefix
    return []


def _find(program: str) -> str:
    """Return a program's path, since a child's environment may have no usable PATH."""
    return shutil.which(program) or shutil.which(program, path=_PATH) or program
