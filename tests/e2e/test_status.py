"""`swarmpy status` in a real cluster: someone who starts from it finds the cause of each fault."""

import json
import shlex

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.paths import BLOCK, UNBLOCK

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.destructive, pytest.mark.timeout(300)]

COMPOSE = (
    f"services: {{web: {{image: '{WEB_1}', x-routes: ['shop.test,tls=off'], deploy: {{mode: global}}}}}}"
)
BREAK = r"""sed -i "1a echo 'the pool is exhausted' >&2; STATUS=500" /www/cgi-bin/index.cgi"""


def status(cluster: Cluster, node: str = "m1") -> dict:
    done = cluster.swarmpy("status", "--format", "json", node=node, check=False)
    report = json.loads(done.stdout)
    assert done.returncode == (report["verdict"] != "ok")
    return report


def wait_well(cluster: Cluster) -> None:
    wait_until(lambda: status(cluster)["verdict"] == "ok", 120, "all is well")


def visit(cluster: Cluster) -> None:
    cluster.exec_on("c1", "curl", "-s", "-m", "2", "--connect-to", "::m1:", "http://shop.test/?[1-30]")


def follow_advice(cluster: Cluster, kind: str, meanwhile=lambda _: None) -> str:
    """Wait for a problem of this kind, and return the output of its next command."""
    found = []

    def is_listed() -> bool:
        meanwhile(cluster)
        found[:] = [one for one in status(cluster)["problems"] if one["kind"] == kind]
        return bool(found)

    wait_until(is_listed, 90, f"status lists a problem of the kind {kind}")
    step = found[0]["next"]
    done = cluster.swarmpy(*shlex.split(step["command"])[1:], node=step["node"] or "m1", check=False)
    return done.stdout + done.stderr


def deploy(cluster: Cluster) -> None:
    cluster.swarmpy("stack", "deploy", "-c", "-", "shop", stdin=COMPOSE, seconds=120)
    wait_well(cluster)


@pytest.fixture
def shop(cluster: Cluster) -> Cluster:
    deploy(cluster)
    return cluster


def test_a_replica_that_answers_500(shop: Cluster) -> None:
    shop.swarmpy("exec", "shop_web.m2", "sh", "-c", BREAK)
    assert "the pool is exhausted" in follow_advice(shop, "replica", visit)

    def has_failures() -> bool:
        counts = status(shop, "m3")["cluster"]["sites"][0]["last_hour"]
        return bool(counts) and 0 < counts["failed"] < counts["requests"]

    wait_until(has_failures, 60, "the failed requests are counted")


def test_a_firewall_that_drops_vxlan(shop: Cluster) -> None:
    shop.exec_on("m3", "nft", BLOCK)
    try:
        assert "UDP port 4789" in follow_advice(shop, "network-path")
    finally:
        shop.exec_on("m3", "nft", UNBLOCK)


@pytest.mark.parametrize("component", ["engine", "daemon"])
def test_a_hung_node_is_not_well_from_the_first_moment(shop: Cluster, component: str) -> None:
    labs.freeze(shop.lab, shop.lab.node("m3"), component)
    try:
        assert "m3" in str(status(shop)["problems"])
        assert status(shop, "m3")["verdict"] != "ok"
    finally:
        labs.thaw(shop.lab, shop.lab.node("m3"), component)


def test_a_lost_quorum_names_the_missing_managers(shop: Cluster) -> None:
    shop.kill("m2", "daemon")
    with shop.cut_off("m3"):
        report = status(shop)
    shop.start("m2", "daemon")
    [problem] = report["problems"]
    assert "m2: the machine answers, but its daemon does not; m3: no answer" in problem["detail"]
    assert [site["url"] for site in report["cluster"]["sites"]] == ["http://shop.test"]
