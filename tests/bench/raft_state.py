"""Raft snapshot, restart and catch-up times with a large cluster state.

    python -m tests.bench.raft_state [--tasks 100000] [--nodes 5000] [--rounds 1] [--folder /var/tmp]

Three Raft members (raft_members.py) use the manager's store, filled with tasks by the planner. The cases are:
taking and storing a snapshot, restarting from the log or from a snapshot, and catching up from the leader's
log or snapshot.

"Stall" is the longest time that the member's event loop was blocked, and "stall on CPU" is the process's CPU
time during a stall. "Max write latency" covers small writes issued every 50 ms in the background.
"""

import argparse
import shutil
import struct
import tempfile
from pathlib import Path

from swarmpy.manager.writer import MAX_ENTRY_BYTES, take_fitting
from swarmpy.model import codec
from swarmpy.plan.pipeline import reconcile
from swarmpy.state.changes import Batch, Change, Put
from swarmpy.state.cluster_state import ClusterState, apply
from tests.bench.raft_members import NAMES, RaftCluster
from tests.bench.results import OURS, Samples, table
from tests.bench.scheduler import START, make_state
from tests.report import Report

GROUP = 1000
Row = tuple[str, float]


def write_state(path: Path, base: ClusterState) -> None:
    """Write the batches that a leader would commit to build `base` and create its tasks."""
    objects = [base.cluster, *base.nodes, *base.services]
    state, planner = ClusterState(), reconcile.Planner()
    with path.open("wb") as file:

        def commit(changes: list[Change]) -> None:
            nonlocal state
            batch = Batch(based_on=state.version, at=START, changes=tuple(changes))
            data = codec.encode(batch)
            file.write(struct.pack(">I", len(data)) + data)
            state, accepted = apply(state, batch, state.version + 1)
            assert accepted

        changes: list[Change] = [Put(item) for item in objects if item is not None]
        while changes:
            some = take_fitting(changes, MAX_ENTRY_BYTES, min_count=1)
            commit(some)
            del changes[: len(some)]
        while decided := planner.plan(START, state).changes:
            commit(take_fitting(decided, MAX_ENTRY_BYTES, min_count=1))


def snapshot(ours: RaftCluster, leader: str) -> list[Row]:
    """Measure an automatic snapshot on the leader under write load."""
    ours.ask(leader, "begin_writing")
    found = ours.ask(leader, "snapshot")
    took = ours.ask(leader, "end_writing")
    what = "snapshot taken and stored"
    return [(what, found["seconds"]), *stalls(what, found), (f"{what}: max write latency", max(took))]


def measure_catch_up(ours: RaftCluster, what: str, leader: str, name: str) -> list[Row]:
    """Start member `name` and measure its catch-up under write load."""
    ours.ask(leader, "stall")
    ours.ask(leader, "begin_writing")
    ours.start(name)
    index = ours.ask(leader, "status")["commit"]
    found = ours.ask(name, "caught_up", index=index)
    took = ours.ask(leader, "end_writing")
    print(f"  {name} has {found['tasks']:,.0f} tasks, snapshot index {found['snapshot']}")
    return [(what, found["seconds"]), *stalls(what, found), (f"{what}: max write latency", max(took)),
            *stalls(f"{what}: leader", ours.ask(leader, "stall"))]  # fmt: skip


def stalls(what: str, found: dict[str, float]) -> list[Row]:
    return [(f"{what}: stall", found["stall"]), (f"{what}: stall on CPU", found["busy"])]


def measure(directory: Path, nodes: int, tasks: int) -> list[Row]:
    """Run all cases in sequence."""
    write_state(directory / "world", make_state(nodes, tasks // GROUP, GROUP, plain=False))
    with RaftCluster(directory / "ours", "tests.bench.raft_store") as ours:
        leader = ours.leading()
        away, other = (name for name in NAMES if name != leader)
        ours.end(away)
        filled = ours.ask(leader, "fill", path=str(directory / "world"))
        print(
            f"  {filled['tasks']:,} tasks in {filled['bytes'] / 1e6:.0f} MB of log, in {filled['seconds']:.1f} s"
        )
        rows = stalls("initial load", ours.ask(leader, "stall"))
        rows += measure_catch_up(ours, "empty follower catches up from the log", leader, away)
        ours.end(other)
        rows += measure_catch_up(ours, "restart from the log", leader, other)
        ours.end(away)
        rows += snapshot(ours, leader)
        rows += snapshot(ours, leader)  # compacts the log beyond the stopped member's last entry
        rows += measure_catch_up(ours, "lagging follower installs a snapshot", leader, away)
        ours.end(other)
        rows += measure_catch_up(ours, "restart from a snapshot", leader, other)
        return rows


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--tasks", type=int, default=100_000)
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--rounds", type=int, default=1)
    parser.add_argument("--folder", default="/var/tmp", help="Directory on the disk to measure (%(default)s)")
    options = parser.parse_args()
    notes = Samples()
    with Report("tests.bench.raft_state") as report:
        for _ in range(options.rounds):
            directory = Path(tempfile.mkdtemp(prefix="swarmpy-state-", dir=options.folder))
            try:
                for what, seconds in measure(directory, options.nodes, options.tasks):
                    notes.add(what, OURS, seconds)
            finally:
                shutil.rmtree(directory)
        report.add(*table(notes.figures))


if __name__ == "__main__":
    main()
