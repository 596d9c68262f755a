"""Visitors who have all nodes' addresses and know nothing of the health path, while the first is cut off.

With `pytest -s`, the test prints how long each step took.
"""

import os
import shlex
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest
from playwright.sync_api import Page, sync_playwright

from swarmpy.lab import lab as labs
from swarmpy.lab.processes import timeout_scale
from swarmpy.model.labels.routes import HEALTH_PATH
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.web.browser import CHROMIUM_FLAGS

pytestmark = [
    pytest.mark.lab,
    pytest.mark.browser,
    pytest.mark.full,
    pytest.mark.destructive,
    pytest.mark.timeout(600),
]
URL = "https://shop.test/"
REFUSED = "refused"
CURL_CANNOT_CONNECT = 7
DETECTION_SECONDS = 10
"""Longer than a node takes to find that it is cut off."""


@pytest.fixture
def cluster() -> Iterator[Cluster]:
    """Three managers, to whose addresses the client and m1 resolve shop.test. Its only task is on m2."""
    name = f"partitions-{os.getpid()}"
    made = Cluster(labs.up(name, print, managers=3, workers=0, owned=True))
    try:
        hosts = "".join(f"{node.address} shop.test\n" for node in made.lab.members)
        for node in ("c1", "m1"):
            made.exec_on(node, "sh", "-c", f"echo multi on >/etc/host.conf; printf '{hosts}' >>/etc/hosts")
        made.create("shop", "--route", "shop.test,tls=internal", "--constraint", "node.hostname==m2")
        for node in made.managers:
            wait_until(lambda node=node: curl(made, f"https://{node}/").endswith("200"), 60, f"{node} serves")
        yield made
    finally:
        labs.down(name, print)


def curl(cluster: Cluster, url: str, summary: str = "%{http_code}") -> str:
    """Return the body and the summary of a request from the external client, or REFUSED."""
    words = ["curl", "-sk", "--noproxy", "*", "-m", "20", "-w", summary, "-H", "Host: shop.test", url]
    done = labs.run_on_node(cluster.lab, "c1", words)
    return REFUSED if done.returncode == CURL_CANNOT_CONNECT else done.stdout


def health(cluster: Cluster, node: str = "m1") -> str:
    return curl(cluster, f"http://{node}{HEALTH_PATH}")


def wait_health(cluster: Cluster, expected: str, description: str) -> None:
    seconds = wait_until(lambda: health(cluster) == expected, 60, description)
    print(f"{description}: {seconds:.1f} s")


def assert_health_stays(cluster: Cluster, expected: str) -> None:
    until = time.monotonic() + DETECTION_SECONDS
    while time.monotonic() < until:
        assert health(cluster) == expected
        time.sleep(0.2)


@contextmanager
def browser_tab(cluster: Cluster, directory: Path) -> Iterator[Page]:
    """Run Chromium on the external client. Its own resolver would take only one address from /etc/hosts."""
    command = labs.node_command(cluster.lab, cluster.lab.node("c1"), ["chromium"])
    program = directory / "chromium"
    program.write_text(f'#!/bin/sh\nexec {shlex.join(command)} "$@"\n')
    program.chmod(0o755)
    flags = [*CHROMIUM_FLAGS, "--no-proxy-server", "--disable-features=AsyncDns"]
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=program, args=flags)
        page = browser.new_page(ignore_https_errors=True)
        page.set_default_timeout(60_000 * timeout_scale())
        yield page
        browser.close()


def visit(page: Page) -> str:
    """Load the site, and return the address that served it."""
    response = page.goto(URL)
    assert response.status == 200
    return response.server_addr()["ipAddress"]


def stopped_daemons_are_no_partition(cluster: Cluster) -> None:
    for node in ("m2", "m3"):
        cluster.kill(node, "daemon")
    assert_health_stays(cluster, "ok200")
    assert curl(cluster, "https://m1/").endswith("200")


def visitors_move_to_the_next_address(cluster: Cluster, page: Page) -> None:
    first = cluster.lab.node("m1").address
    assert visit(page) == first
    assert curl(cluster, URL, "%{remote_ip}").endswith(first)
    with cluster.cut_off("m1"):
        started = time.monotonic()
        assert visit(page) != first, "the request on its open connection is held, and then repeated"
        print(f"Chromium has the page: {time.monotonic() - started:.1f} s")
        assert curl(cluster, URL).endswith("200")
        assert [health(cluster, node) for node in cluster.managers] == [REFUSED, "ok200", "ok200"]
    wait_health(cluster, "ok200", "it accepts connections again")
    assert curl(cluster, "https://m1/").endswith("200")


def the_refusal_survives_a_restart_but_not_a_dead_daemon(cluster: Cluster) -> None:
    with cluster.cut_off("m1"):
        wait_health(cluster, REFUSED, "it refuses connections")
        cluster.kill("m1", "daemon")
        assert health(cluster) == REFUSED
        cluster.start("m1", "daemon")
        assert_health_stays(cluster, REFUSED)
        cluster.kill("m1", "daemon")
    wait_until(lambda: curl(cluster, "https://m1/").endswith("200"), 60, "it serves without a daemon")
    cluster.start("m1", "daemon")
    wait_health(cluster, "ok200", "the new daemon reports health")


def a_local_task_is_served_while_it_runs(cluster: Cluster) -> None:
    route = "shop.test/blog,tls=internal,strip-path=true,hold-timeout=0"  # HAProxy checks none of its tasks
    options = ["--name", "blog", "--mode", "global", "--route", route]
    cluster.swarmpy("service", "create", *options, WEB_1, node="m2")
    cluster.wait_running("blog", 3, via="m2")
    with cluster.cut_off("m1"):
        wait_health(cluster, "unavailable503", "its health path fails")
        assert [curl(cluster, "https://m1/blog")[-3:] for _ in range(6)] == ["200"] * 6
        cluster.engine("kill", *cluster.container_ids("blog", "m1"), node="m1")
        wait_health(cluster, REFUSED, "it refuses once its task has died")


def test_a_node_that_is_cut_off_traps_no_visitor(cluster: Cluster, tmp_path: Path) -> None:
    assert "DNS points straight to m1, m2, m3," in cluster.swarmpy("doctor", "--cluster", check=False).stdout
    with browser_tab(cluster, tmp_path) as page:
        visitors_move_to_the_next_address(cluster, page)
    the_refusal_survives_a_restart_but_not_a_dead_daemon(cluster)
    a_local_task_is_served_while_it_runs(cluster)
    wait_health(cluster, "ok200", "it accepts connections again")
    stopped_daemons_are_no_partition(cluster)
