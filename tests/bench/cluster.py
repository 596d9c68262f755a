"""Startup, recovery and failover times of a real cluster, and their effect on clients.

    python -m tests.bench.cluster [--rounds N] [--only PART]      needs root

Uses a temporary lab of 3 managers and 2 workers.
"""

import argparse
import json
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from datetime import UTC, datetime

from tests.bench import node_loss
from tests.bench.results import OURS, Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.report import Report


def time_command(cluster: Cluster, *words: str) -> float:
    """Return the wall time of a CLI command in seconds, including process startup."""
    env = os.environ | {"SWARMPY_HOST": cluster.socket("m1", "SWARMPY_HOST")}
    started = time.perf_counter()
    subprocess.run([sys.executable, "-m", "swarmpy", *words], env=env, check=True, capture_output=True)
    return time.perf_counter() - started


def commands(cluster: Cluster, notes: Samples) -> None:
    """Time `node ls` and service creation with a cached image."""
    for _ in range(5):
        notes.add("node ls, including CLI startup (s)", OURS, time_command(cluster, "node", "ls"))
    started = time.monotonic()
    cluster.create("five", "--replicas", "5")
    cluster.wait_running("five", 5)
    notes.add("service create to 5/5, cached image (s)", OURS, time.monotonic() - started)
    cluster.swarmpy("service", "rm", "five")


def failover(cluster: Cluster, notes: Samples) -> None:
    """Kill the leader's daemon and time until a write succeeds on another manager."""
    leader = cluster.leader()
    other = next(name for name in cluster.managers if name != leader)
    started = time.monotonic()
    cluster.kill(leader, "daemon")
    words = ["service", "create", "-d", "--name", f"after{time.time_ns()}", WEB_1]
    wait_until(
        lambda: cluster.swarmpy(*words, node=other, check=False).returncode == 0, 30, "a write succeeds"
    )
    notes.add("leader killed to next write (s)", OURS, time.monotonic() - started)
    cluster.start(leader, "daemon")


def worker_lost(cluster: Cluster, notes: Samples) -> None:
    """Kill a worker's host and time until it is down and until its replicas run elsewhere."""
    cluster.create("exodus", "--replicas", "5")
    cluster.wait_running("exodus", 5)
    started = time.monotonic()
    cluster.kill("w2", "node")
    wait_until(lambda: cluster.nodes()["w2"]["Status"] == "Down", 45, "w2 is Down")
    notes.add("worker killed to Down (s)", OURS, time.monotonic() - started)

    def moved() -> bool:
        running = cluster.tasks("exodus")
        return len(running) == 5 and "w2" not in {task["Node"] for task in running}

    wait_until(moved, 45, "all replicas are rescheduled")
    notes.add("worker killed to tasks rescheduled (s)", OURS, time.monotonic() - started)


def mesh(cluster: Cluster, notes: Samples) -> None:
    """Time from a task becoming healthy to its first response through another node.

    The only task runs on m1, with a health check every 500 ms. Requests arrive at w2 at 50 per second,
    starting before the task exists.
    """
    health = ["--health-cmd", "true", "--health-interval", "500ms"]
    words = ["--constraint", "node.hostname==m1", "-p", f"{node_loss.PORT}:80", *health]
    with node_loss.background_requests(cluster.lab.name, cluster.lab.node("w2").address, 50, 10) as told:
        cluster.docker("service", "create", "-d", "--name", "web", *words, WEB_1)
        [task] = cluster.wait_running("web", 1)
        requests = told()
    shown = cluster.docker("inspect", "--format", "{{json .Status.Timestamp}}", task["ID"]).stdout
    since = datetime.fromisoformat(json.loads(shown)[:26].rstrip("Z")).replace(tzinfo=UTC).timestamp()
    first = min(at for at, reason in requests if not reason)
    notes.add("task healthy to first response through another node (s)", OURS, first - since)
    failed = [(round(at - first, 3), reason) for at, reason in requests if reason and at > first]
    notes.add("failed requests after that first response", OURS, len(failed))
    print("   ", failed[:10], flush=True)


def last_failure(cluster: Cluster, notes: Samples) -> None:
    """Kill a worker's host while m1 receives 200 requests per second. Every node runs a task."""
    requests, started, _ = node_loss.kill_under_load(cluster.lab.name, 200, 12, "w2", "m1")
    failed = [at - started for at, reason in requests if reason]
    notes.add("machine killed to last failed request (s)", OURS, max(failed, default=0.0))
    notes.add("failed requests in that time, at 200 requests/s", OURS, len(failed))


PARTS: dict[str, Callable[[Cluster, Samples], None]] = {
    "commands": commands,
    "failover": failover,
    "node loss": worker_lost,
    "mesh": mesh,
    "last failure": last_failure,
}


@contextmanager
def fresh_cluster(notes: Samples) -> Iterator[Cluster]:
    """Create a temporary lab and record its startup time."""
    started = time.monotonic()
    with temporary_lab(f"bench-{os.getpid()}") as lab:
        notes.add("lab up, 5 nodes Ready (s)", OURS, time.monotonic() - started)
        yield Cluster(lab)


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m tests.bench.cluster")
    parser.add_argument("--rounds", type=int, default=3, help="Repetitions of each part (%(default)s)")
    parser.add_argument("--only", choices=[*PARTS], action="append", help="Measure only this part")
    options = parser.parse_args()
    notes = Samples()
    with Report("tests.bench.cluster") as report:
        with fresh_cluster(notes) as cluster:
            for name in options.only or PARTS:
                for _ in range(options.rounds):
                    PARTS[name](cluster, notes)
                    cluster.reset()
        report.add(*table(notes.figures))


if __name__ == "__main__":
    main()
