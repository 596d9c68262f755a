"""Routes on real nodes: HAProxy in the ingress namespace, from the first route to the last."""

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmpy.model.labels.routes import HEALTH_PATH
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.route_requests import ROUTE, get, has_proxy, wait_served

pytestmark = [pytest.mark.lab, pytest.mark.timeout(300)]


def test_every_node_serves_a_route_until_it_is_removed(cluster: Cluster) -> None:
    assert not has_proxy(cluster, "w1")
    cluster.swarmpy("service", "create", "--name", "shop", "--route", ROUTE, WEB_1)
    wait_served(cluster)
    assert get(cluster, "w1", host="other.test").endswith("404")
    tasks = cluster.tasks("shop")
    cluster.swarmpy("service", "update", "-d", "--route-add", "other.test,tls=off", "shop")
    wait_served(cluster, "w1", host="other.test")
    assert [task["ID"] for task in cluster.tasks("shop")] == [task["ID"] for task in tasks]
    cluster.swarmpy("service", "rm", "shop")
    wait_until(lambda: not has_proxy(cluster, "w1"), 30, "the proxy is removed")
    assert get(cluster, "w1") == "000"


@pytest.mark.full
def test_an_update_waits_for_a_slow_request(cluster: Cluster) -> None:
    """The image finishes its requests after SIGTERM, so a short grace period makes an early stop visible."""
    options = ["--route", ROUTE, "--update-order", "start-first", "--stop-grace-period", "1s"]
    cluster.swarmpy("service", "create", "--name", "shop", *options, WEB_1)
    wait_served(cluster, "w1", "m2")
    with ThreadPoolExecutor() as pool:
        slow = pool.submit(get, cluster, "w1", "/?delay=20")
        cluster.swarmpy("service", "update", "-d", "--image", WEB_2, "shop")
        replies = []
        while not slow.done():
            replies.append(get(cluster, "m2"))
    assert slow.result().startswith("version=1")
    assert all(reply.endswith("200") for reply in replies)
    assert replies[-1].startswith("version=2")
    wait_until(lambda: not cluster.stopping_count("shop"), 30, "the old task stops")


def the_proxy_outlives_faults(cluster: Cluster) -> None:
    def pid() -> str:
        return cluster.exec_on("w1", "cat", "/run/swarmpy-routes/run/pid").stdout.strip()

    cluster.swarmpy("service", "create", "--name", "shop", "--route", ROUTE, "--mode", "global", WEB_1)
    wait_served(cluster)
    before = pid()
    cluster.kill("w1", "daemon")
    assert get(cluster, "w1").endswith("200")
    cluster.start("w1", "daemon")
    cluster.swarmpy("swarm", "update", "--route-http-port", "8080")
    wait_served(cluster, port=8080)
    assert pid() == before, "the new daemon adopted it"
    cluster.exec_on("w1", "sh", "-c", f"kill -9 {int(before)}")
    wait_until(lambda: pid() != before, 30, "the proxy is restarted")
    wait_served(cluster, "w1", port=8080)
    cluster.kill("w2", "node")
    assert all(get(cluster, "w1", port=8080).endswith("200") for _ in range(10))
    for manager in ("m2", "m3"):
        cluster.kill(manager, "daemon")
    assert all(get(cluster, node, port=8080).endswith("200") for node in ("m1", "m2", "w1"))


def assert_no_request_fails(
    cluster: Cluster, name: str, operation: Callable[[], object], *, kills: bool = False
) -> None:
    """Send requests to m1 from the start of an operation until another task answers.

    If the operation kills the task, they begin at its end: a dying task can take both attempts, which is a 502.
    """
    [before] = cluster.tasks("shop")
    replies, longest = [], 0.0
    with ThreadPoolExecutor() as pool:
        running = pool.submit(operation)
        if kills:
            running.result()
        while not running.done() or [one["ID"] for one in cluster.tasks("shop")] in ([], [before["ID"]]):
            started = time.monotonic()
            replies.append(get(cluster, "m1"))
            longest = max(longest, time.monotonic() - started)
        running.result()
    print(f"{name}: {len(replies)} requests, the longest took {longest:.1f} s")
    assert replies
    assert [reply for reply in replies if not reply.endswith("200")] == []


def requests_wait_through_every_kind_of_gap(cluster: Cluster) -> None:
    def node() -> str:
        return cluster.tasks("shop")[0]["Node"]

    def crash() -> None:
        cluster.engine("kill", *cluster.container_ids("shop", node()), node=node())

    def drain() -> None:
        cluster.swarmpy("node", "update", "--availability", "drain", "--wait", drained := node(), seconds=90)
        wait_until(lambda: get(cluster, drained, HEALTH_PATH).endswith("503"), 30, "its health path fails")
        assert get(cluster, "m1", HEALTH_PATH).endswith("200")
        cluster.swarmpy("node", "update", "--availability", "active", drained)

    def update(*flags: str) -> None:
        cluster.swarmpy("service", "update", *flags, "shop", seconds=90)

    options = ["--route", ROUTE, "--constraint", "node.role==worker", "--update-order", "stop-first"]
    cluster.swarmpy("service", "create", "--name", "shop", *options, "-d", WEB_1)
    wait_served(cluster, "m1")
    volume = "type=volume,source=shop-data,target=/data"
    assert_no_request_fails(cluster, "crash", crash, kills=True)
    assert_no_request_fails(cluster, "lost node", lambda: cluster.kill(node(), "node"), kills=True)
    cluster.start_all()
    assert_no_request_fails(cluster, "update", lambda: update("--image", WEB_2, "--mount-add", volume))
    assert_no_request_fails(cluster, "drain with a volume", drain)
    cluster.swarmpy("service", "scale", "shop=0")
    wait_until(lambda: get(cluster, "m1").endswith("503"), 30, "the route has no task")
    assert "no task accepted" in cluster.swarmpy("route", "logs", "--tail", "1", "shop").stdout


@pytest.mark.full
@pytest.mark.destructive
@pytest.mark.timeout(600)
def test_requests_wait_through_gaps_and_the_proxy_outlives_faults(cluster: Cluster) -> None:
    requests_wait_through_every_kind_of_gap(cluster)
    cluster.swarmpy("service", "rm", "shop")
    wait_until(lambda: not has_proxy(cluster, "w1"), 30, "the proxy is removed")
    the_proxy_outlives_faults(cluster)


@pytest.mark.full
def test_an_unclear_port_is_explained(cluster: Cluster) -> None:
    cluster.create("idle", "--route", ROUTE, image=WEB_1.replace("web:1", "sleeper"))
    errors = ("service", "ps", "--no-trunc", "--format", "{{.Error}}", "idle")
    wait_until(lambda: "names no port" in cluster.swarmpy(*errors).stdout, 30, "the task says why")


@pytest.mark.full
def test_visitors_get_the_projects_pages_and_the_log_names_them(cluster: Cluster, tmp_path) -> None:
    (tmp_path / "errors").mkdir()
    (tmp_path / "errors/500.html").write_text("Sorry %[path] ")
    (tmp_path / "compose.yaml").write_text(
        f"""
services:
  web:
    image: {WEB_1}
    volumes: ["./errors:/errors:ro"]
    configs: [soon]
    x-routes: ["{ROUTE},error-page=/errors/500.html,maintenance-page=soon"]
configs:
  soon: {{content: "Back soon "}}
"""
    )
    cluster.swarmpy("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "paged", seconds=90)
    wait_served(cluster, "w1")
    get(cluster, "w1", "/?delay=1.2")
    slow = ("route", "logs", "--min-duration", "1s", "--format", "{{.Path}} {{.UserAgent}} {{.RequestID}}")
    wait_until(lambda: "/ curl/" in cluster.swarmpy(*slow).stdout, 30, "the slow request is logged")
    cluster.swarmpy("service", "scale", "paged_web=0")
    wait_until(lambda: get(cluster, "w1") == "Sorry %[path] 503", 30, "the error page is served")
    cluster.swarmpy("service", "update", "-d", "--route-add", "shop.test,maintenance=true", "paged_web")
    wait_until(lambda: get(cluster, "w1") == "Back soon 503", 30, "the maintenance page is served")
    cluster.swarmpy("stack", "rm", "paged", seconds=90)
