"""Time for the report of `swarmpy doctor --cluster`, and the longest pause that it causes.

python -m tests.bench.doctor [--nodes 50] [--tasks 2000] [--rounds 5]
"""

import argparse
import gc
import time
from itertools import pairwise

from msgspec.structs import replace

from swarmpy.api.doctor import examine
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.admission.tasks import apply_status
from swarmpy.plan.pipeline.reconcile import Planner
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.memory import MemoryUse
from swarmpy.plan.problems.services import StatusCache
from swarmpy.plan.types import IncrementalWork
from swarmpy.state.changes import Put
from tests.bench.results import spread
from tests.features.rules import RULES
from tests.plan.harness import GIB, PlanHarness, make_node, spec
from tests.plan.volumes.harness import mount, stateful
from tests.report import Report

REPLICAS = 10


def build(nodes: int, tasks: int, room: float) -> PlanHarness:
    """Return a cluster whose nodes have `room` times the memory that the tasks reserve."""
    memory = int(room * tasks / nodes) * GIB
    members = (
        make_node(f"w{n}", memory=memory, labels={"zone": str(n % 2)}, feature_level=2) for n in range(nodes)
    )
    cluster = PlanHarness(*members, planner=Planner().plan)
    cluster.put(Put(replace(cluster.state.cluster, volume_affinity="auto", feature_level=1)))
    cluster.create_network("app")
    common = {"Resources": {"Reservations": {"MemoryBytes": GIB}}, "Networks": [{"Target": "network-app"}]}
    for number in range(tasks // REPLICAS):
        network = (
            cluster.create_network(f"n{number}") if number % 10 == 0 else common["Networks"][0]["Target"]
        )
        common = common | {"Networks": [{"Target": network}]}
        if number % 20 == 0:
            cluster.create(
                stateful(
                    f"s{number}", REPLICAS, mounts=[mount(f"d{number}-{{{{.Task.Slot}}}}")], template=common
                )
            )
        else:
            zone = (
                {"Placement": {"Constraints": [f"node.labels.zone=={number % 2}"]}} if number % 5 == 1 else {}
            )
            cluster.create(spec(f"s{number}", REPLICAS, template=common | zone))
    placed = [task for task in cluster.tasks() if task.node_id]
    cluster.put(
        *(
            Put(apply_status(cluster.now, task, replace(task.status, state=TaskState.RUNNING)))
            for task in placed
        )
    )
    while cluster.plan().changes:
        pass
    return cluster


def measure(cluster: PlanHarness) -> tuple[float, float, int]:
    """Return the CPU seconds of a report, the CPU milliseconds of its longest step, and its findings."""
    cache = StatusCache()
    work = IncrementalWork(
        examine(
            Facts(cluster.now, cluster.now, cluster.state, None, frozenset(), cache.statuses),
            cache,
            RULES,
            MemoryUse(),
        )
    )
    marks = [time.process_time()]
    marks += (time.process_time() for _ in work)
    marks.append(time.process_time())
    return (
        marks[-1] - marks[0],
        1000 * max(b - a for a, b in pairwise(marks)),
        len(work.result),
    )


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.doctor", description=__doc__.splitlines()[0])
    parser.add_argument("--nodes", type=int, default=50)
    parser.add_argument("--tasks", type=int, default=2000)
    parser.add_argument("--rounds", type=int, default=5)
    options = parser.parse_args()
    with Report("tests.bench.doctor") as report:
        lines = [
            f"| {options.nodes} nodes | Running tasks | Findings | CPU time (s) | Longest step (ms) |",
            "|---" * 5 + "|",
        ]
        for name, room in (("Half full", 2.0), ("Full", 1.0)):
            cluster = build(options.nodes, options.tasks, room)
            gc.collect()
            gc.freeze()  # as the daemon does
            seconds, pauses, findings = zip(*(measure(cluster) for _ in range(options.rounds)), strict=True)
            running = sum(task.status.state == TaskState.RUNNING for task in cluster.tasks())
            lines.append(f"| {name} | {running:,} | {findings[0]} | {spread(seconds)} | {spread(pauses)} |")
        report.add("\n".join(lines))


if __name__ == "__main__":
    main()
