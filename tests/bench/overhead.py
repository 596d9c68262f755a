"""Overhead in everyday use: CLI startup, log throughput and an idle worker's memory.

    python -m tests.bench.overhead [--rounds N] [--lines N] [--managers N] [--alone]      needs root

A Docker Swarm in a separate lab gets the same commands, interleaved so that background load affects both. Logs
are also read directly from the Engine that runs the task.
"""

import argparse
import compileall
import os
import resource
import statistics
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

import swarmpy
from swarmpy.agent.host_monitor import POLL_INTERVAL
from swarmpy.lab import nodes
from swarmpy.lab.processes import wait_until
from tests import engines
from tests.bench.calls import cpu_seconds
from tests.bench.contenders import (
    WAIT_TIMEOUT,
    Contender,
    DockerSwarm,
    Swarmpy,
    containers,
    without_live_restore,
)
from tests.bench.results import Samples, table
from tests.bench_lab import temporary_lab
from tests.report import Report

ENGINE = "Engine (`docker logs`)"
SERVICE = "talker"
COMMANDS_PER_ROUND = 10
LINE = "192.0.2.1 GET /index.html 200 served from the cache of this node, request"


def cli(one: Contender) -> list[str]:
    """Return the orchestrator's own CLI, connected to its first manager."""
    program = ["docker"] if isinstance(one, DockerSwarm) else [sys.executable, "-m", "swarmpy"]
    return [*program, "-H", f"unix://{one.socket(one.first)}"]


def run(command: list[str]) -> tuple[float, float, bytes]:
    """Run a command, and return its elapsed seconds, its CPU seconds and its output."""
    with tempfile.TemporaryFile() as output:
        before, started = resource.getrusage(resource.RUSAGE_CHILDREN), time.perf_counter()
        subprocess.run(command, stdout=output, check=True)
        elapsed, after = time.perf_counter() - started, resource.getrusage(resource.RUSAGE_CHILDREN)
        output.seek(0)
        return elapsed, after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime, output.read()


def daemons_cpu(one: Contender) -> float:
    """Return the CPU seconds used so far by the orchestrator's processes on all nodes."""
    return sum(cpu_seconds(one.lab, node, one.program) for node in one.lab.members)


def worker_engine(one: Contender) -> list[str]:
    """Return the `docker logs` command for the service's container."""
    worker = one.lab.members[-1]
    (container,) = containers(one.lab, worker, SERVICE)
    return ["docker", "-H", f"unix://{nodes.engine_socket(one.lab, worker)}", "logs", container["Id"]]


def start_service(one: Contender, lines: int) -> None:
    """Start a task on the worker, and wait until it has written its log."""
    script = f"seq {lines} | sed 's|^|{LINE} |'; exec sleep 1000000"
    container = {"Image": one.image, "Command": ["sh", "-c", script], "StopSignal": "SIGKILL"}
    placement = {"Constraints": ["node.role==worker"]}
    one.create(SERVICE, 1, TaskTemplate={"ContainerSpec": container, "Placement": placement})
    wait_until(
        lambda: any(task["Status"]["State"] == "running" for task in one.ask(one.first, "GET", "/tasks")),
        WAIT_TIMEOUT,
        "the task is running",
    )
    last_line = [*worker_engine(one), "--tail", "1"]
    wait_until(lambda: run(last_line)[2].endswith(b" %d\n" % lines), WAIT_TIMEOUT, "the log is written")


def memory(one: Contender, notes: Samples) -> None:
    """Record the worker's resident memory."""
    sizes = {}
    for program in {"engine", one.program}:
        process = nodes.find_program(one.lab, one.lab.members[-1], program)
        assert process is not None
        pages = int(Path(f"/proc/{process.pid}/statm").read_text().split()[1])
        sizes[program] = pages * os.sysconf("SC_PAGE_SIZE") / 2**20
    notes.add("idle worker: Engine and daemon (MiB)", one.name, sum(sizes.values()))
    if "daemon" in sizes:
        notes.add("idle worker: daemon alone (MiB)", one.name, sizes["daemon"])


def list_services(one: Contender, notes: Samples) -> None:
    """Time `service ls` as a whole process."""
    command = [*cli(one), "service", "ls"]
    assert SERVICE.encode() in run(command)[2]
    elapsed, cpu, _ = zip(*(run(command) for _ in range(COMMANDS_PER_ROUND)), strict=True)
    notes.add("`service ls`: whole process (ms)", one.name, 1000 * statistics.median(elapsed))
    notes.add("`service ls`: CPU of the CLI (ms)", one.name, 1000 * statistics.median(cpu))


def read_logs(one: Contender, notes: Samples, lines: int) -> None:
    """Time `service logs` on a manager and, in swarmpy's lab, `docker logs` on the task's node."""
    commands = {one.name: [*cli(one), "service", "logs", SERVICE]}
    if isinstance(one, Swarmpy):
        commands[ENGINE] = worker_engine(one)
    worker = one.lab.members[-1]

    def servers_cpu() -> float:
        return daemons_cpu(one) + (cpu_seconds(one.lab, worker, "engine") if one.program != "engine" else 0)

    for who, command in commands.items():
        before = servers_cpu()
        elapsed, cpu, output = run(command)
        assert output.count(b"\n") == lines
        notes.add(f"logs of {lines:,} lines: whole process (s)", who, elapsed)
        notes.add(f"logs of {lines:,} lines: CPU of all processes (s)", who, cpu + servers_cpu() - before)


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.overhead", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=7)
    parser.add_argument("--lines", type=int, default=100_000, help="Lines in the task's log (%(default)s)")
    parser.add_argument("--managers", type=int, default=3, help="Managers beside one worker (%(default)s)")
    parser.add_argument("--alone", action="store_true", help="Leave Docker Swarm out")
    options = parser.parse_args()
    notes, log_notes = Samples(), Samples()
    compileall.compile_dir(Path(swarmpy.__file__).parent, quiet=1)  # as pip does at installation
    with Report("tests.bench.overhead") as report, ExitStack() as stack:
        report.add(f"On {engines.use_newest()}.")
        contenders: list[Contender] = []
        for kind in (Swarmpy,) if options.alone else (Swarmpy, DockerSwarm):
            name = f"overhead-{os.getpid()}-{len(contenders)}"
            lab = stack.enter_context(
                temporary_lab(name, managers=options.managers, workers=1, with_cluster=False)
            )
            if kind is DockerSwarm:
                without_live_restore(lab)
            contenders.append(one := kind(lab))
            one.form()
            start_service(one, options.lines)
        time.sleep(POLL_INTERVAL)  # so that the worker's periodic jobs have run
        for one in contenders:
            memory(one, notes)
        for _ in range(options.rounds):
            for one in contenders:
                list_services(one, notes)
                read_logs(one, log_notes, options.lines)
        report.add(*table(notes.figures, DockerSwarm.name))
        report.add(*table(log_notes.figures, ENGINE))


if __name__ == "__main__":
    main()
