"""Planted bugs by which a repair costs more visits than the fault, which the repairs scenario exposes."""

from collections.abc import Iterator, Mapping

from msgspec.structs import replace

from swarmpy.model.objects import Task, TaskHealth
from swarmpy.plan.lookup import needs
from swarmpy.plan.orchestrator import health
from swarmpy.plan.paths import verdicts
from swarmpy.plan.paths.reach import Missing
from swarmpy.sim.mutants.base import Patch, bug


@bug("recovery-stopped", "a recovering database is stopped", scenario="repairs", first_seed=14, max_seeds=1)
def _recovery_stopped() -> list[Patch]:
    def mutated(_self: health.Replicas, task: Task) -> Iterator[health.Repair]:
        yield health.Repair(task, 0, replace(task.health or TaskHealth(), action="stop"), "it is unhealthy")

    return [(health.Replicas, "_retry_start", mutated)]


@bug("all-stopped", "all unhealthy replicas are stopped", scenario="repairs", first_seed=155, max_seeds=1)
def _all_stopped() -> list[Patch]:
    return [(health.Replicas, "are_most_failing", False), (needs, "failing_dependency", lambda *_: None)]


@bug("guesses-outvote", "two guesses outvote a declaration", scenario="repairs", first_seed=204, max_seeds=1)
def _guesses_outvote() -> list[Patch]:
    def mutated(replicas: Mapping[str, Missing]) -> set[str]:
        counts = {key: len(one.needed) for key, one in replicas.items()}
        return {key for key, count in counts.items() if count > min(counts.values())}

    return [(verdicts, "_worse_replicas", mutated)]
