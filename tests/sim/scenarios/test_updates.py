"""Coverage of the update workload: invariants are useful only if every update state is reached."""

import pytest

from swarmpy.sim.runs import quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario

pytestmark = pytest.mark.slow

STATES = {
    "updating", "paused", "completed", "rollback_started", "rollback_paused", "rollback_completed",
}  # fmt: skip


@pytest.mark.timeout(900)
@pytest.mark.full
@pytest.mark.campaign
def test_workload_reaches_every_update_state() -> None:
    seen: set[str] = set()
    for seed in range(2, 40):
        cluster = ClusterScenario(seed, duration=40.0, faults=[])
        with quiet_logs():
            assert cluster.run().violation is None
        assert cluster.event_checker.event_count > 0
        seen.update(cluster.slot_checker.updates.state_counts)
        if seen == STATES:
            return
    raise AssertionError(f"never seen: {STATES - seen}")
