"""`swarmpy volume move`: its rate beside `tar | nc`, its downtime beside a full copy, and peak memory.

python -m tests.bench.volumes [--megabytes 1000] [--rounds 3]        (as root)
"""

import argparse
import os
import re
import subprocess
import sys
import time
from pathlib import Path

from swarmpy.lab import nodes
from tests.bench.results import OURS, Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster, wait_until
from tests.report import Report

FILES, PORT = 100, "9000"
SOURCE, COPY = "/var/lib/docker/volumes/bench/_data", "/var/lib/docker/bench-copy"
NETCAT, RATE = "tar and nc", "rate (MB/s)"
ROLES = {"w1": "source", "m1": "manager", "w2": "target"}
FULL_COPY, PAGE = "without rsync", 8192
CHANGES = {
    "1% of the files replaced": "head -c {size} /dev/urandom >1",
    "1% of the pages of every file changed": (
        "for n in $(seq {files}); do for page in $(seq $((RANDOM % 100)) 100 {pages}); do "
        "dd if=/dev/urandom of=$n bs={page} seek=$page count=1 conv=notrunc 2>/dev/null; done; done"
    ),
}
TASK = "cd /data; note() {{ cat /proc/uptime >>times; }}; note; trap '{change}; note; exit' TERM; sleep 1d & wait"
"""Notes the time when it starts and when it exits. It makes its change on SIGTERM, so after any precopy."""


def fill(cluster: Cluster, megabytes: int) -> None:
    cluster.engine("volume", "create", "bench", node="w1")
    script = (
        f"for n in $(seq {FILES}); do head -c {megabytes * 10**6 // FILES} /dev/urandom >{SOURCE}/$n; done"
    )
    cluster.exec_on("w1", "sh", "-c", f"{script}; sync -f {SOURCE}")


def netcat(cluster: Cluster) -> float:
    """Return the seconds from connecting until the copy is on disk, without the start of `lab exec`."""
    on_target = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", cluster.lab.name, "w2", "--"]
    receive = f"mkdir {COPY} && nc.openbsd -dl {PORT} | tar -xC {COPY} && sync -f {COPY} && date +%s.%N"
    send = f"date +%s.%N; tar -cC {SOURCE} . | nc.openbsd -N {cluster.lab.node('w2').address} {PORT}"
    with subprocess.Popen([*on_target, "sh", "-c", receive], stdout=subprocess.PIPE) as receiver:
        wait_until(lambda: PORT in cluster.exec_on("w2", "ss", "-ltn").stdout, 30, "nc listens")
        started = float(cluster.exec_on("w1", "sh", "-c", send).stdout)
        ended = float(receiver.communicate()[0])
    cluster.exec_on("w2", "rm", "-r", COPY)
    return ended - started


def move(cluster: Cluster) -> float:
    started = time.monotonic()
    cluster.swarmpy("volume", "move", "bench", "--node", "w1", "--to", "w2", seconds=300)
    seconds = time.monotonic() - started
    cluster.swarmpy("volume", "rm", "--force", "--node", "w2", "bench")
    cluster.swarmpy("volume", "use", "--node", "w1", "bench")
    return seconds


def downtime(cluster: Cluster) -> float:
    """Move the task's volume to the other worker, and return the seconds from its exit to its next start."""
    source = cluster.wait_running("bench", 1)[0]["Node"]
    target = "w2" if source == "w1" else "w1"
    cluster.swarmpy("volume", "move", "bench", "--node", source, "--to", target, seconds=300)
    cluster.swarmpy("volume", "rm", "--force", "--node", source, "bench")
    lines = cluster.exec_on(target, "tail", "-n2", f"{SOURCE}/times").stdout.splitlines()
    exited, started = (float(line.split()[0]) for line in lines)
    return started - exited


def measure_downtime(cluster: Cluster, megabytes: int, rounds: int) -> Samples:
    samples, size = Samples(), megabytes * 10**6 // FILES
    flags = ("--mount", "src=bench,dst=/data", "--volume-affinity", "required", "--stop-grace-period", "60s")
    for case, change in CHANGES.items():
        script = TASK.format(change=change.format(size=size, files=FILES, page=PAGE, pages=size // PAGE - 1))
        [node] = cluster.swarmpy("volume", "inspect", "-f", "{{.Node}}", "bench").stdout.split()
        pinned = f"node.hostname=={node}"
        cluster.create("bench", *flags, "--constraint", pinned, command=("sh", "-c", script))
        cluster.wait_running("bench", 1)
        cluster.swarmpy("service", "update", "--constraint-rm", pinned, "--update-monitor", "1s", "bench")
        for _ in range(rounds):
            with cluster.without_program("w1", "rsync"):
                samples.add(f"downtime, {case} (s)", FULL_COPY, downtime(cluster))
            samples.add(f"downtime, {case} (s)", OURS, downtime(cluster))
        cluster.swarmpy("service", "rm", "bench")
    return samples


def peak_memory(cluster: Cluster, node: str) -> float:
    """Return the peak resident memory of the node's daemon so far, in MiB."""
    daemon = nodes.find_program(cluster.lab, cluster.lab.node(node), "daemon")
    return int(re.findall(r"VmHWM:\s*(\d+)", Path(f"/proc/{daemon.pid}/status").read_text())[0]) / 1024


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.volumes", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--megabytes", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    options, samples = parser.parse_args(), Samples()
    with Report("tests.bench.volumes") as report:
        with temporary_lab(f"volumes-{os.getpid()}", managers=1, workers=2) as lab:
            cluster = Cluster(lab)
            fill(cluster, options.megabytes)
            before = {node: peak_memory(cluster, node) for node in ROLES}
            for _ in range(options.rounds):
                samples.add(RATE, NETCAT, options.megabytes / netcat(cluster))
                samples.add(RATE, OURS, options.megabytes / move(cluster))
            for node, role in ROLES.items():
                samples.add(f"{role} daemon: peak memory before (MiB)", OURS, before[node])
                samples.add(f"{role} daemon: peak memory after (MiB)", OURS, peak_memory(cluster, node))
            downtimes = measure_downtime(cluster, options.megabytes, options.rounds)
        report.add(*table(downtimes.figures, FULL_COPY), "", *table(samples.figures, NETCAT))


if __name__ == "__main__":
    main()
