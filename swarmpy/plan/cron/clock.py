"""Keeps schedules on the leader's wall clock.

Cluster time follows no step of that clock, such as when a virtual machine is resumed. Each scheduled job
therefore stores the difference between the two.
"""

from msgspec.structs import replace

from swarmpy.model.objects import Service
from swarmpy.model.specs import SECOND
from swarmpy.plan.cron import runs
from swarmpy.plan.types import EMPTY_PLAN, Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

CHECK_INTERVAL = 10 * SECOND
TOLERANCE = 3 * SECOND
"""A smaller difference, as between the clocks of two leaders, is ignored."""
MAX_STEP_BACK = 24 * 3600 * SECOND
"""After a larger step back, a schedule starts afresh instead of waiting for the clock to catch up."""


def align(now: int, offset: int, committed: ClusterState, draft: ClusterState) -> Plan:
    """Give the scheduled jobs in `draft` the `offset` (ns) of the wall clock from cluster time."""
    jobs = draft.indexes["service", "scheduled"].get("")
    if not jobs:
        return EMPTY_PLAN
    changes = [
        Put(_aligned(now, offset, committed.services.get(key), job), "the leader's wall clock was changed")
        for key, job in sorted(jobs.items())
        if abs(offset - runs.runs_of(job).clock_offset) > TOLERANCE
    ]
    return Plan(tuple(changes), now + CHECK_INTERVAL)


def _aligned(now: int, offset: int, old: Service | None, job: Service) -> Service:
    status = runs.runs_of(job)
    schedule = runs.schedule_of(job)
    is_new = old is None or old.runs is None  # admission took its due time from cluster time
    if status.due and schedule is not None and (is_new or status.clock_offset - offset > MAX_STEP_BACK):
        status = replace(status, due=schedule.next_after(now + offset))
    return replace(job, runs=replace(status, clock_offset=offset))
