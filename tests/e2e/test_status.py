"""`swarmpy status` in a real cluster: someone who starts from it finds the cause of each fault."""

import json
import re
import shlex
from functools import partial

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.paths import BLOCK, UNBLOCK
from tests.e2e.private_labs import new_lab

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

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


def test_each_fault_leads_to_its_cause(subtests: pytest.Subtests) -> None:
    with new_lab("status", managers=3, workers=0) as shop:
        shop.swarmpy("stack", "deploy", "-c", "-", "shop", stdin=COMPOSE, seconds=120)
        for name, check in {
            "hung Engine": partial(check_a_hung_node_is_not_well_from_the_first_moment, component="engine"),
            "hung daemon": partial(check_a_hung_node_is_not_well_from_the_first_moment, component="daemon"),
            "firewall": check_a_firewall_that_drops_vxlan,
            "replica": check_a_replica_that_answers_500,
        }.items():
            with subtests.test(name):
                wait_well(shop)
                check(shop)
        check_a_lost_quorum_names_the_missing_managers(shop)


def check_a_replica_that_answers_500(shop: Cluster) -> None:
    shop.swarmpy("exec", "shop_web.m2", "sh", "-c", BREAK)
    assert "the pool is exhausted" in follow_advice(shop, "replica", visit)

    def has_failures() -> bool:
        counts = status(shop, "m3")["cluster"]["sites"][0]["last_hour"]
        return bool(counts) and 0 < counts["failed"] < counts["requests"]

    wait_until(has_failures, 60, "the failed requests are counted")


def check_a_firewall_that_drops_vxlan(shop: Cluster) -> None:
    shop.exec_on("m3", "nft", BLOCK)
    try:
        report = " ".join(follow_advice(shop, "network-path").split())
    finally:
        shop.exec_on("m3", "nft", UNBLOCK)
    isolated = r"PROBLEM m3 \([^)]+\): no traffic passes between this node and any other node"
    assert re.search(isolated, report), report
    assert "UDP port 4789" in report
    wait_until(lambda: not shop.swarmpy("net", "doctor", check=False).returncode, 30, "the paths work again")


def check_a_hung_node_is_not_well_from_the_first_moment(shop: Cluster, component: str) -> None:
    labs.freeze(shop.lab, shop.lab.node("m3"), component)
    try:
        assert "m3" in str(status(shop)["problems"])
        assert status(shop, "m3")["verdict"] != "ok"
    finally:
        labs.thaw(shop.lab, shop.lab.node("m3"), component)


def check_a_lost_quorum_names_the_missing_managers(shop: Cluster) -> None:
    shop.kill("m2", "daemon")
    with shop.cut_off("m3"):
        report = status(shop)
    [problem] = report["problems"]
    assert "m2: the machine answers, but its daemon does not; m3: no answer" in problem["detail"]
    assert [site["url"] for site in report["cluster"]["sites"]] == ["http://shop.test"]
