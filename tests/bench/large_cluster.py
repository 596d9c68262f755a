"""Time to commit and dispatch a service of 100,000 replicas on 5,000 nodes.

    python -m tests.bench.large_cluster [--nodes 5000] [--replicas 100000] [--rounds 1] [--report]

Three manager processes (large_manager.py) run on loopback with mutual TLS. Each Raft entry is synced to disk
on a majority before it commits, so `--folder` must not be a tmpfs. Agents are session stubs in the leader's
process; with `--report` they also report their tasks as running. A stall is a period in which the leader's
event loop is blocked, including time spent in the stubs.
"""

import argparse
import shutil
import tempfile
from pathlib import Path

from swarmpy.model.lifecycle import Role
from swarmpy.model.objects import Node
from swarmpy.state.changes import Put
from tests.bench.raft_members import NAMES, RaftCluster
from tests.bench.raft_state import write_state
from tests.bench.results import OURS, Samples, table
from tests.bench.scheduler import START, make_state
from tests.report import Report

DRAINED = '{"Role":"manager","Availability":"drain"}'


def measure(directory: Path, options: argparse.Namespace) -> dict[str, float]:
    """Measure one new cluster."""
    base = make_state(options.nodes, 0, 0, plain=True)
    managers = [Put(Node(id=name, role=Role.MANAGER, spec=DRAINED)) for name in NAMES]
    write_state(directory / "world", base.with_changes(managers, base.version + 1, START))
    with RaftCluster(directory / "ours", "tests.bench.raft_store") as ours:
        ours.ask(ours.leading(), "fill", path=str(directory / "world"))
        print(f"  {options.nodes:,} nodes committed; restarting the Raft members as managers", flush=True)
        for name in NAMES:
            ours.end(name)
        ours.module = "tests.bench.large_manager"
        for name in NAMES:
            ours.start(name)
        leader = ours.leading()
        found = ours.ask(leader, "greet", report=options.report)
        print(f"  all agent sessions established; creating {options.replicas:,} replicas", flush=True)
        found |= ours.ask(leader, "create", replicas=options.replicas)
        return found | (ours.ask(leader, "running") if options.report else {})


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--replicas", type=int, default=100_000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--report", action="store_true")
    parser.add_argument("--folder", default="/var/tmp", help="Directory on the disk to measure (%(default)s)")
    options = parser.parse_args()
    notes = Samples()
    with Report("tests.bench.large_cluster") as report:
        for _ in range(options.rounds):
            directory = Path(tempfile.mkdtemp(prefix="swarmpy-large-", dir=options.folder))
            try:
                for what, value in measure(directory, options).items():
                    notes.add(what, OURS, value)
            finally:
                shutil.rmtree(directory)
        report.add(*table(notes.figures))


if __name__ == "__main__":
    main()
