"""Volume affinity on a real cluster."""

import pytest

from tests.e2e.cluster import WEB_1, wait_until

pytestmark = pytest.mark.lab

LABEL = "io.swarmpy.volume-affinity"


def create(cluster, name, mount, *flags):
    """Create a service, and return the warnings and the node of its task."""
    args = ["-d", "--name", name, "--stop-grace-period", "1s", "--mount", mount, *flags, WEB_1]
    warnings = cluster.swarmpy("service", "create", *args).stderr
    return warnings, cluster.wait_running(name, 1)[0]["Node"]


@pytest.mark.full
def test_drain_leaves_a_preferred_volume_behind_and_waits_for_a_required_one(cluster):
    _, home = create(cluster, "loose", "src=drained,dst=/other", "--volume-affinity", "preferred")
    assert create(cluster, "tied", "src=drained,dst=/data", "--volume-affinity", "required") == ("", home)
    warnings = cluster.swarmpy("node", "update", "--availability", "drain", home).stderr
    assert f"volume drained stays on node {home}: loose.1 starts on another node" in warnings
    assert f"volume drained stays on node {home}: tied.1 waits" in warnings
    wait_until(lambda: [row for row in cluster.tasks("loose") if row["Node"] != home], 30, "loose moves")
    note = f"loose.1 left volume drained behind on node {home}"
    assert note in cluster.swarmpy("service", "ps", "loose").stderr
    assert note in cluster.swarmpy("explain", "loose").stdout
    events = ["events", "--since", "1", "--until", "0s", "--filter", "event=left-behind"]  # in whole seconds
    wait_until(
        lambda: "volume left-behind drained" in cluster.docker(*events).stdout, 10, "the event appears"
    )
    reason = f"volume drained on node {home}, which is drained"
    wait_until(lambda: reason in cluster.swarmpy("explain", "tied").stdout, 30, "tied waits for its node")
    wait_until(lambda: not cluster.container_ids("tied", home), 30, "the old task of tied has stopped")
    cluster.swarmpy("node", "update", "--availability", "active", home)
    assert cluster.wait_running("tied", 1)[0]["Node"] == home
    cluster.swarmpy("service", "update", "-d", "--volume-affinity", "none", "loose")
    assert note not in cluster.swarmpy("service", "ps", "loose").stderr


@pytest.mark.full
def test_cluster_default_survives_docker_swarm_update(cluster):
    cluster.swarmpy("swarm", "update", "--volume-affinity", "required")
    try:
        cluster.docker("swarm", "update", "--task-history-limit", "5")
        labels = cluster.docker("info", "--format", "{{json .Swarm.Cluster.Spec.Labels}}").stdout
        assert f'"{LABEL}":"required"' in labels
    finally:
        cluster.swarmpy("swarm", "update", "--volume-affinity", "auto")
