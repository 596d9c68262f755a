"""The standby DNS server process, which answers queries while the daemon is down.

    python -m swarmpy.standin STATE_DIR

A minimal composition root that serves the agent's persisted state. The daemon starts it with a control
connection on standard input, and it outlives the daemon; see adapters/dns/standby.py.
"""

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
from swarmpy.adapters.dns import packets
from swarmpy.adapters.dns.standby import StandbyServer
from swarmpy.agent import journal
from swarmpy.plan.agent.network.dns import Resolver, upstreams
from swarmpy.ports.network import ResolveFunc

SOCKET = "names.sock"
"""The control socket, in the state directory, which only root can access."""
_START_TIMEOUT = 120.0
"""Timeout for starting the process, in seconds. Killing it on an overloaded node only adds to the load."""


def load(state_dir: Path) -> tuple[ResolveFunc, Collection[str]]:
    """Return a resolver for the agent's last persisted state, and the IDs of the networks in it."""
    disk = FileDisk(state_dir)
    saved = journal.load_networks(disk)
    journal_state = journal.load(disk)
    task_upstreams = upstreams((task.assigned for task in journal_state.tasks), saved.tables)
    return Resolver(saved.tables, task_upstreams | saved.upstreams).answer, saved.tables.keys()


def make_spawner(state_dir: Path) -> Callable[[socket.socket], None]:
    """Return a function that starts the process in a new session, sharing this process's log."""

    def spawn(connection: socket.socket) -> None:
        command = [sys.executable, "-m", "swarmpy.standin", str(state_dir.absolute())]
        subprocess.run(
            command,
            stdin=connection.fileno(),
            stdout=subprocess.DEVNULL,
            check=True,
            timeout=_START_TIMEOUT,
            # Python searches the cwd for modules, so only root may write to it
            start_new_session=True,
            cwd="/",
        )

    return spawn


def main(state_dir: Path) -> int:
    """Detach and serve DNS until no longer needed."""
    packets.load()
    if os.fork():
        os._exit(0)  # the daemon waits only for this parent
    os.chdir("/")
    logging.raiseExceptions = False  # the log stream may close before this process exits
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
