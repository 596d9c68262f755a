"""CPU and processes of a snapshot of many stacks with tiny volumes: the first, and one after a few have changed.

    python -m tests.bench.many_volumes [--stacks 40] [--changed 4] [--release VERSION] [--profile] [--write]

It needs root. The CPU is that of the daemons and their children on all three nodes, until retention has ended.
The volumes are old enough to count as quiet. With `--profile`, it prints the daemons' loops and processes.
"""

import argparse
import compileall
import os
import re
import subprocess
import sys
import tempfile
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import swarmpy
from swarmpy.features.snapshots.agent.streams import QUIET_TIME
from swarmpy.lab.processes import wait_until
from swarmpy.model.labels import NAMESPACE_LABEL
from tests.bench import accounted
from tests.bench.contenders import WAIT_TIMEOUT, Swarmpy, spec_of
from tests.bench.idle import print_profile, wait_for_tasks
from tests.bench.results import Samples, table
from tests.bench.snapshots import daemons_cpu_seconds
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster
from tests.report import Report, add_write_option
from tests.upgrade import release


def create_stacks(one: Swarmpy, count: int) -> None:
    """Start a task with a volume in each stack."""
    Cluster(one.lab).swarmpy("snapshot", "configure", "--schedule=none")
    for number in range(count):
        template = spec_of("", 1, one.image)["TaskTemplate"]
        template["ContainerSpec"]["Mounts"] = [
            {"Type": "volume", "Source": f"s{number}_data", "Target": "/data"}
        ]
        one.create(f"s{number}_app", 1, TaskTemplate=template, Labels={NAMESPACE_LABEL: f"s{number}"})
    wait_for_tasks(one, count)


def write(one: Swarmpy, count: int) -> None:
    """Change a file in this many volumes."""
    folders = (one.lab.node_dir(node) / "docker/volumes" for node in one.lab.members)
    volumes = [path for folder in folders for path in folder.glob("s*_data/_data")]
    for path in sorted(volumes, key=lambda path: path.parent.name)[:count]:
        (path / "file").write_bytes(os.urandom(1000))


def measure(one: Swarmpy, folder: Path, samples: Samples, case: str, options: argparse.Namespace) -> None:
    """Take a snapshot, and record its cost."""

    def is_over() -> bool:
        time.sleep(0.5)
        (run, *_) = (
            run for run in one.ask(one.first, "GET", "/swarmpy/v1/snapshots")["snapshots"] if run["id"] == key
        )
        assert run["state"] == "complete", run
        return run["retention"] != "pending"

    cluster = Cluster(one.lab)
    accounted.collect(one.lab, folder)
    started, used = time.monotonic(), daemons_cpu_seconds(cluster)
    key = cluster.swarmpy("snapshot", "create", "--quiet", seconds=600).stdout.strip()
    samples.add(f"{case}: time (s)", one.name, time.monotonic() - started)
    wait_until(is_over, WAIT_TIMEOUT, "retention has ended")
    used = daemons_cpu_seconds(cluster) - used
    accounts = accounted.collect(one.lab, folder)
    samples.add(f"{case}: CPU (s)", one.name, used)
    processes = sum((Counter(account["processes"]) for account in accounts.values()), Counter())
    samples.add(f"{case}: processes", one.name, processes.total())
    if options.profile:
        print_profile(accounts)
        print(
            Counter(
                re.sub(r"'[^']*[/=][^']*',? ?|'swarmpy-[^']*'|\w{64}", "", line)
                for line in processes.elements()
            )
        )


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.many_volumes", description=__doc__.splitlines()[0]
    )
    parser.add_argument("--stacks", type=int, default=40)
    parser.add_argument("--changed", type=int, default=4)
    parser.add_argument("--release", choices=release.since("0.8.0"), help="Also measure this release")
    parser.add_argument("--profile", action="store_true")
    add_write_option(parser)
    options, samples = parser.parse_args(), Samples()
    compileall.compile_dir(Path(swarmpy.__file__).parent, quiet=1)  # as pip does at installation
    with Report("tests.bench.many_volumes", write=options.write) as report, ExitStack() as stack:
        clusters = {}
        for version in ("", options.release) if options.release else ("",):
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
            name = f"volumes-{os.getpid()}-{len(clusters)}"
            one = Swarmpy(stack.enter_context(temporary_lab(name, managers=1, workers=2, with_cluster=False)))
            one.wrapper = accounted.wrapper(folder)
            if version:
                one.name = f"swarmpy {version}"
                prefix = release.check_out(folder / "release", version)
                subprocess.run([*prefix, sys.executable, "-m", "compileall", "-qq", "swarmpy"], check=True)
                one.wrapper = (*prefix, *one.wrapper)
            one.form()
            create_stacks(one, options.stacks)
            write(one, options.stacks)
            clusters[one] = folder
        time.sleep(QUIET_TIME)
        for one, folder in clusters.items():
            measure(one, folder, samples, f"{options.stacks} volumes, first snapshot", options)
        for one, folder in clusters.items():
            write(one, options.changed)
            measure(one, folder, samples, f"second snapshot, {options.changed} changed", options)
        report.add(*table(samples.figures))


if __name__ == "__main__":
    main()
