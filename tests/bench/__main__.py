"""Runs the benchmarks, and updates those that have a section in docs/reference/performance.md.

    tools/setup.sh bench                             install the prerequisites, once
    python -m tests.bench --list                     list the benchmarks and their durations
    python -m tests.bench [--budget MINUTES]         run all, or those that fit the budget (needs root)
    python -m tests.bench --only raft --only dns     run a subset
    python -m tests.bench --trial                    smoke test with minimal sizes; writes nothing

Benchmarks run sequentially. One that fails or exceeds three times its expected duration is listed at the end,
and its section is left unchanged. Only beside_swarm writes partial results, with the failed cases. On Ctrl-C
the running benchmark cleans up first.
"""

import argparse
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import dataclass

from swarmpy.lab import interrupts
from tests import report

ONCE = ("--rounds", "1")


@dataclass(frozen=True, slots=True)
class Bench:
    """A benchmark module in this package."""

    name: str
    minutes: float
    """Expected duration on two cores."""
    about: str
    words: tuple[str, ...] = ()
    trial: tuple[str, ...] = ONCE
    """Arguments for a minimal run."""

    @property
    def module(self) -> str:
        """The name for `python -m`."""
        return f"tests.bench.{self.name}"

    @property
    def writes(self) -> bool:
        """Whether the page has a section for its results. Otherwise it only prints them."""
        return report.has_section(report.PERFORMANCE, self.module)


BENCHES = (
    Bench("scheduler", 5, "scheduler throughput, compared with SwarmKit", trial=("--nodes", "50", *ONCE)),
    Bench("large_service", 3, "cost of a leader iteration by service size", trial=("--sizes", "1000")),
    Bench("large_cluster", 3, "100,000 tasks on 5,000 nodes, with three managers",
          trial=("--nodes", "100", "--replicas", "1000")),
    Bench("raft", 6, "Raft log, compared with etcd", trial=(*ONCE, "--seconds", "0.5")),
    Bench("raft_state", 3, "Raft snapshots and restarts with 100,000 tasks",
          trial=("--tasks", "20000", "--nodes", "100")),
    Bench("calls", 12, "API latency, compared with Docker Swarm", ("--docker",), ("--docker", "--calls", "5", *ONCE)),
    Bench("users", 2, "the API over TLS, compared with the socket", trial=("--calls", "5", *ONCE)),
    Bench("interfaces", 8, "every command and request, with 10 and with 250 stacks",
          trial=("--stacks", "12", "--only", "read", *ONCE)),
    Bench("overhead", 3, "CLI startup, log throughput and a worker's memory, compared with Docker Swarm",
          trial=("--lines", "1000", *ONCE)),
    Bench("cli_http", 1, "the CLI's HTTP client, compared with http.client"),
    Bench("beside_swarm", 34, "startup, scaling, updates and failover, compared with Docker Swarm"),
    Bench("fifty_nodes", 18, "50 nodes, compared with Docker Swarm, and a node's cost by cluster size",
          trial=("--sizes", "5", "--only", "routed")),
    Bench("idle", 5, "idle CPU and memory with and without routes, compared with Docker Swarm",
          trial=("--containers", "1", "--seconds", "2", *ONCE)),
    Bench("stacks", 10, "deploying 50 services, compared with Docker Swarm", trial=("--services", "3", *ONCE)),
    Bench("push", 6, "from a changed file or a commit to a live site", trial=("--files", "20", *ONCE)),
    Bench("releases", 1, "memory for the release history of 100 stacks", trial=("--stacks", "2")),
    Bench("doctor", 1, "doctor --cluster with 50 nodes and 2,000 tasks", trial=("--nodes", "5", "--tasks", "100", *ONCE)),
    Bench("update_judge", 2, "false and missed failures of updates, on simulated traffic", trial=("--updates", "3")),
    Bench("canary_judge", 3, "false and missed aborts of canaries, on simulated traffic", trial=("--steps", "3")),
    Bench("dashboard", 2, "the dashboard with 1,000 services and 10,000 tasks", trial=("--services", "20", *ONCE)),
    Bench("volumes", 3, "moving a 1 GB volume, compared with tar and nc", trial=("--megabytes", "20", *ONCE)),
    Bench("replication", 7, "a replicated volume, compared with a plain one and DRBD by hand", trial=("--seconds", "1", *ONCE)),
    Bench("snapshots", 12, "snapshots of PostgreSQL, compared with restic, and before a release", trial=("--megabytes", "10", *ONCE)),
    Bench("many_volumes", 3, "a snapshot of 40 stacks with tiny volumes", trial=("--stacks", "4")),
    Bench("idle_routes", 3, "an idle manager with 30 routed services", trial=("--routes", "2", "--seconds", "1", *ONCE)),
    Bench("images", 5, "distributing a 200 MB image, compared with a registry", trial=("--megabytes", "5", *ONCE)),
    Bench("log_history", 3, "what keeping logs costs", trial=("--seconds", "1", *ONCE)),
    Bench("routes", 4, "routes over TLS, compared with Traefik", trial=("--routes", "5", "--seconds", "1", *ONCE)),
    Bench("route_hosts", 5, "a service's 10th and 1,000th host", trial=("--hosts", "20", *ONCE)),
    Bench("forward_auth", 1, "forward authentication, compared with Traefik", trial=("--seconds", "1", *ONCE)),
    Bench("cluster", 8, "cluster startup, recovery and traffic failover times"),
    Bench("under_load", 15, "failed requests during cluster changes", trial=("--requests", "500")),
    Bench("balancer", 2, "load balancer programming and connection setup", trial=(*ONCE, "--connections", "500")),
    Bench("throughput", 2, "throughput and latency through VIPs and the routing mesh", trial=ONCE),
    Bench("wireguard", 3, "a VIP over WireGuard, compared with a bare tunnel", trial=("--seconds", "0.3", *ONCE)),
    Bench("adoption", 5, "programming, adopting and updating 1,000 containers on one node", trial=(*ONCE, "--endpoints", "50")),
    Bench("idle_network", 2, "idle CPU usage of a node's networks", trial=("--seconds", "2")),
    Bench("forwarding", 1, "programming of VXLAN forwarding entries"),
    Bench("dns", 1, "DNS throughput, compared with other servers"),
)  # fmt: skip


def run(bench: Bench, *, trial: bool) -> str:
    """Run `bench` and return an error message, or "" on success. On KeyboardInterrupt, wait for its cleanup
    and re-raise.
    """
    words = bench.trial if trial else bench.words
    if bench.writes and not trial:
        words = (*words, "--write")
    process = subprocess.Popen(
        [sys.executable, "-m", bench.module, *words], start_new_session=True
    )  # separate session, so that it receives an interrupt only once, from this process
    try:
        status = process.wait(60 * 3 * bench.minutes)
    except subprocess.TimeoutExpired:
        process.terminate()
        process.wait()
        return f"timed out after {3 * bench.minutes:g} minutes"
    except KeyboardInterrupt:
        process.terminate()
        process.wait()
        raise
    return f"exited with status {status}; see its output above" if status else ""


def select_benches(only: list[str], budget: float) -> Iterator[Bench]:
    """Yield the selected benchmarks that fit the remaining `budget`, in minutes."""
    end = time.monotonic() + 60 * budget
    for bench in BENCHES:
        if only and bench.name not in only:
            continue
        if time.monotonic() + 60 * bench.minutes > end:
            print(f"==== {bench.name}: skipped, exceeds the time budget", flush=True)
            continue
        yield bench


def main() -> int:
    """Run the selected benchmarks and return the exit status."""
    parser = argparse.ArgumentParser(
        prog="python -m tests.bench", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )  # fmt: skip
    parser.add_argument("--list", action="store_true", help="List the benchmarks and exit")
    parser.add_argument("--only", action="append", choices=[bench.name for bench in BENCHES], default=[])
    parser.add_argument("--budget", type=float, default=float("inf"), metavar="MINUTES")
    parser.add_argument("--trial", action="store_true", help="Run with minimal sizes and write nothing")
    options = parser.parse_args()
    if options.list:
        for bench in BENCHES:
            print(f"{bench.name:14} {bench.minutes:3g} min  {bench.about}")
        print(f"{'':14} {sum(bench.minutes for bench in BENCHES):3g} min total")
        return 0
    interrupts.install_handlers()
    ended = {}
    for bench in select_benches(options.only, options.budget):
        print(f"\n==== {bench.name}: {bench.about} (about {bench.minutes:g} minutes)", flush=True)
        started = time.monotonic()
        wrong = run(bench, trial=options.trial)
        ended[bench.name] = wrong
        minutes = (time.monotonic() - started) / 60
        print(f"==== {bench.name}: {wrong or 'done'} ({minutes:.1f} minutes)", flush=True)
    failed = {name: wrong for name, wrong in ended.items() if wrong}
    print(f"\n{len(ended) - len(failed)} of {len(ended)} benchmarks succeeded")
    for name, wrong in failed.items():
        print(f"FAILED: {name}: {wrong}")
    return 1 if failed else 0


if __name__ == "__main__":
    try:
        sys.exit(main())
    except KeyboardInterrupt:
        sys.exit(130)
