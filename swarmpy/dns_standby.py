"""The process that answers names while the daemon is away: a composition root of its own, as small as can be.

    python -m swarmpy.standin STATE_DIR        with the connection to the daemon as its standard input

What belongs here: joining the name servers to what the agent keeps on the disk, the process's beginning. What
does not: anything else. It is started by the daemon and outlives it; see adapters/dns/standby.py.
"""

from __future__ import annotations

import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Collection
from pathlib import Path

import uvloop

from swarmpy import __version__
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.dns.standby import StandbyServer
from swarmpy.agent import journal
from swarmpy.plan.agent.network.dns import Resolver, upstreams
from swarmpy.ports.network import ResolveFunc

SOCKET = "names.sock"
"""In the state directory, which only root can enter."""
_START_TIMEOUT = 30.0
"""Seconds for a process to begin."""


def load(state_dir: Path) -> tuple[ResolveFunc, Collection[str]]:
    """What the agent answered by when it last wrote it down, and the networks of which it knew."""
    disk = FileDisk(state_dir)
    saved, journal_state = journal.load_networks(disk), journal.load(disk)
    task_upstreams = upstreams((task.assigned for task in journal_state.tasks), saved.tables)
    return Resolver(saved.tables, task_upstreams | saved.upstreams).answer, saved.tables.keys()


def make_spawner(state_dir: Path) -> Callable[[socket.socket], None]:
    """Starts the process, with a session of its own and this one's log."""

    def spawn(connection: socket.socket) -> None:
        command = [sys.executable, "-m", "swarmpy.standin", str(state_dir.absolute())]
        subprocess.run(
            command, stdin=connection.fileno(), stdout=subprocess.DEVNULL, check=True, timeout=_START_TIMEOUT,
            start_new_session=True, cwd="/",  # where only root puts modules: Python looks there first
        )  # fmt: skip

    return spawn


def main(state_dir: Path) -> int:
    """Answer until nobody needs it."""
    if os.fork():
        os._exit(0)  # who started us need not wait for our end
    os.chdir("/")
    logging.raiseExceptions = False  # the log may end before us
    logging.basicConfig(
        level="INFO", format="%(asctime)s %(levelname)s %(name)s: %(message)s", stream=sys.stderr
    )
    for signum in (signal.SIGINT, signal.SIGHUP):
        signal.signal(signum, signal.SIG_IGN)
    connection = socket.socket(fileno=os.dup(0))
    with open(os.devnull) as devnull:
        os.dup2(devnull.fileno(), 0)
    server = StandbyServer(str(state_dir / SOCKET), __version__, lambda: load(state_dir))
    uvloop.run(server.run(connection))
    return 0
