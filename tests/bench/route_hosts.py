"""How long a service's 10th and 1,000th host take until every node serves them over HTTPS.

python -m tests.bench.route_hosts [--rounds 5] [--hosts 1000] [--write]        (as root)
"""

import argparse
import http.client
import os
import socket
import ssl
import statistics
import time
from contextlib import closing, suppress

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import nodes
from tests.bench.results import OURS, Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.route_requests import PROXY_FILES, proxy_workers
from tests.report import Report, add_write_option

FEW = 10
TIMEOUT = 300


def route(number: int) -> str:
    return f"h{number}.test,tls=internal"


def is_served(address: str, host: str, trusted: ssl.SSLContext) -> bool:
    with suppress(OSError), closing(http.client.HTTPConnection(host)) as client:
        with socket.create_connection((address, 443), 30) as plain:
            client.sock = trusted.wrap_socket(plain, server_hostname=host)
        client.request("GET", "/")
        return client.getresponse().status == 200
    return False


def seconds_until_live(cluster: Cluster, number: int, trusted: ssl.SSLContext) -> float:
    """From the start of the command until every node serves the host with its own certificate."""

    def wait() -> None:
        for node in cluster.lab.members:
            while not is_served(node.address, f"h{number}.test", trusted):
                assert time.monotonic() - started < TIMEOUT, f"{node.name} does not serve host {number}"
                time.sleep(0.05)

    client, started = nodes.require_running(cluster.lab, cluster.lab.node("c1")), time.monotonic()
    cluster.swarmpy("service", "update", "-d", "--route-add", route(number), "web")
    run_in_netns(f"/proc/{client.pid}/ns/net", wait)
    return time.monotonic() - started


def grow(cluster: Cluster, present: int, count: int) -> None:
    """Add hosts in one command, and wait until every node has `count` certificates."""
    added = (f"--route-add={route(number)}" for number in range(present + 1, count + 1))
    cluster.swarmpy("service", "update", "-d", *added, "web")
    for node in cluster.lab.members:
        listed = ("grep", "-sc", ".", f"{PROXY_FILES}/certificates.list")

        def has_all(on: str = node.name, run: tuple[str, ...] = listed) -> bool:
            return int(cluster.exec_on(on, *run, check=False).stdout or 0) > count

        wait_until(has_all, TIMEOUT, f"{node.name} has the certificates")
    time.sleep(5)


def measure(cluster: Cluster, options: argparse.Namespace, samples: Samples) -> None:
    cluster.swarmpy("service", "create", "--name", "web", "--route", route(1), WEB_1, seconds=120)
    present, medians, workers = 1, [], []
    for last in (FEW, options.hosts):
        started = time.monotonic()
        grow(cluster, present, last - options.rounds)
        print(f"  {last - options.rounds - present} more hosts took {time.monotonic() - started:.0f} s")
        trusted = ssl.create_default_context(cadata=cluster.swarmpy("swarm", "ca", "--internal").stdout)
        workers.append(proxy_workers(cluster, "w1"))
        name = f"host {last:,} is live on all nodes (s)"
        for number in range(last - options.rounds + 1, last + 1):
            samples.add(name, OURS, seconds_until_live(cluster, number, trusted))
            time.sleep(1)
        medians.append(statistics.median(samples.figures[name][OURS]))
        present = last
    assert workers == [proxy_workers(cluster, "w1")] * 2, "a host took a reload"
    samples.add("ratio of the two", OURS, medians[1] / medians[0])


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.route_hosts", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=5, choices=range(1, FEW - 1))
    parser.add_argument("--hosts", type=int, default=1000)
    add_write_option(parser)
    options, samples = parser.parse_args(), Samples()
    with Report("tests.bench.route_hosts", write=options.write) as report:
        with temporary_lab(f"hosts-{os.getpid()}", managers=1, workers=1) as lab:
            measure(Cluster(lab), options, samples)
        report.add(*table(samples.figures))


if __name__ == "__main__":
    main()
