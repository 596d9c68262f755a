"""Requests on real nodes while a service behind their route is replaced, and an upload during an update."""

import json
import os
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(480)]

FRONT = r"""#!/bin/sh
size=$(head -c "${CONTENT_LENGTH:-0}" | wc -c)
sleep "${QUERY_STRING:-0}"
for name in app db; do wget -q -O /dev/null "http://$name/" || failed=$name; done
[ -z "$failed" ] || printf 'Status: 502 Bad Gateway\r\n'
printf 'Content-Type: text/plain\r\n\r\n%s%s ' "$size" "$failed"
"""
"""Reads the body, waits, and only then connects to the services behind it."""


def stack(app: str = WEB_1, db: str = WEB_1) -> str:
    slow = {"command": ["sh", "-c", "sleep 2; exec /bin/serve"]}
    front = {
        "image": WEB_1,
        "command": ["sh", "-c", 'printf %s "$$SCRIPT" >/www/cgi-bin/index.cgi; exec /bin/serve'],
        "environment": {"SCRIPT": FRONT.replace("$", "$$")},
        "stop_grace_period": "1s",
        "depends_on": ["app"],
        "x-routes": ["shop.test,port=80,tls=off"],
    }
    services = {
        "front": front,
        "app": {
            "image": app,
            "healthcheck": {"test": ["CMD", "true"] if app == WEB_2 else ["NONE"]},
            "depends_on": ["db"],
            **slow,
        },
        "db": {"image": db, "volumes": ["data:/data"], **slow},
    }
    return json.dumps({"services": services, "volumes": {"data": {}}})


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    name = f"holds-{os.getpid()}"
    made = Cluster(labs.up(name, print, managers=1, workers=1, owned=True))
    try:
        made.swarmpy("stack", "deploy", "--detach=false", "-c", "-", "shop", stdin=stack(), seconds=120)
        assert get(made) == "0 200"
        yield made
    finally:
        labs.down(name, print)


def curl(cluster: Cluster, query: str = "") -> str:
    url = f"http://{cluster.lab.node('m1').address}/?{query}"
    return f"curl -s --noproxy '*' -m 120 -w '%{{http_code}}\\n' -H 'Host: shop.test' '{url}'"


def on_client(cluster: Cluster, script: str) -> str:
    command = ("lab", "exec", "--name", cluster.lab.name, "c1", "--", "sh", "-c", script)
    return cluster.swarmpy(*command, check=False, seconds=200).stdout.strip()


def get(cluster: Cluster) -> str:
    return on_client(cluster, curl(cluster))


@pytest.mark.parametrize("way", ["update", "new database", "volume move", "drain"])
def test_no_request_fails_while_a_task_behind_the_route_is_replaced(cluster: Cluster, way: str) -> None:
    def running() -> set[str]:
        return {task["ID"] for name in ("shop_app", "shop_db") for task in cluster.tasks(name)}

    def visit(query: str) -> list[str]:
        loop = f"for i in $(seq 600); do {curl(cluster, query)}; [ -e /run/done ] && break; sleep 0.2; done"
        return on_client(cluster, loop).splitlines()

    node = cluster.tasks("shop_db")[0]["Node"]
    deploy = "stack deploy --detach=false -c - shop"
    commands = {
        "update": deploy,
        "new database": deploy,
        "volume move": f"volume move shop_data --to {'w1' if node == 'm1' else 'm1'}",
        "drain": f"node update --availability drain --wait {node}",
    }
    before = running()
    on_client(cluster, "rm -f /run/done")
    with ThreadPoolExecutor() as pool:
        visitors = [pool.submit(visit, query) for query in ("0", "3")]
        try:
            time.sleep(2)
            text = stack(app=WEB_2) if way == "update" else stack(db=WEB_2)
            cluster.swarmpy(*commands[way].split(), stdin=text, seconds=120)
            wait_until(lambda: len(running()) == 2, 60, "the replacement runs")
        finally:
            on_client(cluster, "touch /run/done")
    cluster.swarmpy("node", "update", "--availability", "active", node)
    replies = [reply for visitor in visitors for reply in visitor.result()]
    print(f"{way}: {len(replies)} requests")
    assert running() != before
    assert set(replies) == {"0 200"}


def test_an_upload_of_70_seconds_outlasts_an_update(cluster: Cluster) -> None:
    script = f"head -c 7000000 /dev/zero | {curl(cluster)} -H Expect: --limit-rate 100000 --data-binary @-"
    with ThreadPoolExecutor() as pool:
        upload = pool.submit(on_client, cluster, script)
        time.sleep(3)
        cluster.swarmpy("service", "update", "--env-add", "A=1", "shop_front", seconds=120)
        assert cluster.stopping_count("shop_front") == 1, "the update does not wait for the upload"
    assert upload.result() == "7000000 200"
    wait_until(lambda: not cluster.stopping_count("shop_front"), 30, "the old task stops")
