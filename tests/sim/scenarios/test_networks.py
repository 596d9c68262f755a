"""Networking in the cluster scenario: checker coverage and regression seeds."""

import pytest

from swarmpy.sim.faults.nemesis import REGISTRY
from swarmpy.sim.runs import first_violation, quiet_logs
from swarmpy.sim.scenarios.cluster import ClusterScenario

pytestmark = pytest.mark.slow

DATA_PLANE_FAULTS = sorted(name for name, one in REGISTRY.items() if one.group == "fabric")


@pytest.mark.full
def test_connectivity_checks_are_exercised() -> None:
    clusters = [ClusterScenario(seed, workers=2, duration=30.0, faults=[]) for seed in (10, 15, 16)]
    for cluster in clusters:
        with quiet_logs():
            outcome = cluster.run()
        assert outcome.violation is None, outcome.violation
    assert sum(cluster.connectivity_checker.request_count for cluster in clusters) > 500
    assert sum(cluster.connectivity_checker.ipv6_request_count for cluster in clusters) > 10
    assert sum(cluster.network_checker.check_count for cluster in clusters) > 100
    assert sum(cluster.network_checker.late_listeners for cluster in clusters) > 3


def test_survives_all_data_plane_faults() -> None:
    broken = first_violation("cluster", range(1), faults=DATA_PLANE_FAULTS)
    assert broken is None, f"seed {broken.seed}: {broken.violation}"


@pytest.mark.parametrize(
    ("seed", "faults"),
    [
        (4, ["address-change"]),  # frames kept going to a worker's old address
        (9, ["address-change"]),  # a node without networks kept the links of its last one
        pytest.param(17, None, marks=pytest.mark.full),  # the same, on a demoted manager
        pytest.param(3, ["kernel-refuses"], marks=pytest.mark.full),  # a failed change left the mesh stale
        pytest.param(590, ["drift"], marks=pytest.mark.full),  # a busy node never checked its links
    ],
)
def test_regression_seeds(seed: int, faults: list[str] | None) -> None:
    broken = first_violation("cluster", [seed], faults=faults)
    assert broken is None, str(broken.violation)
