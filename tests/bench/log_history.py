"""What keeping logs costs, beside the same cluster with the history off, and a search beside grep.

python -m tests.bench.log_history [--rounds 3] [--seconds 5] [--write]        (as root, after `tools/setup.sh bench`)
"""

import argparse
import os
import random
import re
import resource
import subprocess
import sys
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from swarmpy.adapters.clock import SystemClock
from swarmpy.features.history.adapter.log_store import LogStore
from swarmpy.lab import nodes
from swarmpy.model.streams.kept_logs import STDOUT, Source
from swarmpy.model.syntax.timestamps import parse_timestamp
from tests.bench import nginx
from tests.bench.results import Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster
from tests.report import Report, add_write_option

FILLER = "INFO shop.views GET /api/orders status=200 duration=12ms user=anonymous cache=miss request="
WRITER = """BEGIN { while (1) {
    for (i = 0; i < batch; i++) printf "%d %s%08x%08x%08x%08x\\n", ++n, filler, r(), r(), r(), r()
    fflush(); if ((getline tick) <= 0) exit
} }
function r() { return int(rand() * 2147483647) }"""
"""Prints a batch of numbered lines of about 130 bytes for each line of its input."""
IMPORTS = """
import re, swarmpy.daemon
def resident(): return int(re.findall(r"VmRSS:\\s*(\\d+)", open("/proc/self/status").read())[0])
before = resident()
import swarmpy.features.history.adapter.logs, swarmpy.features.history.agent.logs
print((resident() - before) / 1024)
"""


def proc_file(cluster: Cluster, node: str, name: str) -> str:
    daemon = nodes.find_program(cluster.lab, cluster.lab.node(node), "daemon")
    return Path(f"/proc/{daemon.pid}/{name}").read_text()


def cpu_seconds(cluster: Cluster, node: str) -> float:
    fields = proc_file(cluster, node, "stat").rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def switch(cluster: Cluster, setting: str) -> str:
    cluster.swarmpy("swarm", "update", "--history", setting)
    time.sleep(2)
    return f"history {setting}"


@contextmanager
def daemon_cpu(cluster: Cluster, samples: Samples, what: str, who: str) -> Iterator[None]:
    before = {node: cpu_seconds(cluster, node) for node in ("w1", "m1")}
    started = time.monotonic()
    yield
    for node, role in (("w1", "worker"), ("m1", "manager")):
        share = (cpu_seconds(cluster, node) - before[node]) / (time.monotonic() - started)
        samples.add(f"{what}: {role}'s daemon (% of a core)", who, 100 * share)


def start(cluster: Cluster, name: str, *flags: str, **options) -> None:
    cluster.create(name, "--constraint", "node.hostname==w1", "--stop-grace-period", "1ms", *flags, **options)
    cluster.wait_running(name, 1)


def idle(cluster: Cluster, samples: Samples) -> None:
    """The code is loaded with either setting, so its memory is measured apart."""
    code = float(subprocess.check_output([sys.executable, "-c", IMPORTS]))
    for setting in ("off", "on"):
        who = switch(cluster, setting)
        start(cluster, f"idle-{setting}", command=("sh", "-c", "echo started; exec sleep 1000"))
        time.sleep(2)
        resident = int(re.findall(r"VmRSS:\s*(\d+)", proc_file(cluster, "w1", "status"))[0]) / 1024
        samples.add("idle worker: resident memory (MiB)", who, resident)
    samples.add("of that, the code for logs, with either setting (MiB)", who, code)


def writing(cluster: Cluster, samples: Samples, rate: int, setting: str, seconds: int) -> None:
    who = switch(cluster, setting)
    name, what = f"writer-{rate}-{setting}", f"{rate:,} lines a second"
    script = f'while usleep 90000; do echo; done | awk -v batch={rate // 10} -v filler="$1" "$0"'
    start(cluster, name, command=("sh", "-c", script, WRITER, FILLER))
    time.sleep(1)
    with daemon_cpu(cluster, samples, what, who):
        time.sleep(seconds)
    cluster.swarmpy("service", "rm", name)
    if setting == "on":
        lines = cluster.swarmpy("service", "logs", "--raw", "-t", "--since", "1h", name).stdout.splitlines()
        first, last = (parse_timestamp(line.split()[0]) for line in (lines[0], lines[-1]))
        numbers = [int(line.split()[1]) for line in lines[:-1]]  # the last one may be cut off
        samples.add(f"{what}: rate reached", who, numbers[-1] / (last - first) * 1e9)
        samples.add(f"{what}: lines dropped", who, numbers[-1] - len(numbers))


def flood(cluster: Cluster, samples: Samples, seconds: int) -> None:
    """A task prints as fast as the Engine takes it."""
    who = switch(cluster, "on")
    start(cluster, "flood", command=("yes", FILLER))
    with daemon_cpu(cluster, samples, "unlimited output", who):
        time.sleep(seconds)
    cluster.swarmpy("service", "rm", "flood")
    warnings = cluster.swarmpy("service", "logs", "--grep", "nothing", "flood").stderr
    samples.add("unlimited output: lines dropped", who, sum(map(int, re.findall(r"about (\d+)", warnings))))


def children_cpu() -> float:
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def search(cluster: Cluster, samples: Samples, rounds: int) -> None:
    """Both nodes get the files for a million lines of the day before, as a source and its copy would."""
    folder, plain = cluster.lab.folder / "million", cluster.lab.folder / "million.log"
    store, chance = LogStore(folder, SystemClock()), random.Random(1)
    source = Source(
        node=cluster.nodes()["w1"]["ID"].strip(" *"), service="s", service_name="million", task="t"
    )
    begin = time.time_ns() - 26 * 3600 * 10**9
    with plain.open("wb") as file:
        for first in range(0, 10**6, 500):
            texts = [f"{first + n} {FILLER}{chance.randbytes(16).hex()}\n".encode() for n in range(500)]
            if first % 10_000 == 0:
                texts[0] = b"Traceback\n"
            file.writelines(texts)
            lines = [
                (begin + n * 86_400_000, "", n * 200, STDOUT, text) for n, text in enumerate(texts, first)
            ]
            store.add(store.pack(source, lines), needs_copy=False)
    store.files.close()
    samples.add("a million lines: size (MB)", "history on", store.files.size() / 1e6)
    samples.add("a million lines: size (MB)", "grep", plain.stat().st_size / 1e6)
    for node in ("w1", "m1"):
        cluster.exec_on(node, "cp", "-rT", str(folder), "/var/lib/swarmpy/history/logs")

    def used() -> float:
        return children_cpu() + cpu_seconds(cluster, "w1") + cpu_seconds(cluster, "m1")

    for _ in range(rounds):
        before = used()
        assert cluster.swarmpy("service", "logs", "--grep", "Traceback", "million").stdout.count("\n") == 100
        samples.add("a million lines: search, CPU of all processes (s)", "history on", used() - before)
        before = children_cpu()
        subprocess.check_output(["grep", "-F", "Traceback", plain])
        samples.add("a million lines: search, CPU of all processes (s)", "grep", children_cpu() - before)


def routes(cluster: Cluster, samples: Samples, options: argparse.Namespace) -> None:
    nginx.install_images(cluster)
    start(cluster, "web", "--route", "bench.test,tls=off", image=nginx.NGINX_1)
    url = f"http://{cluster.lab.node('w1').address}/"
    for setting in ("off", "on") * options.rounds:
        who = switch(cluster, setting)
        with daemon_cpu(cluster, samples, "a route at full load", who):
            done = cluster.exec_on(
                "c1", "wrk", "-t1", "-c32", f"-d{options.seconds}s", "-H", "Host: bench.test", url
            )
        rate = float(re.findall(r"Requests/sec:\s*([\d.]+)", done.stdout)[0])
        samples.add("a route at full load: requests a second", who, rate)
    cluster.swarmpy("service", "rm", "web")


def measure(cluster: Cluster, samples: Samples, options: argparse.Namespace) -> None:
    idle(cluster, samples)
    search(cluster, samples, options.rounds)
    for rate, setting in ((1000, "off"), (1000, "on"), (10_000, "on")):
        writing(cluster, samples, rate, setting, 3 * options.seconds)
    routes(cluster, samples, options)
    flood(cluster, samples, 2 * options.seconds)
    events = cluster.swarmpy("events", "--since", "1h", "--until", "0s", "--filter", "type=node").stdout
    samples.add("nodes marked down", "history on", events.count("state.new=down"))


def main() -> None:
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.log_history", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--seconds", type=int, default=5)
    add_write_option(parser)
    options, samples = parser.parse_args(), Samples()
    nginx.program()  # fail now if it is missing
    with Report("tests.bench.log_history", write=options.write) as report:
        with temporary_lab(f"logs-{os.getpid()}", managers=1, workers=1) as lab:
            measure(Cluster(lab), samples, options)
        report.add(*table(samples.figures))


if __name__ == "__main__":
    main()
