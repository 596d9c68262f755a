"""Canaries under load: a version that answers 500 is aborted, and a good one is promoted."""

import json
import time

import pytest

from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.route_requests import ROUTE, get, wait_served
from tests.e2e.traffic import traffic

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(300)]
NODES = ("m1", "w1")


def create(cluster: Cluster, steps: str, replicas: int) -> list[str]:
    """Create the service, and return the addresses to send requests to."""
    route = f"{ROUTE},health=/missing"  # STATUS does not affect it, so that a bad version gets requests
    options = ["--route", route, "--canary", steps, "--replicas", str(replicas), "--update-monitor", "1s"]
    cluster.swarmpy("service", "create", "--name", "shop", *options, WEB_1)
    wait_served(cluster, *NODES)
    return [f"{cluster.lab.node(node).address}:80" for node in NODES]


def test_a_bad_version_is_aborted_and_a_good_one_promoted(cluster: Cluster) -> None:
    targets, stable = create(cluster, "20%:4s", 1), cluster.tasks("shop")
    with traffic(cluster, *targets, rate=80, host="shop.test") as load:
        started = time.monotonic()
        bad = cluster.swarmpy("service", "update", "--env-add", "STATUS=500", "shop", check=False)
        seconds = time.monotonic() - started
    print(f"aborted after {seconds:.1f} s; {load.result['failed']} of {load.result['sent']} requests failed")
    assert (bad.returncode, "canary aborted" in bad.stderr) == (1, True), bad
    assert 0 < load.result["failed"] <= load.result["sent"] * 0.2
    assert {failure["error"] for failure in load.result["failures"]} == {"HTTPException: status 500"}
    assert [task["ID"] for task in cluster.tasks("shop")] == [task["ID"] for task in stable]
    wait_until(lambda: not cluster.stopping_count("shop"), 30, "the canary's task stops")
    with traffic(cluster, *targets, rate=80, host="shop.test") as load:
        cluster.swarmpy("service", "update", "--image", WEB_2, "shop", seconds=120)
        wait_until(lambda: len(cluster.tasks("shop")) == 1, 30, "the canary's task leaves")
    print(f"promoted; {load.result['failed']} of {load.result['sent']} requests failed")
    load.assert_no_failures(min_requests=200)
    assert get(cluster, "w1").startswith("version=2")


def test_commands_during_a_canary_fail_no_request(cluster: Cluster) -> None:
    """Docker's CLI reads the candidate and writes it back, which must leave the canary as it is."""

    def canary() -> dict:
        return json.loads(cluster.swarmpy("service", "inspect", "shop").stdout)[0]["Canary"]

    targets = create(cluster, "0%,50%", 2)
    with traffic(cluster, *targets, host="shop.test") as load:
        assert "not rolled out yet" in cluster.swarmpy("service", "update", "--image", WEB_2, "shop").stderr
    assert load.result["seen"]["version"].keys() == {"1"}
    with traffic(cluster, *targets, host="shop.test") as load:
        cluster.swarmpy("service", "resume", "shop")
        tasks = {task["ID"] for task in cluster.tasks("shop")}
        cluster.docker("service", "update", "-d", "--label-add", "team=a", "--replicas", "3", "shop")
        assert tasks < {task["ID"] for task in cluster.wait_running("shop", 5)}
        assert (canary()["State"], canary()["Percent"]) == ("running", 50)
        cluster.swarmpy("service", "abort", "shop")
        assert {task["Image"].partition("@")[0] for task in cluster.tasks("shop")} == {WEB_1}
        cluster.swarmpy("service", "update", "--image", WEB_2, "shop")
        cluster.swarmpy("service", "promote", "shop", seconds=120)
    load.assert_no_failures(min_requests=200)
    assert canary()["State"] == "promoted"
