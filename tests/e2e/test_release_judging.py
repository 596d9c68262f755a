"""Bad releases on real nodes: beside a busy worker, behind a proxy, during a fault and by single requests."""

import json
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.paths import BLOCK, UNBLOCK

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(660)]

FRONT = r"""#!/bin/sh
reply=$(timeout 5 wget -q -O - http://app/ 2>&1) || case "$reply" in
  *500*) printf 'Status: 500 Error\r\n';; *) printf 'Status: 502 Bad Gateway\r\n';; esac
printf 'Content-Type: text/plain\r\n\r\n%s ' "$reply"
"""
APP = r"""#!/bin/sh
[ VERSION != errors ] && timeout 2 wget -q -O /dev/null http://db/ || printf 'Status: 500 Error\r\n'
printf 'Content-Type: text/plain\r\n\r\nVERSION'
"""
SERVE = 'printf %s "$$SCRIPT" | sed "s/VERSION/$$V/" >/www/cgi-bin/index.cgi; '
DROP = '[ "$$V" != drops ] || exec nc -ll -p 80 -e true; '
WORK = "trap 'until [ -e /tmp/done ]; do sleep 1; done; exit' TERM; while :; do sleep 1; done"


def stack(name: str, app: str, worker: str = "") -> str:
    def on(node: str, **fields: Any) -> dict[str, Any]:
        placement = {"constraints": [f"node.hostname=={node}"]}
        return {"image": WEB_1, "stop_grace_period": "1s", "deploy": {"placement": placement}} | fields

    def serving(script: str, **variables: str) -> dict[str, Any]:
        environment = {"SCRIPT": script.replace("$", "$$"), **variables}
        return on("m1", command=["sh", "-c", f"{SERVE}{DROP}exec /bin/serve"], environment=environment)

    services = {
        "front": serving(FRONT) | {"depends_on": ["app"], "x-routes": [f"{name}.test,port=80,tls=off"]},
        "app": serving(APP, V=app) | {"depends_on": ["db"]},
        "db": on("w1"),
    }
    if worker:
        services["worker"] = on("m1", command=["sh", "-c", WORK], environment={"V": worker})
        services["worker"]["stop_grace_period"] = "5m"
    return json.dumps({"version": "3.8", "services": services})


class Shop:
    """A stack with a proxy, an application and a database."""

    def __init__(self, cluster: Cluster, name: str, worker: str = "") -> None:
        self.cluster = cluster
        self.name = name
        assert self.deploy("one", worker).returncode == 0
        self.wait_for("one")

    def deploy(self, app: str, worker: str = "", flag: str = "--detach=false") -> Any:
        args = ("stack", "deploy", flag, "-c", "-", self.name)
        return self.run(*args, stdin=stack(self.name, app, worker))

    def run(self, *args: str, stdin: str = "") -> Any:
        began = time.monotonic()
        result = self.cluster.swarmpy(*args, stdin=stdin, check=False, seconds=360)
        print(f"$ {' '.join(args)} ({time.monotonic() - began:.0f} s)\n{result.stdout}{result.stderr}")
        return result

    def page(self) -> str:
        url = f"http://{self.cluster.lab.node('m1').address}/"
        args = (
            "curl",
            "-s",
            "--noproxy",
            "*",
            "-m",
            "9",
            "-w",
            "%{http_code}",
            "-H",
            f"Host: {self.name}.test",
        )
        return self.cluster.exec_on("c1", *args, url, check=False).stdout

    def wait_for(self, version: str) -> float:
        return wait_until(lambda: self.page() == f"{version} 200", 90, f"version {version} serves")

    def wait_for_errors(self) -> None:
        wait_until(lambda: self.page().endswith("500"), 60, "the page fails")


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    name = f"judging-{os.getpid()}"
    made = Cluster(labs.up(name, print, managers=1, workers=1, owned=True))
    try:
        yield made
    finally:
        labs.down(name, print)


def test_a_page_comes_back_while_the_old_worker_still_works(cluster: Cluster) -> None:
    shop = Shop(cluster, "busy", worker="one")
    [old] = cluster.container_ids("busy_worker", "m1")
    shop.deploy("errors", "two", "--detach")
    shop.wait_for_errors()
    print(f"the page was back after {shop.wait_for('one'):.0f} s")
    shop.deploy("fixed", "three", "--detach")
    shop.wait_for("fixed")
    assert cluster.container_ids("busy_worker", "m1") == [old]
    cluster.engine("exec", old, "touch", "/tmp/done", node="m1")
    cluster.wait_running("busy_worker", 1)


def test_single_requests_are_judged_by_the_route_in_front(cluster: Cluster) -> None:
    shop = Shop(cluster, "single")
    assert shop.run("service", "update", "--env-add", "V=two", "single_app").returncode == 0
    result = shop.run("service", "update", "--env-add", "V=errors", "single_app")
    assert result.returncode == 1
    assert "rolled back because" in result.stdout + result.stderr
    assert shop.page() == "two 200"

    raw = json.loads(stack("single", "errors"))
    routes = raw["services"]["front"].pop("x-routes")
    raw["services"]["front"]["deploy"]["labels"] = {"io.swarmpy.routes": routes[0]}
    for name, required in (("front", "app"), ("app", "db")):
        raw["services"][name]["deploy"].setdefault("labels", {})["io.swarmpy.start-after"] = (
            f"single_{required}"
        )
    cluster.docker("stack", "deploy", "--detach", "-c", "-", "single", stdin=json.dumps(raw))
    shop.wait_for_errors()
    shop.wait_for("two")


def test_an_application_that_drops_every_request_is_rolled_back_early(cluster: Cluster) -> None:
    shop = Shop(cluster, "drops")
    assert shop.deploy("two").returncode == 0
    result = shop.deploy("drops")
    assert result.returncode == 1
    assert "got status 502 for 90 s" in result.stdout + result.stderr
    shop.wait_for("two")


def test_a_good_release_outlasts_a_broken_path_to_its_database(cluster: Cluster) -> None:
    shop = Shop(cluster, "fault")
    text = json.loads(stack("fault", "two"))
    text["services"]["app"]["deploy"]["update_config"] = {"monitor": "20s"}
    text["services"]["app"]["deploy"]["labels"] = {"io.swarmpy.listen-wait": "40s"}  # to find the fault
    with ThreadPoolExecutor() as pool:
        args = ("stack", "deploy", "--atomic", "-c", "-", "fault")
        deployment = pool.submit(shop.run, *args, stdin=json.dumps(text))
        shop.wait_for("two")
        cluster.exec_on("w1", "nft", BLOCK)
        try:
            time.sleep(60)
        finally:
            cluster.exec_on("w1", "nft", UNBLOCK)
    result = deployment.result()
    assert result.returncode == 0
    assert "the network path between" in result.stdout + result.stderr
    assert shop.page() == "two 200"
