"""Moves a lab node's Engine and state to one small disk."""

import signal

from swarmpy.lab import nodes
from tests.e2e.cluster import wait_until

_SCRIPT = """
mkdir /run/small && mount -t tmpfs -o size=$0m small /run/small
mkdir /run/small/docker && cp -a /var/lib/swarmpy /run/small/swarmpy
for name in docker swarmpy; do mount --bind /run/small/$name /var/lib/$name; done
"""


def move_to_small_disk(cluster, node, mebibytes):
    lab, member = cluster.lab, cluster.lab.node(node)
    cluster.kill(node, "daemon")
    nodes.signal_program(lab, member, "engine", signal.SIGTERM)
    wait_until(lambda: nodes.find_program(lab, member, "engine") is None, 30, "the Engine stops")
    cluster.exec_on(node, "sh", "-ec", _SCRIPT, str(mebibytes))
    cluster.start_all()
    wait_until(cluster._is_healthy, 45, f"{node} runs on a small disk")
