"""Cost of a leader iteration by service size: planner, Raft entry and store in one process.

    python -m tests.bench.large_service [--nodes 5000] [--sizes 1000 10000 100000]

For each size, one service is created and converges (all tasks running), then a series of events is applied.
As on the leader, an iteration plans, encodes the changes that fit one entry, then decodes and applies the
entry. Reports the CPU milliseconds of the longest iteration and the number of iterations to converge again.
Agent status updates are applied between iterations and are not timed. Other load on the host inflates the
results.
"""

import argparse
import json
import time
from collections.abc import Callable

from msgspec.structs import replace

from swarmpy.manager.writer import MAX_ENTRY_BYTES, take_fitting
from swarmpy.model import codec
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.pipeline import reconcile
from swarmpy.state.changes import Batch, Change, Delete, Put
from swarmpy.state.cluster_state import apply
from tests.bench.results import number
from tests.bench.scheduler import START, make_state, service
from tests.report import Report


class Leader:
    """A planner and its cluster state."""

    def __init__(self, nodes: int, replicas: int) -> None:
        self.state, self.now = make_state(nodes, 0, 0, plain=True), START
        self.planner = reconcile.Planner()
        self.size = replicas

    def happen(self, *changes: Change) -> None:
        """Apply changes that originate outside the planner."""
        self.state = self.state.with_changes(changes, self.state.version + 1, self.now)

    def turn(self) -> tuple[float, bool]:
        """Run one iteration. Return its CPU milliseconds and whether more work is due immediately."""
        start = time.process_time()
        decided = self.planner.plan(self.now, self.state)
        changes = take_fitting(decided.changes, MAX_ENTRY_BYTES, min_count=1)
        if changes:
            entry = codec.encode(Batch(based_on=self.state.version, at=self.now, changes=tuple(changes)))
            self.state, accepted = apply(self.state, codec.decode(Batch, entry), self.state.version + 1)
            assert accepted
        return (time.process_time() - start) * 1000, bool(changes) or decided.wake_at == self.now

    def rest(self, between: Callable[[], None] = lambda: None) -> tuple[float, int]:
        """Iterate until converged. Return the longest iteration in milliseconds and the iteration count."""
        longest, turns, more = 0.0, 0, True
        while more:
            spent, more = self.turn()
            longest, turns = max(longest, spent), turns + 1
            between()
        return longest, turns

    def agents(self) -> None:
        """Move all assigned tasks to their desired state."""
        moved = []
        for task in self.state.tasks.rows.values():
            state = TaskState.RUNNING if task.desired == TaskState.RUNNING else TaskState.SHUTDOWN
            if TaskState.ASSIGNED <= task.status.state < state:
                moved.append(
                    Put(replace(task, status=replace(task.status, state=state), state_since=self.now))
                )
        if moved:
            self.happen(*moved)

    @property
    def service(self) -> Service:
        """The service under test."""
        found = self.state.service_named("s1")
        assert found is not None
        return found

    def change(self, **mode: object) -> None:
        """Update top-level fields of the service spec."""
        old = self.service
        self.happen(Put(replace(old, spec=json.dumps(json.loads(old.spec) | mode))))

    # ---- what happens

    def created(self) -> tuple[float, int]:
        self.happen(Put(service(1, self.size, plain=True)))
        return self.rest()

    def one_report(self) -> tuple[float, int]:
        task = next(iter(self.state.tasks.rows.values()))
        self.happen(Put(replace(task, status=replace(task.status, container_id="c"))))
        return self.rest()

    def one_failure(self) -> tuple[float, int]:
        task = next(iter(self.state.tasks.rows.values()))
        self.happen(
            Put(replace(task, status=replace(task.status, state=TaskState.FAILED), state_since=self.now))
        )
        return self.rest()

    def node_down(self) -> tuple[float, int]:
        node = next(iter(self.state.nodes))
        self.happen(Put(replace(node, status=replace(node.status, state=NodeState.DOWN, since=self.now))))
        return self.rest()

    def relabelled(self) -> tuple[float, int]:
        self.change(Labels={"a": "b"})
        return self.rest()

    def updated(self) -> tuple[float, int]:
        """Run the first rounds of a rolling update. The remainder is paced by the containers."""
        old = self.service
        raw = json.loads(old.spec)
        raw["TaskTemplate"]["ContainerSpec"]["Image"] = "app:2"
        self.happen(Put(replace(old, spec=json.dumps(raw), spec_version=self.state.version + 1)))
        longest, turns = 0.0, 0
        for _ in range(10):
            spent, one = self.rest()
            longest, turns = max(longest, spent), turns + one
            self.agents()
        return longest, turns

    def new_leader(self) -> tuple[float, int]:
        self.planner = reconcile.Planner()
        longest, portions = 0.0, self.planner.prepare(self.state)
        start = time.process_time()
        for _ in portions:
            longest, start = max(longest, (time.process_time() - start) * 1000), time.process_time()
        first, turns = self.rest()
        return max(longest, first), turns

    def halved(self) -> tuple[float, int]:
        self.change(Mode={"Replicated": {"Replicas": self.size // 2}})
        return self.rest(self.agents)

    def regrown(self) -> tuple[float, int]:
        self.change(Mode={"Replicated": {"Replicas": self.size}})
        return self.rest()

    def grown_beyond(self) -> tuple[float, int]:
        """Add an unschedulable service of half the size."""
        raw = json.loads(self.service.spec)
        template = raw["TaskTemplate"] | {"Resources": {"Reservations": {"MemoryBytes": 1 << 50}}}
        self.happen(Put(replace(service(2, self.size // 2, plain=True), spec=json.dumps(
            raw | {"Name": "s2", "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": self.size // 2}}}
        ))))  # fmt: skip
        return self.rest()

    def removed(self) -> tuple[float, int]:
        for item in list(self.state.services):
            self.happen(Delete("service", item.id))
        return self.rest(self.agents)


EVENTS = (
    ("created", Leader.created), ("one status update", Leader.one_report), ("one task failed", Leader.one_failure),
    ("one node down", Leader.node_down), ("a label changed", Leader.relabelled),
    ("first plan of a new leader", Leader.new_leader), ("unschedulable tasks added", Leader.grown_beyond),
    ("one status update, while those are pending", Leader.one_report), ("one node down, while those are pending", Leader.node_down),
    ("scaled to half", Leader.halved), ("scaled up again", Leader.regrown),
    ("rolling update, first 10 rounds", Leader.updated), ("removed", Leader.removed),
)  # fmt: skip


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, default=5000)
    parser.add_argument("--sizes", type=int, nargs="+", default=[1000, 10_000, 100_000])
    options = parser.parse_args()
    with Report("tests.bench.large_service") as report:
        columns = [measure(options.nodes, size) for size in options.sizes]
        lines = [
            "| Longest iteration in ms (iterations) | "
            + " | ".join(f"{size:,}" for size in options.sizes)
            + " |"
        ]
        lines.append("|---" * (len(options.sizes) + 1) + "|")
        for row, (name, _) in enumerate(EVENTS):
            cells = (f"{number(column[row][0])} ({column[row][1]})" for column in columns)
            lines.append(f"| {name} | " + " | ".join(cells) + " |")
        report.add(*lines)


def measure(nodes: int, size: int) -> list[tuple[float, int]]:
    """Run all events for one service size."""
    print(f"  service with {size:,} tasks", flush=True)
    leader, column = Leader(nodes, size), []
    for _, happens in EVENTS:
        column.append(happens(leader))
        leader.agents()
        leader.rest()
    return column


if __name__ == "__main__":
    main()
