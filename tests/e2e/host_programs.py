"""Programs that listen on a lab node's own ports."""

import sys
from collections.abc import Iterator
from contextlib import contextmanager

from tests.e2e.cluster import Cluster

LISTENER = """
import os, signal, socket, sys
open("/proc/self/comm", "w").write("sshd")
kept = [socket.create_server(("", int(port))) for port in sys.argv[1:]]
if pid := os.fork():
    print(pid)
else:
    os.setsid()
    os.closerange(0, 3)
    signal.pause()
"""


@contextmanager
def sshd(cluster: Cluster, node: str, *ports: str) -> Iterator[None]:
    """Run a program named sshd that listens on a node."""
    pid = cluster.exec_on(node, sys.executable, "-c", LISTENER, *ports).stdout.strip()
    try:
        yield
    finally:
        cluster.exec_on(node, "sh", "-c", f"kill {pid}")
