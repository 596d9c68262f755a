"""A short command with swarmpy's own HTTP client, compared with http.client.

    python -m tests.bench.cli_http [--rounds N]      needs root

Each round runs `service ls` against a lab's manager once with each client, and times the whole process.
"""

import argparse
import compileall
import os
import sys
from pathlib import Path

import swarmpy
from tests.bench.contenders import Swarmpy
from tests.bench.overhead import run
from tests.bench.results import OURS, Samples, table
from tests.bench_lab import temporary_lab
from tests.report import Report

LIBRARY = "http.client"
MODULES = {OURS: "swarmpy", LIBRARY: "tests.bench.with_http_client"}


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.cli_http", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=100)
    options = parser.parse_args()
    notes = Samples()
    for directory in (Path(swarmpy.__file__).parent, Path(__file__).parent):
        compileall.compile_dir(directory, quiet=1)  # as pip does at installation
    with (
        Report("tests.bench.cli_http") as report,
        temporary_lab(f"cli-{os.getpid()}", managers=1, workers=0) as lab,
    ):
        cluster = Swarmpy(lab)
        cluster.create("listed", 0)
        arguments = ["-H", f"unix://{cluster.socket(cluster.first)}", "service", "ls"]
        for _ in range(options.rounds):
            for who, module in MODULES.items():
                elapsed, cpu, output = run([sys.executable, "-m", module, *arguments])
                assert b"listed" in output
                notes.add("`service ls`: whole process (ms)", who, 1000 * elapsed)
                notes.add("`service ls`: CPU (ms)", who, 1000 * cpu)
        report.add(*table(notes.figures, LIBRARY))


if __name__ == "__main__":
    main()
