"""What changes of the ingress table cost real daemons, with HAProxy, the disk and the kernel that the simulator lacks.

    python -m tests.bench.table_cost [--sites 90] [--changes 10]        (as root)

One manager and two workers run the sites. One more site's task is replaced on the manager, again and again. Then a
worker's machine is killed. The figures are CPU time, so a busy machine changes them little.
"""

import argparse
import os
import tempfile
import time
from pathlib import Path

from swarmpy.lab import cluster as lab_cluster
from tests.bench import accounted
from tests.bench.idle import SETTLE_TIME, print_profile
from tests.bench.many_sites import deploy, wait_for_sites
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster

TIMEOUT = 600


def create(cluster: Cluster, count: int) -> list[str]:
    sites = [f"site{number}" for number in range(count)]
    deploy(cluster, sites)
    flags = ("--constraint=node.role==manager", "--update-monitor=100ms", "--stop-signal=KILL")
    cluster.create("changed", "--route=changed.test,port=80,tls=off", *flags)
    wait_for_sites(cluster, ["m1"], [*sites, "changed"], time.monotonic() + TIMEOUT)
    time.sleep(SETTLE_TIME)
    return sites


def replace_task(cluster: Cluster, folder: Path, changes: int) -> None:
    accounted.collect(cluster.lab, folder)
    started = time.monotonic()
    for _ in range(changes):
        before = cluster.tasks("changed")[0]["ID"]
        cluster.swarmpy("service", "update", "--detach", "--force", "changed")
        while [one["ID"] for one in cluster.tasks("changed")] in ([], [before]):
            time.sleep(1)
    print(f"{changes} tasks were replaced in {time.monotonic() - started:.0f} s")
    print_profile(accounted.collect(cluster.lab, folder))


def lose_node(cluster: Cluster, folder: Path, sites: list[str]) -> None:
    accounted.collect(cluster.lab, folder)
    started = time.monotonic()
    cluster.kill("w2", "node")
    wait_for_sites(cluster, ["m1", "w1"], sites, started + TIMEOUT)
    print(f"all sites answer {time.monotonic() - started:.0f} s after the loss of a node")
    print_profile(accounted.collect(cluster.lab, folder, without="w2"))


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.table_cost", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--sites", type=int, default=90)
    parser.add_argument("--changes", type=int, default=10)
    options = parser.parse_args()
    with temporary_lab(f"tables-{os.getpid()}", managers=1, workers=2, with_cluster=False) as lab:
        folder = Path(tempfile.mkdtemp(dir=lab.folder))
        lab_cluster.bootstrap(lab, print, wrapper=accounted.wrapper(folder))
        cluster = Cluster(lab)
        sites = create(cluster, options.sites)
        replace_task(cluster, folder, options.changes)
        lose_node(cluster, folder, sites)


if __name__ == "__main__":
    main()
