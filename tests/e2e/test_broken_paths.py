"""A site with a database on three nodes, while paths between them break.

With `pytest -s`, the test prints how long each step took.
"""

import os
import time
from collections.abc import Iterator

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT
from swarmpy.model.specs import SECOND
from swarmpy.plan.paths.evictions import BACKOFF
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.paths import BLOCK, UNBLOCK, floating_address, is_healthy, path_problems
from tests.features.addresses.lab_addresses import holders

pytestmark = [
    pytest.mark.lab,
    pytest.mark.keepalived,
    pytest.mark.full,
    pytest.mark.destructive,
    pytest.mark.timeout(900),
]
ALL = ["m1", "w1", "w2"]
PAGE = "/cgi-bin/rows"
SCRIPT = r"""#!/bin/sh
printf 'GET / HTTP/1.0\r\n\r\n' | nc -w 5 db 80 | grep -q ' 200 ' || printf 'Status: 500 Error\r\n'
printf 'Content-Type: text/plain\r\n\r\n'
"""
DETECTION_SECONDS = 20
"""Longer than a node takes to find a broken path."""


@pytest.fixture(params=["plain", pytest.param("wireguard", marks=pytest.mark.wireguard)])
def cluster(request: pytest.FixtureRequest) -> Iterator[Cluster]:
    name = f"paths-{os.getpid()}"
    made = Cluster(labs.up(name, print, managers=1, workers=2, owned=True, underlay=request.param))
    try:
        deploy(made, "w1", "--mode=global")
        yield made
    finally:
        labs.down(name, print)


def deploy(cluster: Cluster, database_node: str, *flags: str) -> None:
    cluster.swarmpy("network", "create", "--driver", "overlay", "app")
    pinned = f"--constraint=node.hostname=={database_node}"
    cluster.create("db", "--network=app", pinned, "--mount=src=data,dst=/data")
    command = ("sh", "-c", f'printf %s "$0" >/www{PAGE}; chmod +x /www{PAGE}; exec serve', SCRIPT)
    cluster.create("web", "--network=app", *flags, "--route=shop.test,port=80,tls=off", command=command)
    wait_until(lambda: not first_failure(cluster, names(cluster), 3), 120, "all nodes serve")


def names(cluster: Cluster) -> list[str]:
    return [node.name for node in cluster.lab.members]


def first_failure(cluster: Cluster, targets: list[str], requests: int) -> str:
    """Send so many requests to each target, and return the first error, or ""."""
    curl = ["curl", "-fsS", "--fail-early", "--noproxy", "*", "-m", "5", "-H", "Host: shop.test"]
    urls = [f"http://{target}{PAGE}?[1-{requests}]" for target in targets]
    done = labs.run_on_node(cluster.lab, CLIENT, [*curl, *urls])
    return f"exit code {done.returncode}: {done.stderr}" if done.returncode else ""


def healthy(cluster: Cluster) -> list[str]:
    client = f"/proc/{nodes.require_running(cluster.lab, cluster.lab.node(CLIENT)).pid}/ns/net"
    return [
        name for name in names(cluster) if run_in_netns(client, is_healthy, cluster.lab.node(name).address)
    ]


def assert_steered(cluster: Cluster, entries: list[str], problem: str) -> None:
    """Wait for the problem, or with "" for its end, and check both ways in."""
    targets = [cluster.lab.floating_address, *entries]

    def is_steered() -> bool:
        found = path_problems(cluster)
        is_reported = [problem in one for one in found] == [True] if problem else not found
        if not is_reported or healthy(cluster) != entries:
            return False
        return len(holders(cluster, targets[0], names(cluster))) == 1 and not first_failure(
            cluster, targets, 6
        )

    print(f"{wait_until(is_steered, 60, problem or 'recovery'):.1f} s: {path_problems(cluster)}")
    assert not first_failure(cluster, targets, 30)


def nft(cluster: Cluster, script: str, node: str = "w2") -> None:
    assert labs.run_on_node(cluster.lab, node, ["nft", script]).returncode == 0


def test_visitors_are_steered_around_broken_paths(cluster: Cluster) -> None:
    with floating_address(cluster, "w2"):
        nft(cluster, BLOCK.replace("drop", "numgen random mod 100 lt 30 drop"))
        time.sleep(DETECTION_SECONDS)
        for node in cluster.lab.members:
            assert "overlay path broken" not in nodes.log_path(cluster.lab, node, "daemon").read_text()
        nft(cluster, UNBLOCK)

        if cluster.lab.underlay == "plain":  # WireGuard would relay the traffic
            labs.partition(cluster.lab, ["w2"], ["w1"], one_way=False)
            assert_steered(cluster, ALL, "replicas on w2 cannot reach a service")
            labs.heal(cluster.lab)
            assert_steered(cluster, ALL, "")

        for rule, loss in (("drop", "traffic is lost"), ("udp length gt 1200 drop", "bytes are lost")):
            nft(cluster, BLOCK.replace("drop", rule))
            assert_steered(cluster, ["m1", "w1"], f"{loss} between w2 and m1, w1")
            nft(cluster, UNBLOCK)
            assert_steered(cluster, ALL, "")


@pytest.fixture
def managers() -> Iterator[Cluster]:
    """m1 leads, m2 has the database, and the site's only replica runs elsewhere."""
    name = f"paths-{os.getpid()}"
    made = Cluster(labs.up(name, print, managers=3, workers=0, owned=True))
    try:
        deploy(made, "m2")
        yield made
    finally:
        labs.down(name, print)


def test_a_lone_replica_serves_whoever_is_cut_from_its_database(managers: Cluster) -> None:
    everyone = names(managers)
    database = managers.swarmpy("service", "ps", "-q", "db").stdout
    with floating_address(managers, "m1"):
        labs.partition(managers.lab, ["m1"], ["m2"], one_way=False)
        assert_steered(managers, everyone, "overlay traffic is lost")
        may_move_at = time.monotonic() + BACKOFF / SECOND  # the replica may have moved just now
        labs.heal(managers.lab)
        assert_steered(managers, everyone, "")

        time.sleep(max(0.0, may_move_at - time.monotonic()))
        nft(managers, BLOCK, "m2")
        assert_steered(managers, ["m2"], "lost between m2 and m1, m3")
        nft(managers, UNBLOCK, "m2")
        assert_steered(managers, everyone, "")
    assert managers.swarmpy("service", "ps", "-q", "db").stdout == database
    timeline = managers.swarmpy("explain", "--since", "1h").stdout
    print(timeline)
    assert "moved, because a broken network path" in timeline
    assert "allow UDP port 4789" in timeline
