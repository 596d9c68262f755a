"""Updates and canaries that hang on one of two pages, with clients that give up first."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.route_requests import ROUTE, get, wait_served

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]

HANG = (
    "sh -c \"sed -i '2i env | grep -qx QUERY_STRING=second && sleep 600' /www/cgi-bin/index.cgi; exec serve\""
)
CLIENTS = """
get() { curl -s -o /dev/null --noproxy '*' -H 'Host: shop.test' -m "$1" "$url/?$2"; }
url=$1
for client in 1 2 3; do
    (for n in $(seq 60); do get 60 delay=8 || sleep 1; done) &
done
for n in $(seq 1000); do get 2 first & get 2 second & sleep 0.3; done
"""


@contextmanager
def clients(cluster: Cluster) -> Iterator[None]:
    """Ask for two pages with a timeout of 2 s, beside three long polls."""
    command = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", cluster.lab.name, "c1", "--"]
    command += ["sh", "-c", CLIENTS, "clients", f"http://{cluster.lab.node('w1').address}"]
    with subprocess.Popen(command, start_new_session=True) as process:
        try:
            wait_until(
                lambda: cluster.swarmpy("route", "logs").stdout.count("\n") > 60, 60, "clients are served"
            )
            yield
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def test_a_version_that_hangs_fails_and_long_polls_fail_none(cluster: Cluster) -> None:
    def update(*options: str) -> str:
        return cluster.swarmpy("service", "update", *options, "shop", check=False, seconds=150).stderr

    def serves(version: int) -> bool:
        return get(cluster, "m1", "/?second").startswith(f"version={version}")

    cluster.swarmpy(
        "service", "create", "--name", "shop", "--route", ROUTE, "--stop-grace-period", "1s", WEB_1
    )
    wait_served(cluster)
    with clients(cluster):
        assert "without an answer), against 0 of " in update("--image", WEB_2, "--entrypoint", HANG)
        wait_until(lambda: serves(1), 30, "the good version serves again")
        assert "rolled back" not in update("--image", WEB_2)
        assert serves(2)
        assert "unanswered" in update("--canary", "50%:30s", "--image", WEB_1, "--entrypoint", HANG)
        assert "aborted" not in update("--canary", "50%:10s", "--image", WEB_1)
        wait_until(lambda: serves(1), 30, "the healthy canary is promoted")
