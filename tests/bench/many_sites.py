"""Many routed sites of one replica on three real nodes, of which one is killed.

    python -m tests.bench.many_sites [--sites 250] [--minutes 20] [--release VERSION]     (as root, alone on the machine)

A site answers once every live node's proxy serves it. The limit is the time in which the two other Engines
start as many plain containers, beside their sites. The exit code is 1 if a site does not answer in time.
"""

import argparse
import http.client
import itertools
import os
import re
import time
from collections.abc import Iterable

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import cluster as lab_cluster
from swarmpy.lab import nodes
from tests import engines
from tests.bench.beside_swarm import plain
from tests.bench.contenders import program_seconds
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, Cluster
from tests.upgrade import release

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
    """The proxy holds the request while the site has no task."""
    connection = http.client.HTTPConnection(address, timeout=5)
    try:
        connection.request("GET", "/", headers={"Host": f"{site}.test"})
        return connection.getresponse().status == 200
    except OSError, http.client.HTTPException:
        return False
    finally:
        connection.close()


def wait_for_sites(cluster: Cluster, through: Iterable[str], sites: list[str], deadline: float) -> None:
    """Return once each site has answered through each node."""
    addresses = [cluster.lab.node(name).address for name in through]

    def wait() -> str:
        for site, address in itertools.product(sites, addresses):
            while not answers(address, site):
                if time.monotonic() > deadline:
                    return site
                time.sleep(0.1)
        return ""

    client = nodes.require_running(cluster.lab, cluster.lab.node("c1"))
    if missing := run_in_netns(f"/proc/{client.pid}/ns/net", wait):
        print(cluster.swarmpy("status", node=next(iter(through)), check=False).stdout)
        raise SystemExit(f"time is up: {missing} has not answered")


def measure(cluster: Cluster, count: int, deadline: float) -> None:
    sites = [f"site{number}" for number in range(count)]
    started = time.monotonic()
    deploy(cluster, sites)
    wait_for_sites(cluster, cluster.managers, sites, deadline)
    print(f"{count} sites answer {time.monotonic() - started:.1f} s after the first deployment", flush=True)
    victim = cluster.leader()
    others = [name for name in cluster.managers if name != victim]
    lost = re.findall(r"_(site\d+)\.", cluster.engine("ps", "--format", "{{.Names}}", node=victim).stdout)
    if not lost:
        raise SystemExit(f"the leader {victim} runs none of the sites: use more")
    started = time.monotonic()
    with plain(cluster.lab, len(lost), without=victim):
        limit = time.monotonic() - started
    print(f"the other Engines start {len(lost)} plain containers in {limit:.1f} s", flush=True)
    before = program_seconds(cluster.lab, "daemon", without=victim)
    started = time.monotonic()
    cluster.kill(victim, "node")
    wait_for_sites(cluster, others, lost, deadline)
    seconds = time.monotonic() - started
    print(
        f"the leader's {len(lost)} sites answer again after {seconds:.1f} s: {seconds / limit:.2f} times that"
    )
    used = program_seconds(cluster.lab, "daemon", without=victim) - before
    print(f"the other daemons took {used:.1f} s of CPU meanwhile")
    wait_for_sites(cluster, others, sites, deadline)


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.many_sites", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--sites", type=int, default=250)
    parser.add_argument("--minutes", type=float, default=20, help="The time limit")
    parser.add_argument("--release", choices=release.since("0.8.0"), help="Run this release instead")
    options = parser.parse_args()
    deadline = time.monotonic() + 60 * options.minutes
    print(f"On {engines.use_newest()}")
    with temporary_lab(f"sites-{os.getpid()}", managers=3, workers=0, with_cluster=False) as lab:
        wrapper = release.check_out(lab.folder / "release", options.release) if options.release else ()
        lab_cluster.bootstrap(lab, print, wrapper=wrapper)
        measure(Cluster(lab, wrapper), options.sites, deadline)


if __name__ == "__main__":
    main()
