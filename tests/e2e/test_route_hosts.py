"""A service with a domain for each customer, and requests that wait, on real nodes."""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.route_requests import ROUTE, curl, enable_acme, get, proxy_workers, wait_served

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]


def test_a_service_gets_1000_hosts_and_a_wrong_dns_record_holds_up_nothing(cluster: Cluster) -> None:
    def add(*routes: str) -> None:
        cluster.swarmpy("service", "update", "-d", *(f"--route-add={one}" for one in routes), "shop")

    root = enable_acme(cluster, "right.test")
    routes = ("--route", ROUTE, "--route", "first.test,tls=internal")
    cluster.swarmpy("service", "create", "--name", "shop", *routes, WEB_1)
    wait_served(cluster)
    before = proxy_workers(cluster, "w1"), [task["ID"] for task in cluster.tasks("shop")]
    add(*(f"c{number}.test,tls=off" for number in range(996)))
    add("wrong.test")
    add("right.test")
    wait_served(cluster, host="c995.test")
    resolve = f"right.test:443:{cluster.lab.node('w1').address}"
    secure = ("--cacert", str(root), "--resolve", resolve, "https://right.test/")
    wait_until(lambda: curl(cluster, *secure).startswith("version=1"), 90, "right.test has a certificate")
    assert (proxy_workers(cluster, "w1"), [task["ID"] for task in cluster.tasks("shop")]) == before
    listing = cluster.swarmpy("route", "ls")
    assert len(listing.stdout.splitlines()) == 1001
    assert "certificate for wrong.test" in listing.stderr
    cluster.swarmpy("service", "update", "--image", WEB_2, "shop", seconds=120)
    assert get(cluster, "w1", host="c995.test").startswith("version=2")


def test_requests_wait_for_over_a_minute_and_then_keep_to_the_limit_through_a_reload(
    cluster: Cluster,
) -> None:
    route = f"{ROUTE},port=80,hold-timeout=5m,max-requests=1"
    cluster.create("shop", "--route", route, "--constraint", "node.labels.missing==true")
    wait_until(lambda: get(cluster, "w1", host="other.test").endswith("404"), 60, "the proxy runs")

    def ended_at() -> float:
        assert get(cluster, "w1", "/?delay=3", seconds=300).endswith("200")
        return time.monotonic()

    with ThreadPoolExecutor(4) as pool:
        held = [pool.submit(ended_at) for _ in range(4)]
        time.sleep(70)
        cluster.swarmpy("service", "update", "-d", "--constraint-rm", "node.labels.missing==true", "shop")
        wait_until(lambda: any(one.done() for one in held), 60, "the first request is served")
        workers = proxy_workers(cluster, "w1")
        cluster.create("other", "--route", "other.test,tls=off,port=80")
        first, *_, last = sorted(one.result() for one in held)
    wait_until(lambda: proxy_workers(cluster, "w1") != workers, 30, "the proxy has reloaded")
    assert last - first > 7, "three more requests of 3 s ran one after the other"
