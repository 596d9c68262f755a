"""On real Engines, a task with an infrequent health check gets traffic as soon as it can pass that check."""

import json
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from tests import postgres
from tests.e2e.cluster import WEB_1, Cluster
from tests.e2e.route_requests import ROUTE, get, wait_served

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

HOUR = "1h"
INITIALIZE = """
mkdir -p $$PGDATA && chown postgres $$PGDATA && exec su postgres -c '
initdb --auth trust && echo "host all all all trust" >>$$PGDATA/pg_hba.conf
pg_ctl -w -o "-c listen_addresses=" start && pg_isready && sleep 5 && psql -c "CREATE TABLE orders ()"
pg_ctl -w stop && exec postgres -c "listen_addresses=*"'
"""
"""As in the official image, a temporary server on a Unix socket runs the init scripts."""


def test_an_update_of_a_site_with_a_volume_fails_no_request(cluster: Cluster) -> None:
    check = ("--health-cmd", "wget -qO- http://127.0.0.1/", "--health-interval", HOUR)
    options = ("--route", ROUTE, "--mount", "src=uploads,dst=/data", "--stop-signal", "SIGKILL", *check)
    cluster.swarmpy("service", "create", "--name", "web", *options, WEB_1, seconds=120)
    wait_served(cluster, "m1")
    done = threading.Event()

    def visit() -> list[tuple[str, float]]:
        visits = []
        while not done.wait(0.1):
            began = time.monotonic()
            visits.append((get(cluster, "m1")[-3:], time.monotonic() - began))
        return visits

    with ThreadPoolExecutor(1) as pool:
        visitor = pool.submit(visit)
        try:
            cluster.swarmpy("service", "update", "--env-add", "V=2", "web", seconds=120)
        finally:
            done.set()
    print(f"the longest of {len(visitor.result())} requests took {max(t for _, t in visitor.result()):.1f} s")
    assert {status for status, _ in visitor.result()} == {"200"}


@pytest.mark.postgres
def test_a_job_awaits_a_new_database_and_not_its_temporary_server(cluster: Cluster) -> None:
    image = postgres.push(cluster)
    here = {"placement": {"constraints": ["node.hostname==m1"]}}
    services = {
        "db": {
            "image": image,
            "command": ["sh", "-c", INITIALIZE],
            "healthcheck": {"test": "pg_isready -U postgres", "interval": HOUR},
            "deploy": here,
        },
        "migrate": {
            "image": image,
            "command": ["psql", "-h", "db", "-U", "postgres", "-c", "TABLE orders"],
            "depends_on": {"db": {"condition": "service_healthy"}},
            "deploy": here | {"mode": "replicated-job", "restart_policy": {"condition": "none"}},
        },
    }
    try:
        cluster.swarmpy(
            "stack", "deploy", "-c", "-", "new", stdin=json.dumps({"services": services}), seconds=180
        )
        print(log := cluster.swarmpy("service", "logs", "-t", "new_db").stdout)
        assert "accepting connections" in log, "the temporary server passes the check"
        print(log := cluster.swarmpy("service", "logs", "-t", "new_migrate").stdout)
        assert "(0 rows)" in log
    finally:
        cluster.swarmpy("stack", "rm", "new", seconds=120)
