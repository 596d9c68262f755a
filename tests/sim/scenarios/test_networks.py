"""Networks in the whole cluster: the oracle really asks, and what the campaign found stays mended."""

from __future__ import annotations

import pytest

from swarmpy.sim.faults.nemesis import REGISTRY
from swarmpy.sim.runs import first_violation, quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario

pytestmark = pytest.mark.slow

FABRIC = sorted(name for name, one in REGISTRY.items() if one.group == "fabric")


@pytest.mark.full
def test_requests_are_asked_and_answered() -> None:
    clusters = [ClusterScenario(seed, workers=2, duration=30.0, faults=[]) for seed in (10, 15, 16)]
    for cluster in clusters:
        with quiet_logs():
            outcome = cluster.run()
        assert outcome.violation is None, outcome.violation
    assert sum(cluster.connectivity_checker.request_count for cluster in clusters) > 500
    assert sum(cluster.connectivity_checker.ipv6_request_count for cluster in clusters) > 10
    assert sum(cluster.network_checker.check_count for cluster in clusters) > 100
    assert sum(cluster.network_checker.late_listeners for cluster in clusters) > 3


def test_all_that_befalls_networks_together_is_survived() -> None:
    broken = first_violation("cluster", range(3), faults=FABRIC)
    assert broken is None, f"seed {broken.seed}: {broken.violation}"


@pytest.mark.parametrize(
    ("seed", "faults"),
    [
        (3, ["kernel-refuses"]),  # a mesh whose last change was refused stayed for ever
        (4, ["address-change"]),  # a worker with another address was sent frames at the old one for ever
        (9, ["address-change"]),  # and without any network it did not remove the links of the last one
        (17, None),  # the same with a manager that had been demoted
        (590, ["drift"]),  # a busy node never looked at what others did to its links
    ],
)
def test_found_and_mended(seed: int, faults: list[str] | None) -> None:
    broken = first_violation("cluster", [seed], faults=faults)
    assert broken is None, str(broken.violation)
