"""Time to deploy and redeploy a 50-service stack, compared with Docker Swarm.

python -m tests.bench.stacks [--services 50] [--rounds 3] [--release VERSION] [--write]     (as root)
"""

import argparse
import compileall
import subprocess
import sys
import time
from pathlib import Path

from swarmpy.lab.processes import wait_until
from tests import engines
from tests.bench.contenders import Contender, DockerSwarm, Swarmpy, without_live_restore
from tests.bench.results import Samples, table
from tests.bench_lab import temporary_lab
from tests.report import Report, add_write_option
from tests.upgrade import release


def write_stack(path: Path, image: str, services: int, mark: str) -> None:
    lines = [
        f"  s{number}: {{image: '{image}', environment: {{MARK: {mark}}}}}\n" for number in range(services)
    ]
    path.write_text("services:\n" + "".join(lines))


def measure(contender: Contender, services: int, notes: Samples) -> None:
    node, path = contender.first, contender.lab.folder / "compose.yaml"
    cli = (
        [*contender.wrapper, sys.executable, "-m", "swarmpy"]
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
        started = time.monotonic()
        subprocess.run(
            [*cli, "deploy", "--detach", "-c", str(path), "bench"], check=True, capture_output=True
        )
        notes.add(f"{what}: command returns (s)", contender.name, time.monotonic() - started)
        if what != "unchanged file":
            while not running(mark):
                assert time.monotonic() - started < 300, "the stack did not converge"
                time.sleep(0.25)
            notes.add(f"{what}: all tasks running (s)", contender.name, time.monotonic() - started)
    # With --detach=false, Docker 28's CLI can wait forever.
    subprocess.run([*cli, "rm", "bench"], check=True, capture_output=True)
    wait_until(lambda: not contender.ask(node, "GET", "/tasks"), 120, "the tasks are removed")
    wait_until(
        lambda: "bench_default" not in str(contender.ask(node, "GET", "/networks")),
        60,
        "the network is removed",
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.stacks", description=__doc__.splitlines()[0])
    parser.add_argument("--services", type=int, default=50)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--release", choices=release.since("0.3.0"), help="Also measure this release")
    add_write_option(parser)
    options, notes = parser.parse_args(), Samples()
    with Report("tests.bench.stacks", write=options.write) as report:
        version = engines.use_newest()
        older = [(Swarmpy, options.release)] if options.release else []
        for kind, released in ((Swarmpy, ""), (DockerSwarm, ""), *older):
            with temporary_lab("stacks", managers=1, workers=2, with_cluster=False) as lab:
                without_live_restore(lab)
                contender = kind(lab)
                if released:
                    contender.name = f"swarmpy {released}"
                    contender.wrapper = release.check_out(lab.folder / "release", released)
                    compileall.compile_dir(lab.folder / "release", quiet=2)
                contender.form()
                for _ in range(options.rounds):
                    measure(contender, options.services, notes)
        report.add(f"{options.services} services, one manager and two workers, {version}.")
        report.add(*table(notes.figures, DockerSwarm.name))


if __name__ == "__main__":
    main()
