"""Scheduler throughput, compared with SwarmKit on its own benchmark workload.

    python -m tests.bench.scheduler [--nodes 50 500 5000] [--each 20] [--group 1000] [--rounds 3] [--plain]

Each cluster size gets `--each` tasks per node, in services of `--group` tasks. The tasks need a plugin that
every third node has, unless `--plain` is given. The same tasks are then placed as a backlog created while all
nodes were paused, and then as single-task services (at most 10,000).

Timed, in one process: planning (task creation, placement, coalescing), encoding the batch, applying it to the
cluster state, and a watcher that detects newly assigned tasks. Not timed: building the state, admission, and
indexing the nodes, which a leader does incrementally before it accepts commands. The SwarmKit side is
tests/bench/swarmkit.go; it is skipped unless `tools/setup.sh bench` has built it from Debian's Engine source.
Timing a whole Swarm would mostly measure its Engines and Raft log.

Rates are reported per wall-clock second and per CPU second, which is less sensitive to other load. All other
figures are CPU time. Adding a small service to the full cluster shows the leader's cost per batch. Finally,
half of the nodes go down and their tasks are rescheduled in steps, between which a leader would handle
messages.
"""

import argparse
import json
import subprocess
import time
from pathlib import Path

from msgspec.structs import replace

from swarmpy.model import codec, ids
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Cluster, Node, NodeDescription, NodeStatus, Service
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.types import Plan
from swarmpy.state.changes import Batch, Put
from swarmpy.state.cluster_state import ClusterState, apply
from swarmpy.state.table import changed_ids
from tests.bench.results import OURS, Samples, pivot, table
from tests.report import Report

SWARMKIT = "SwarmKit"
PROGRAM = Path(__file__).resolve().parents[2] / "build/swarmkit"
RATE, WORK = "tasks placed/s", "tasks placed per CPU second"
ONE, LOST = "adding a service of 3 tasks (ms)", "half of the nodes down"
MAX_SINGLE_TASK_SERVICES = 10_000
"""Maximum number of single-task services. Each is a separate decision, slow for both schedulers on a large
cluster.
"""
SWARMKIT_NODES, SWARMKIT_TASKS = 1000, 100_000
"""Size of SwarmKit's own benchmark with ungrouped tasks."""
START = 1_700_000_000 * 10**9


def make_state(nodes: int, services: int, group: int, *, plain: bool) -> ClusterState:
    """Return a cluster state with ready nodes and services that have no tasks yet."""
    made = [Put(Cluster(id="c", spec='{"Name":"default"}'))]
    for number in range(nodes):
        plugins = (("Log", "json-file"),) + ((("Log", "special"),) if number % 3 == 0 else ())
        about = NodeDescription(hostname=f"n{number}", os="linux", architecture="x86_64", nano_cpus=64 * 10**9,
                            memory_bytes=1 << 38, plugins=plugins)  # fmt: skip
        status = NodeStatus(state=NodeState.READY, since=START)
        made.append(Put(Node(id=ids.derive_id("node", number), spec="{}", description=about, status=status)))
    made += [Put(service(number, group, plain=plain)) for number in range(services)]
    return ClusterState().with_changes(made, 1, START)


def service(number: int, replicas: int, *, plain: bool) -> Service:
    template = {"ContainerSpec": {"Image": "app:1"}}
    if not plain:
        template["LogDriver"] = {"Name": "special"}
    spec = {"Name": f"s{number}", "TaskTemplate": template, "Mode": {"Replicated": {"Replicas": replicas}}}
    return Service(
        id=ids.derive_id("service", number), name=f"s{number}", spec=json.dumps(spec), spec_version=1
    )


def run_iteration(
    planner, state: ClusterState, now: int
) -> tuple[ClusterState, dict[str, float], int | None]:
    """Run one leader iteration: plan, encode, apply. Return the new state, timings in seconds and the next
    wake time.
    """
    spent = {}
    start = time.process_time()
    decided = planner(now, state)
    spent["plan"] = time.process_time() - start
    start = time.process_time()
    batch = Batch(based_on=state.version, at=now, changes=decided.changes)
    data = codec.encode(batch)
    spent["encode"] = time.process_time() - start
    start = time.process_time()
    after, accepted = apply(state, batch, state.version + 1)
    spent["apply"] = time.process_time() - start
    assert accepted
    start = time.process_time()
    spent["heard"] = count_assigned(state, after)
    spent["watch"] = time.process_time() - start
    spent["MB"] = len(data) / 1e6
    return after, spent, decided.wake_at


def count_assigned(before: ClusterState, after: ClusterState) -> int:
    """Count the newly assigned tasks, as a store watcher would."""
    old, new = before.tasks.rows, after.tasks.rows
    changed = [(old.get(key), new.get(key)) for key in changed_ids(before.tasks, after.tasks)]
    return sum(
        task is not None and task.node_id != "" and (was is None or not was.node_id) for was, task in changed
    )


def measure(notes: Samples, nodes: int, options: argparse.Namespace) -> None:
    """Measure initial placement, changes to a full cluster, a backlog and single-task services."""
    tasks = nodes * options.each
    size = f"{nodes:,} nodes with {options.each} tasks each"
    state, planner = fill(notes, size, nodes, tasks, options.group, plain=options.plain)
    for _ in range(3):
        state = state.with_changes(
            [Put(service(10**6 + state.version, 3, plain=True))], state.version + 1, START
        )
        state, spent, _ = run_iteration(planner.plan, state, START + state.version)
        notes.add(f"{size}: {ONE}", OURS, 1000 * (spent["plan"] + spent["encode"] + spent["apply"]))
    lose_half(notes, size, state, planner)
    size = f"{nodes:,} nodes, {tasks:,} pending tasks"
    fill(notes, size, nodes, tasks, options.group, plain=options.plain, pending=True)
    alone = min(tasks, MAX_SINGLE_TASK_SERVICES)
    fill(notes, f"{nodes:,} nodes, {alone:,} single-task services", nodes, alone, 1, plain=options.plain)


def fill(
    notes: Samples, size: str, nodes: int, tasks: int, group: int, *, plain: bool, pending: bool = False
) -> tuple[ClusterState, reconcile.Planner]:
    """Place all tasks in an empty cluster with both schedulers. Return the resulting state and the planner.

    With `pending`, the tasks exist before timing starts, as they always do for SwarmKit.
    """
    tasks -= tasks % group
    if PROGRAM.exists():
        words = f"-nodes {nodes} -tasks {tasks} -group {group} -plain={plain}".split()
        done = subprocess.run([PROGRAM, *words], check=True, stdout=subprocess.PIPE)
        took = json.loads(done.stdout)
        notes.add(f"{size}: {RATE}", SWARMKIT, tasks / took["seconds"])
        notes.add(f"{size}: {WORK}", SWARMKIT, tasks / took["processor"])
    state = make_state(nodes, tasks // group, group, plain=plain)
    planner = reconcile.Planner()
    for _ in planner.prepare(state):
        pass
    if pending:
        state = make_backlog(state, planner)
    spent, longest, turns, wake = {}, 0.0, 0, START
    clock, processor = time.perf_counter(), time.process_time()
    while wake == START:  # plan in batches, as the leader does
        state, part, wake = run_iteration(planner.plan, state, START)
        spent = {what: spent.get(what, 0.0) + value for what, value in part.items()}
        longest, turns = max(longest, part["plan"] + part["encode"] + part["apply"]), turns + 1
    clock, processor = time.perf_counter() - clock, time.process_time() - processor
    placed = spent.pop("heard")
    assert placed == tasks, f"only {placed} tasks were placed"
    print(f"  {turns} iterations: " + ", ".join(f"{what} {value:.2f}" for what, value in spent.items()))
    notes.add(f"{size}: {RATE}", OURS, tasks / clock)
    notes.add(f"{size}: {WORK}", OURS, tasks / processor)
    notes.add(f"{size}: longest iteration (ms)", OURS, longest * 1000)
    return state, planner


def make_backlog(state: ClusterState, planner: reconcile.Planner) -> ClusterState:
    """Return a state with a task backlog: pause all nodes, create the tasks, then reactivate the nodes."""
    nodes = list(state.nodes)
    paused = [Put(replace(node, spec='{"Availability":"pause"}')) for node in nodes]
    state, wake = state.with_changes(paused, state.version + 1, START), START
    while wake == START:
        state, _, wake = run_iteration(planner.plan, state, START)
    return state.with_changes(map(Put, nodes), state.version + 1, START)


def lose_half(notes: Samples, size: str, state: ClusterState, planner: reconcile.Planner) -> None:
    """Mark every second node down and measure rescheduling."""
    down = NodeStatus(state=NodeState.DOWN, since=START)
    lost = [Put(replace(node, status=down)) for node in list(state.nodes)[::2]]
    there = {put.item.id for put in lost}
    count = sum(task.node_id in there for task in state.tasks.rows.values())
    state, portions = state.with_changes(lost, state.version + 1, START), TimedPlanner(planner)
    now = wake = START + 10**9
    start = time.process_time()
    while wake == now:
        state, _, wake = run_iteration(portions.plan, state, now)
    spent = time.process_time() - start
    wanted = [task for task in state.tasks.rows.values() if task.desired == TaskState.RUNNING]
    assert not any(task.node_id in there for task in wanted), "tasks remain on down nodes"
    notes.add(f"{size}, {LOST}: tasks rescheduled per CPU second", OURS, count / spent)
    notes.add(f"{size}, {LOST}: longest planning step (ms)", OURS, 1000 * portions.longest)


class TimedPlanner:
    """Planner wrapper that records the longest planning step."""

    def __init__(self, planner: reconcile.Planner) -> None:
        self._planner, self.longest = planner, 0.0

    def plan(self, now: int, state: ClusterState) -> Plan:
        steps = self._planner.plan_steps(now, state)
        while True:
            start = time.process_time()
            try:
                next(steps)
            except StopIteration as done:
                return done.value
            finally:
                self.longest = max(self.longest, time.process_time() - start)


def main() -> None:
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--nodes", type=int, nargs="+", default=[50, 500, 5000])
    parser.add_argument("--each", type=int, default=20)
    parser.add_argument("--group", type=int, default=1000)
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--plain", action="store_true")
    options = parser.parse_args()
    notes = Samples()
    with Report("tests.bench.scheduler") as report:
        if not PROGRAM.exists():
            report.add(
                "SwarmKit is not built, so only swarmpy was measured. Run `tools/setup.sh bench` to build it."
            )
        for _ in range(options.rounds):
            for nodes in options.nodes:
                measure(notes, nodes, options)
            if max(options.nodes) >= SWARMKIT_NODES:
                size = f"{SWARMKIT_NODES:,} nodes, {SWARMKIT_TASKS:,} unconstrained single-task services"
                fill(notes, size, SWARMKIT_NODES, SWARMKIT_TASKS, 1, plain=True)
                fill(
                    notes,
                    f"{size}, tasks pending",
                    SWARMKIT_NODES,
                    SWARMKIT_TASKS,
                    1,
                    plain=True,
                    pending=True,
                )
        rates = {what: by for what, by in notes.figures.items() if what.endswith((RATE, WORK))}
        report.add(*table(rates, beside=SWARMKIT if PROGRAM.exists() else ""))
        report.add(*table(pivot({what: by for what, by in notes.figures.items() if what not in rates})))


if __name__ == "__main__":
    main()
