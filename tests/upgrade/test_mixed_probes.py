"""Nodes of 0.6.0 probe their peers more often than later ones. Neither kind may suspect the other."""

import os
import time

import pytest

from swarmpy.lab import nodes
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import wait_until
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

SIZE = 14
SUSPICIONS = ("overlay peer unreachable", "overlay path broken", "node is cut off", "node down")


def test_a_half_upgraded_cluster_suspects_only_a_dead_node():
    with temporary_lab(f"mixed-{os.getpid()}", managers=1, workers=SIZE - 1, with_cluster=False) as lab:
        cluster = release.form(lab, release.check_out(lab.folder / "release", "0.6.0"))
        cluster.create("web", "--mode=global", "--route=web.test,tls=off")
        cluster.wait_running("web", SIZE, seconds=120)
        for node in lab.members[: SIZE // 2]:
            cluster.kill(node.name, "daemon")
            cluster.start(node.name, "daemon")
        wait_until(
            lambda: {one["Status"] for one in cluster.nodes().values()} == {"Ready"}, 60, "all are ready"
        )
        time.sleep(15)  # the restarts were real outages
        logs = {node: nodes.log_path(lab, node, "daemon") for node in lab.members}
        sizes = {node: path.stat().st_size for node, path in logs.items()}

        def suspicions(node):
            lines = logs[node].read_bytes()[sizes[node] :].decode().splitlines()
            return [line for line in lines if any(phrase in line for phrase in SUSPICIONS)]

        time.sleep(60)
        assert [line for node in logs for line in suspicions(node)] == []
        victim = lab.members[1]
        cluster.kill(victim.name, "node")
        for node in logs.keys() - {victim}:
            wait_until(
                lambda node=node: any(line.endswith(f"peer={victim.address}") for line in suspicions(node)),
                10,
                f"{node.name} avoids the dead node",
            )
