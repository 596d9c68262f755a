"""Many routed sites of one replica on three real nodes, of which one is killed.

    python -m tests.bench.many_sites [--sites 250] [--minutes 20]        (as root, alone on the machine)

A site answers once every live node's proxy serves it. The exit code is 1 if a site does not answer within the
time limit, before or after the loss.
"""

from __future__ import annotations

import argparse
import http.client
import os
import time
from collections.abc import Iterable

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import nodes
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, Cluster

SITES_PER_STACK = 25


def deploy(cluster: Cluster, sites: list[str]) -> None:
    for start in range(0, len(sites), SITES_PER_STACK):
        services = "".join(
            f"  {site}: {{image: '{WEB_1}', x-routes: ['{site}.test,port=80,tls=off']}}\n"
            for site in sites[start : start + SITES_PER_STACK]
        )
        command = ("stack", "deploy", "--detach", "-c", "-", f"from{start}")
        cluster.swarmpy(*command, stdin=f"services:\n{services}", seconds=120)


def answers(address: str, site: str) -> bool:
    """The timeout is short, because the proxy holds the requests of a site without a task."""
    connection = http.client.HTTPConnection(address, timeout=0.5)
    try:
        connection.request("GET", "/", headers={"Host": f"{site}.test"})
        return connection.getresponse().status == 200
    except (OSError, http.client.HTTPException):
        return False
    finally:
        connection.close()


def wait_for_sites(cluster: Cluster, through: Iterable[str], sites: list[str], deadline: float) -> None:
    """Return after a round in which every site has answered at the first attempt."""
    addresses = [cluster.lab.node(name).address for name in through]

    def silent(candidates: list[str]) -> list[str]:
        in_time = (site for site in candidates if time.monotonic() < deadline)
        good = {site for site in in_time if all(answers(address, site) for address in addresses)}
        return [site for site in candidates if site not in good]

    def wait() -> list[str]:
        missing = silent(sites)
        while missing and time.monotonic() < deadline:
            time.sleep(0.2)
            missing = silent(missing) or silent(sites)
        return missing

    client = nodes.require_running(cluster.lab, cluster.lab.node("c1"))
    if missing := run_in_netns(f"/proc/{client.pid}/ns/net", wait):
        print(cluster.swarmpy("status", node=next(iter(through)), check=False).stdout)
        raise SystemExit(f"time is up: {len(missing)} sites have not answered, such as {missing[0]}")


def measure(cluster: Cluster, count: int, deadline: float) -> None:
    sites = [f"site{number}" for number in range(count)]
    started = time.monotonic()
    deploy(cluster, sites)
    wait_for_sites(cluster, cluster.managers, sites, deadline)
    print(f"{count} sites answer {time.monotonic() - started:.1f} s after the first deployment", flush=True)
    victim = cluster.leader()
    lost = len(cluster.engine("ps", "-q", node=victim).stdout.split())
    started = time.monotonic()
    cluster.kill(victim, "node")
    wait_for_sites(cluster, [name for name in cluster.managers if name != victim], sites, deadline)
    seconds = time.monotonic() - started
    print(f"{count} sites answer again {seconds:.1f} s after the loss of the leader, which ran {lost}")


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.many_sites", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--sites", type=int, default=250)
    parser.add_argument("--minutes", type=float, default=20, help="The time limit")
    options = parser.parse_args()
    deadline = time.monotonic() + 60 * options.minutes
    with temporary_lab(f"sites-{os.getpid()}", managers=3, workers=0) as lab:
        measure(Cluster(lab), options.sites, deadline)


if __name__ == "__main__":
    main()
