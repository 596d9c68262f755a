"""API call latency and CPU cost on a real cluster.

    python -m tests.bench.calls [--rounds N] [--calls N] [--only CASE] [--profile] [--docker]      needs root

Creates a lab of 3 managers and 2 workers. Reports p50 and p99 latency in milliseconds, and the CPU time per
call of the leader, followers and workers from kernel accounting. There are two baselines: a request that the
API server answers locally, and a 4 KiB write with fdatasync on the journal disk. Nothing is asserted.

With `--docker`, a Docker Swarm in a separate lab receives the same calls, interleaved so that background load
affects both. With `--profile`, the daemons run under a profiler and the most expensive functions are printed;
the times are inflated, so only the ranking is meaningful.
"""

import argparse
import os
import pstats
import signal
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from urllib.parse import quote

from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab, Node
from swarmpy.lab.processes import wait_until
from tests import engines
from tests.bench.contenders import (
    WAIT_TIMEOUT,
    ApiCallError,
    Contender,
    DockerSwarm,
    Swarmpy,
    process_seconds,
    without_live_restore,
)
from tests.bench.profiled import DUMPED, PROFILE
from tests.bench.results import Figures, Samples, spread, table
from tests.bench_lab import temporary_lab
from tests.report import Report

P50, P99 = "p50 (ms)", "p99 (ms)"
CPU_LABELS = "CPU, leader (ms)", "CPU, followers (ms)"
POLL_INTERVAL = 0.01
"""Polling interval for node readiness, in seconds. `wait_until` would back off when responses are slow."""
PROFILE_ROWS = 45
"""Number of functions printed per profile."""


class Bench:
    """API measurements for one orchestrator."""

    def __init__(self, one: Contender, notes: Samples, calls: int, profiles: Path | None) -> None:
        self.one, self.notes, self.calls, self.profiles = one, notes, calls, profiles
        self.taken: dict[str, list[float]] = {}
        """Latencies in milliseconds, by call."""
        self.spent: dict[str, float] = {}
        """CPU seconds, by call and node role."""
        self.look()

    def look(self) -> None:
        """Find the current leader, which can change on a busy host."""
        self.leader = self.one.leader()
        self.follower = next(n for n in self.one.lab.members if n.role == "manager" and n != self.leader)

    def run(self, case: str) -> str:
        """Run `case` and return the API error, or "". After an error, remove leftover services."""
        try:
            self.look()
            CASES[case](self)
        except ApiCallError as error:
            wait_until(self._tidied, WAIT_TIMEOUT, "leftover services are removed")
            return f"{case} of {self.one.name}: {error}"
        return ""

    def _tidied(self) -> bool:
        try:
            for service in self.one.ask(self.one.first, "GET", "/services"):
                self.one.ask(self.one.first, "DELETE", f"/services/{service['ID']}")
        except ApiCallError:
            return False
        return True

    # ------------------------------------------------------------ cases

    def floor(self) -> None:
        """Baseline: request an unknown route, which involves only the API server."""
        path = self.one.socket(self.leader)
        self.measure("unknown route", lambda _: engine_client.request(path, "GET", "/swarm/nothing"))

    def disk(self) -> None:
        """Baseline: the minimum disk latency of a write."""
        path = self.one.lab.node_dir(self.leader) / "swarmpy" / "bench"
        file = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND)

        def write(_: int) -> None:
            os.write(file, b"\xff" * 4096)
            os.fdatasync(file)

        try:
            self.measure("4 KiB write + fdatasync", write)
        finally:
            os.close(file)
            path.unlink()

    def reads(self) -> None:
        """Measure reads on the leader and on a follower."""
        self.one.create("asked", 0)
        for where, node in (("leader", self.leader), ("follower", self.follower)):
            self.measure(
                f"service inspect, {where}", lambda _, n=node: self.one.ask(n, "GET", "/services/asked")
            )
            self.measure(f"node ls, {where}", lambda _, n=node: self.one.ask(n, "GET", "/nodes"))
        self.one.remove("asked")

    def writes(self) -> None:
        """Measure creating and removing services with no tasks."""
        made: list[str] = []
        for where, node in (("leader", self.leader), ("follower", self.follower)):
            self.measure(
                f"create, 0 replicas, {where}",
                lambda number, n=node, w=where: made.append(
                    self.one.create(f"none-{w}-{number}", 0, asked=n)
                ),
            )
        self.measure(
            "rm, leader", lambda number: self.one.ask(self.leader, "DELETE", f"/services/{made[number]}")
        )
        for service in made[self.calls :]:
            self.one.ask(self.leader, "DELETE", f"/services/{service}")

    def joins(self) -> None:
        """Rejoin a node as a manager, then as a worker. Time the join call and node readiness."""
        for role in ("manager", "worker"):
            self._join(self.one.lab.members[-1], role)

    def _join(self, machine: Node, role: str) -> None:
        known = {each["ID"] for each in self._nodes()}
        self.one.ask(machine, "POST", "/swarm/leave?force=1")
        token = self.one.token(role)
        with self._profiled(f"join-{role}"):
            started = time.perf_counter()
            self.one.join(machine, token)
            answered = time.perf_counter() - started
            while self._newcomer(known) != role:
                if time.perf_counter() > started + WAIT_TIMEOUT:
                    raise TimeoutError(f"the {role} is not ready")
                time.sleep(POLL_INTERVAL)
            ready = time.perf_counter() - started
        self.notes.add(f"join, {role}: call returns (ms)", self.one.name, 1000 * answered)
        self.notes.add(f"join, {role}: node ready (ms)", self.one.name, 1000 * ready)
        if role == "manager":
            self._demote(next(each for each in self._nodes() if each["ID"] not in known))
        wait_until(
            lambda: any(each["Status"]["State"] == "down" for each in self._nodes()),
            WAIT_TIMEOUT,
            "the old node is down",
        )
        for each in self._nodes():
            if each["Status"]["State"] == "down":
                self.one.ask(self.leader, "DELETE", f"/nodes/{quote(each['ID'])}?force=1")

    def _demote(self, node: dict) -> None:
        path = f"/nodes/{quote(node['ID'])}"
        self.one.ask(
            self.leader,
            "POST",
            f"{path}/update?version={node['Version']['Index']}",
            {**node["Spec"], "Role": "worker"},
        )
        wait_until(
            lambda: "ManagerStatus" not in self.one.ask(self.leader, "GET", path),
            WAIT_TIMEOUT,
            "the node is demoted",
        )

    def _nodes(self) -> list[dict]:
        found: list[dict] = self.one.ask(self.leader, "GET", "/nodes")
        return found

    def _newcomer(self, known: set[str]) -> str:
        """Return the new node's role once it is ready, else ""."""
        for each in self._nodes():
            if each["ID"] not in known and each["Status"]["State"] == "ready":
                reachable = each.get("ManagerStatus", {}).get("Reachability") == "reachable"
                return "manager" if reachable else "worker"
        return ""

    # ------------------------------------------------------------ measuring

    def measure(self, what: str, call: Callable[[int], object]) -> None:
        """Time sequential calls, each on a new connection. Record nothing if one fails."""
        taken = []
        with self._profiled(what):
            before = self._spent()
            for number in range(self.calls):
                started = time.perf_counter()
                call(number)
                taken.append(1000 * (time.perf_counter() - started))
            self.taken.setdefault(what, []).extend(taken)
            for who, seconds in self._spent().items():
                key = f"{what}: CPU, {who} (ms)"
                self.spent[key] = self.spent.get(key, 0.0) + seconds - before[who]

    def sum_up(self) -> None:
        """Record the results of all rounds."""
        for what, taken in self.taken.items():
            taken.sort()
            self.notes.add(f"{what}: {P50}", self.one.name, statistics.median(taken))
            self.notes.add(f"{what}: {P99}", self.one.name, taken[int(len(taken) * 0.99)])
            for key in (key for key in self.spent if key.startswith(f"{what}: ")):
                self.notes.add(key, self.one.name, 1000 * self.spent[key] / len(taken))

    def _spent(self) -> dict[str, float]:
        """Return the daemons' total CPU seconds by role."""
        sums = dict.fromkeys(("leader", "followers", "workers"), 0.0)
        for node in self.one.lab.members:
            who = "leader" if node == self.leader else "workers" if node.role == "worker" else "followers"
            sums[who] += cpu_seconds(self.one.lab, node, self.one.program)
        return sums

    @contextmanager
    def _profiled(self, what: str) -> Iterator[None]:
        if self.profiles is None:
            yield
            return
        watched = [self.leader, self.follower, self.one.lab.members[-1]]
        for node in watched:
            nodes.signal_program(self.one.lab, node, self.one.program, signal.SIGUSR1)
        time.sleep(0.2)  # the daemons handle the signal asynchronously and do not acknowledge it
        try:
            yield
        finally:
            for node in watched:
                self._print_profile(what, node)

    def _print_profile(self, what: str, node: Node) -> None:
        assert self.profiles is not None
        done = self.profiles / DUMPED.format(node.name)
        done.unlink(missing_ok=True)
        nodes.signal_program(self.one.lab, node, self.one.program, signal.SIGUSR2)
        wait_until(done.exists, 10, "the profile is written")
        print(f"\n==== {what}: {node.name} ({'leader' if node == self.leader else node.role})", flush=True)
        pstats.Stats(str(self.profiles / PROFILE.format(node.name))).sort_stats("tottime").print_stats(
            PROFILE_ROWS
        )


def cpu_seconds(lab: Lab, node: Node, program: str) -> float:
    """Return the CPU seconds used by `program` on `node`, including threads that have exited."""
    process = nodes.find_program(lab, node, program)
    assert process is not None
    return process_seconds(process.pid)


CASES: dict[str, Callable[[Bench], None]] = {
    "floor": Bench.floor,
    "disk": Bench.disk,
    "reads": Bench.reads,
    "writes": Bench.writes,
    "joins": Bench.joins,
}


def under_profiler(one: Swarmpy, directory: Path) -> None:
    """Restart the daemons one at a time under the profiler."""
    for node in one.lab.members:
        one.crash(node)
        labs.start(
            one.lab, node, "daemon", wrapper=[sys.executable, "-m", "tests.bench.profiled", str(directory)]
        )
        wait_until(
            lambda: list(one.states().values()) == ["ready"] * len(one.lab.members),
            WAIT_TIMEOUT,
            "all nodes are ready",
        )


def by_call(figures: Figures) -> list[str]:
    """Return Markdown lines: one row per call, in milliseconds, then the other figures."""
    everyone = [
        item.name for item in (DockerSwarm, Swarmpy) if any(item.name in by for by in figures.values())
    ]
    calls = [name.removesuffix(f": {P50}") for name in figures if name.endswith(P50)]
    kinds = ("p50", "p99", "CPU (leader + followers)")
    lines = [f"| Call (times in ms) | {' | '.join(f'{kind}: {who}' for kind in kinds for who in everyone)} |"]
    lines.append("|---" * (1 + len(kinds) * len(everyone)) + "|")
    for call in calls:
        halves, most, leader, others = (figures[f"{call}: {of_it}"] for of_it in (P50, P99, *CPU_LABELS))
        # An orchestrator that failed a case has no figures for it.
        cells = [spread(by.get(who, ())) for by in (halves, most) for who in everyone]
        cells += [" + ".join(spread(by[who]) for by in (leader, others) if who in by) for who in everyone]
        lines.append(f"| {' | '.join([call, *cells])} |")
    rest = {
        what: by for what, by in figures.items() if not what.startswith(tuple(f"{call}: " for call in calls))
    }
    return [*lines, "", *table(rest, DockerSwarm.name)] if rest else lines


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench.calls", description=(__doc__ or "").splitlines()[0]
    )
    parser.add_argument("--rounds", type=int, default=10)
    parser.add_argument("--calls", type=int, default=30, help="Calls per round (%(default)s)")
    parser.add_argument("--only", action="append", choices=sorted(CASES), default=[])
    parser.add_argument("--profile", action="store_true")
    parser.add_argument("--docker", action="store_true")
    parser.add_argument("--name", default=f"calls-{os.getpid()}", help="Lab name (%(default)s)")
    options = parser.parse_args()
    notes = Samples()
    with Report("tests.bench.calls") as report:
        report.add(f"On {engines.use_newest()}.")
        failed = measure(notes, options)
        if failed:
            print(*by_call(notes.figures), *(f"FAILED: {item}" for item in failed), sep="\n", flush=True)
            sys.exit(1)
        report.add(*by_call(notes.figures))


def measure(notes: Samples, options: argparse.Namespace) -> list[str]:
    """Run all cases, alternating between orchestrators, and return the failures."""
    kinds: list[type[Contender]] = [Swarmpy, DockerSwarm] if options.docker else [Swarmpy]
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory())) if options.profile else None
        benches = []
        for number, kind in enumerate(kinds):
            name = f"{options.name}-{number}"
            lab = stack.enter_context(temporary_lab(name, with_cluster=False))
            if kind is DockerSwarm:
                without_live_restore(lab)
            one = kind(lab)
            one.form()
            if directory is not None and isinstance(one, Swarmpy):
                under_profiler(one, directory)
            benches.append(Bench(one, notes, options.calls, directory if kind is Swarmpy else None))
        failed: list[str] = []
        for number in range(options.rounds):
            print(f"round {number + 1} of {options.rounds}")
            for case in options.only or CASES:
                failed += [wrong for bench in benches if (wrong := bench.run(case))]
        for bench in benches:
            bench.sum_up()
        return failed


if __name__ == "__main__":
    main()
