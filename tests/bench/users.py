"""Latency of the API over TLS beside the socket, and of Raft while logins fail.

    python -m tests.bench.users [--rounds 5] [--calls 200]      needs root

Creates a lab of 3 managers. The client runs on the manager that it asks, so that no network is measured.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from swarmpy.client.api import DEFAULT_HOST, ApiError, Client
from swarmpy.lab.layout import CLIENT
from swarmpy.model.labels import NAMESPACE_LABEL
from tests.bench.results import Samples, spread
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster
from tests.report import Report

SOCKET, TLS, LOOPBACK = "socket", "TLS", "tcp://127.0.0.1"
LOGIN_THREADS, LOGIN_SECONDS = 16, 8.0
MYSELF = (sys.executable, "-m", "tests.bench.users")


def milliseconds(call: Callable[[], object]) -> float:
    started = time.perf_counter()
    call()
    return 1000 * (time.perf_counter() - started)


def inspect(calls: int) -> dict[str, dict[str, float]]:
    """On a manager: alternate between both ways, so that other load affects them alike."""
    clients = {SOCKET: Client(DEFAULT_HOST), TLS: Client(LOOPBACK)}

    def command(client: Client) -> None:
        words = [sys.executable, "-m", "swarmpy", "-H", client.host, "service", "inspect", "shop_web"]
        subprocess.run(words, check=True, stdout=subprocess.DEVNULL)

    medians = {}
    for what, call, count in (
        ("one request", lambda client: client.get("/services/shop_web"), calls),
        ("the whole command", command, 3),
    ):
        times = [[milliseconds(lambda: call(one)) for one in clients.values()] for _ in range(count)]  # noqa: B023  called at once
        medians[what] = dict(zip(clients, map(statistics.median, zip(*times, strict=True)), strict=True))
    return medians


def fail_logins(host: str) -> int:
    """On the outside client: present a wrong token for `LOGIN_SECONDS`, and return how often."""
    end = time.monotonic() + LOGIN_SECONDS

    def attempts(_: int) -> int:
        count = 0
        while time.monotonic() < end:
            try:
                Client(host).get("/services")
            except ApiError:
                count += 1
        return count

    with ThreadPoolExecutor(LOGIN_THREADS) as pool:
        return sum(pool.map(attempts, range(LOGIN_THREADS)))


def write_latencies(client: Client, is_running: Callable[[], bool]) -> list[float]:
    times: list[float] = []
    while is_running():
        body = {"ExpiresIn": 3600 * 10**9}
        times.append(milliseconds(lambda: client.call("POST", "/swarmpy/v1/users/ci", body)))  # noqa: B023  called at once
        time.sleep(0.02)
    return times


def measure_writes(cluster: Cluster, token: str, report: Report) -> None:
    leader, end = cluster.leader(), time.monotonic() + LOGIN_SECONDS
    client = Client(cluster.socket(leader, "SWARMPY_HOST"))
    quiet = write_latencies(client, lambda: time.monotonic() < end)
    words = ["env", f"SWARMPY_TOKEN={token[:-40]}{'0' * 40}", *MYSELF, "--fail-logins"]
    words.append(f"tcp://{cluster.lab.node(leader).address}")
    with ThreadPoolExecutor(1) as pool:
        logins = pool.submit(cluster.exec_on, CLIENT, *words)
        loaded = write_latencies(client, lambda: not logins.done())
    rate = int(logins.result().stdout) / LOGIN_SECONDS
    lines = ["| A write on the leader | p50 (ms) | p99 (ms) |", "|---|---|---|"]
    for what, times in (("Alone", quiet), (f"During {rate:.0f} failed logins a second", loaded)):
        cuts = statistics.quantiles(times, n=100, method="inclusive")
        lines.append(f"| {what} | {cuts[49]:.1f} | {cuts[98]:.1f} |")
    report.add(*lines)
    assert cluster.leader() == leader


def measure(cluster: Cluster, rounds: int, calls: int, report: Report) -> None:
    cluster.swarmpy("swarm", "update", "--api-port", "2376")
    token = cluster.swarmpy("user", "create", "ci", "--role=deployer", "--stack=shop").stdout.strip()
    cluster.create("shop_web", "--replicas=0", f"--label={NAMESPACE_LABEL}=shop")
    leader, notes = cluster.leader(), Samples()
    nodes = {"leader": leader, "follower": next(one for one in cluster.managers if one != leader)}
    for _ in range(rounds):
        for role, node in nodes.items():
            done = cluster.exec_on(
                node, "env", f"SWARMPY_TOKEN={token}", *MYSELF, "--inspect", f"--calls={calls}"
            )
            for what, medians in json.loads(done.stdout).items():
                for way, value in {**medians, "ratio": medians[TLS] / medians[SOCKET]}.items():
                    notes.add(f"On the {role}, {what}", way, value)
    rows = (f"| {what} | {' | '.join(map(spread, ways.values()))} |" for what, ways in notes.figures.items())
    report.add("| `service inspect` | Socket (ms) | TLS (ms) | TLS / socket |", "|---|---|---|---|", *rows)
    measure_writes(cluster, token, report)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.users", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=5)
    parser.add_argument("--calls", type=int, default=200)
    parser.add_argument("--inspect", action="store_true", help=argparse.SUPPRESS)
    parser.add_argument("--fail-logins", help=argparse.SUPPRESS)
    options = parser.parse_args()
    if options.inspect or options.fail_logins:
        print(json.dumps(inspect(options.calls) if options.inspect else fail_logins(options.fail_logins)))
        return
    with (
        Report("tests.bench.users") as report,
        temporary_lab(f"users-{os.getpid()}", managers=3, workers=0) as lab,
    ):
        measure(Cluster(lab), options.rounds, options.calls, report)


if __name__ == "__main__":
    main()
