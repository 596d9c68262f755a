"""Time to get an image running on four nodes with `swarmpy image push`, compared with a registry.

python -m tests.bench.images [--megabytes 200] [--rounds 3]        (as root)
"""

import argparse
import base64
import os
import tempfile
import time
from pathlib import Path

from tests.bench.results import OURS, Samples, table
from tests.bench.volumes import peak_memory
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster
from tests.report import Report

REGISTRY = "registry"
NAMES = {REGISTRY: "registry:5000/bench:latest", OURS: "bench:latest"}
CASES = ("new image", "last layer changed")
ROLES = {"m1": "builder", "m2": "manager", "w1": "worker"}
LAST_LAYER_BYTES = 10**6
TIMEOUT = 600


def write_data(path: Path, size: int) -> None:
    """Write data that gzip shrinks to about 40%, as it does a typical image."""
    with path.open("wb") as file:
        for _ in range(size // 1000):
            file.write(base64.b64encode(os.urandom(360)).ljust(1000))


def deliver(cluster: Cluster, who: str, *, update: bool) -> tuple[float, float]:
    """Return the seconds until the push ends, and until the image runs on the four other nodes."""
    name, started = NAMES[who], time.monotonic()
    if who == REGISTRY:
        cluster.docker("push", name, seconds=TIMEOUT)
    else:
        cluster.swarmpy("image", "push", name, seconds=TIMEOUT)
    pushed = time.monotonic()
    if update:
        cluster.swarmpy("service", "update", "--image", name, "bench", seconds=TIMEOUT)
    else:
        flags = ["--mode", "global", "--constraint", "node.hostname!=m1"]
        flags += ["--update-parallelism", "0", "--update-monitor", "1ms"]
        cluster.swarmpy("service", "create", "--name", "bench", *flags, name, seconds=TIMEOUT)
    return pushed - started, time.monotonic() - started


def measure(cluster: Cluster, who: str, megabytes: int, samples: Samples) -> None:
    """Each call builds from new data, so that no node has any of it."""
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "Dockerfile").write_text("FROM sleeper\nCOPY large /\nCOPY last /\n")
        write_data(Path(directory, "large"), megabytes * 10**6)
        for case in CASES:
            write_data(Path(directory, "last"), LAST_LAYER_BYTES)
            cluster.docker("build", "-q", "-t", NAMES[who], directory, seconds=TIMEOUT)
            cluster.exec_on("m1", "sync", "-f", "/var/lib/docker")
            push, total = deliver(cluster, who, update=case != CASES[0])
            samples.add(f"{case}: push (s)", who, push)
            samples.add(f"{case}: push until running on four nodes (s)", who, total)
    cluster.reset()
    cluster.swarmpy("image", "prune", seconds=TIMEOUT)
    for node in cluster.managers + cluster.workers:
        cluster.engine("rmi", NAMES[who], node=node, check=False)
        cluster.engine("system", "prune", "--force", node=node)


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.images", description=__doc__.splitlines()[0])
    parser.add_argument("--megabytes", type=int, default=200)
    parser.add_argument("--rounds", type=int, default=3)
    options, samples = parser.parse_args(), Samples()
    with Report("tests.bench.images") as report:
        with temporary_lab(f"images-{os.getpid()}", managers=3, workers=2) as lab:
            cluster = Cluster(lab)
            cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")  # five Engines share the CPUs
            before = {node: peak_memory(cluster, node) for node in ROLES}
            for _ in range(options.rounds):
                for who in NAMES:
                    measure(cluster, who, options.megabytes, samples)
            for node, role in ROLES.items():
                samples.add(f"{role} daemon: peak memory before (MiB)", OURS, before[node])
                samples.add(f"{role} daemon: peak memory after (MiB)", OURS, peak_memory(cluster, node))
        report.add(*table(samples.figures, REGISTRY))


if __name__ == "__main__":
    main()
