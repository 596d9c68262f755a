"""Time and CPU to deploy and redeploy a 50-service stack, compared with Docker Swarm.

    python -m tests.bench.stacks [--services 50] [--rounds 3] [--release VERSION...] [--profile] [--write]

It needs root. Each cluster has a lab of its own, and they take turns. The CPU of the nodes is that of their
cgroups, with the Engines, runc and the containers. With `--profile`, it prints what the daemons' loops cost.
"""

import argparse
import compileall
import os
import subprocess
import sys
import time
from contextlib import ExitStack
from pathlib import Path

import swarmpy
from swarmpy.lab import cgroups
from swarmpy.lab.layout import Lab
from swarmpy.lab.processes import wait_until
from tests import engines
from tests.bench import accounted
from tests.bench.contenders import Contender, DockerSwarm, Swarmpy, without_live_restore
from tests.bench.idle import print_profile
from tests.bench.results import Samples, table
from tests.bench.snapshots import daemons_cpu_seconds
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import Cluster
from tests.report import Report, add_write_option
from tests.upgrade import release


def write_stack(path: Path, image: str, services: int, mark: str) -> None:
    lines = [
        f"  s{number}: {{image: '{image}', environment: {{MARK: {mark}}}}}\n" for number in range(services)
    ]
    path.write_text("services:\n" + "".join(lines))


def nodes_cpu_seconds(lab: Lab) -> float:
    (unified,) = (one for one in cgroups.list_hierarchies() if one.version == 2)
    return int((unified.mount / lab.cgroup / "cpu.stat").read_text().split()[1]) / 1e6


def cpu_seconds(contender: Contender) -> dict[str, float]:
    used = {"the nodes": nodes_cpu_seconds(contender.lab)}
    if isinstance(contender, Swarmpy):
        used["swarmpy's daemons"] = daemons_cpu_seconds(Cluster(contender.lab))
    return used


def measure(contender: Contender, services: int, notes: Samples, *, profile: bool) -> None:
    node, path = contender.first, contender.lab.folder / "compose.yaml"
    cli = (
        [*(() if profile else contender.wrapper), sys.executable, "-m", "swarmpy"]
        if isinstance(contender, Swarmpy)
        else ["docker"]
    )
    cli += ["-H", f"unix://{contender.socket(node)}", "stack"]

    def running(mark: str) -> bool:
        tasks = [
            item for item in contender.ask(node, "GET", "/tasks") if item["Status"]["State"] == "running"
        ]
        return [task["Spec"]["ContainerSpec"]["Env"] for task in tasks] == [[f"MARK={mark}"]] * services

    for what, mark in (("first deployment", "a"), ("unchanged file", "a"), ("every service changed", "b")):
        write_stack(path, contender.image, services, mark)
        if profile:
            accounted.collect(contender.lab, contender.lab.folder)
        started, before = time.monotonic(), cpu_seconds(contender)
        subprocess.run(
            [*cli, "deploy", "--detach", "-c", str(path), "bench"], check=True, capture_output=True
        )
        notes.add(f"{what}: command returns (s)", contender.name, time.monotonic() - started)
        if what != "unchanged file":
            while not running(mark):
                assert time.monotonic() - started < 300, "the stack did not converge"
                time.sleep(0.25)
            notes.add(f"{what}: all tasks running (s)", contender.name, time.monotonic() - started)
            for who, seconds in cpu_seconds(contender).items():
                notes.add(f"{what}: CPU of {who} (s)", contender.name, seconds - before[who])
            if profile:
                print_profile(accounted.collect(contender.lab, contender.lab.folder))
    # With --detach=false, Docker 28's CLI can wait forever.
    subprocess.run([*cli, "rm", "bench"], check=True, capture_output=True)
    wait_until(lambda: not contender.ask(node, "GET", "/tasks"), 120, "the tasks are removed")
    wait_until(
        lambda: "bench_default" not in str(contender.ask(node, "GET", "/networks")),
        60,
        "the network is removed",
    )


def form(stack: ExitStack, options: argparse.Namespace) -> list[Contender]:
    """Return the clusters, the present code's first."""
    contenders = []
    for kind, version in ((Swarmpy, ""), (DockerSwarm, ""), *((Swarmpy, one) for one in options.release)):
        name = f"stacks-{os.getpid()}-{len(contenders)}"
        lab = stack.enter_context(temporary_lab(name, managers=1, workers=2, with_cluster=False))
        without_live_restore(lab)
        contender = kind(lab)
        if version:
            contender.name = f"swarmpy {version}"
            contender.wrapper = release.check_out(lab.folder / "release", version)
            subprocess.run([*contender.wrapper, sys.executable, "-m", "compileall", "-qq", "."], check=True)
        elif options.profile and kind is Swarmpy:
            contender.wrapper = accounted.wrapper(lab.folder)
        contender.form()
        contenders.append(contender)
    return contenders


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.stacks", description=__doc__.splitlines()[0])
    parser.add_argument("--services", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument(
        "--release", nargs="+", default=[], choices=release.since("0.3.0"), help="Also measure these"
    )
    parser.add_argument("--profile", action="store_true")
    add_write_option(parser)
    options, notes = parser.parse_args(), Samples()
    compileall.compile_dir(Path(swarmpy.__file__).parent, quiet=1)  # as pip does at installation
    with Report("tests.bench.stacks", write=options.write) as report, ExitStack() as stack:
        version = engines.use_newest()
        contenders = form(stack, options)
        for _ in range(options.rounds):
            for one in contenders:
                measure(one, options.services, notes, profile=options.profile and one is contenders[0])
        report.add(f"{options.services} services, one manager and two workers, {version}.")
        report.add(*table(notes.figures, DockerSwarm.name))


if __name__ == "__main__":
    main()
