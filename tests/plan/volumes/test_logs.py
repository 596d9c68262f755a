"""A mount that holds only logs does not tie a task to its node."""

import pytest

from swarmpy.model.lifecycle import NodeState
from swarmpy.model.specs import ContainerSpec, Mount
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.volumes import scratch
from swarmpy.state.cluster_state import ClusterState
from tests.features.rules import RULES
from tests.plan.problems.harness import facts_of
from tests.plan.volumes.harness import SharingHarness, drain, stateful

FOLDER = {"Type": "bind", "Source": "/srv/site/logs", "Target": "/var/log/nginx"}
VOLUME = {"Type": "volume", "Source": "site_path.logs", "Target": "/var/log/nginx"}


@pytest.mark.parametrize(
    ("image", "source", "target", "is_log"),
    [
        ("nginx", "/srv/site/nginx", "/var/log/nginx/", True),
        ("app", "/srv/site/logs", "/app/log", False),
        ("app", "site_logs", "/app/logs", False),
        ("app", "/srv/site/data", "/app/logs", False),
        ("app", "/srv/site/blog", "/app/blog", False),
        ("app", "/dev/log", "/dev/log", False),
        ("nginx", "/srv/site/access.log", "/var/log/nginx/access.log", False),
        ("rsyslog", "/srv/logs", "/var/log", False),
        ("mysql", "/srv/site/logs", "/var/log/mysql", False),
        ("bitnami/kafka", "/srv/site/logs", "/kafka/logs", False),
    ],
)
def test_what_counts_as_logs(image, source, target, is_log):
    mount = Mount(type="bind" if source.startswith("/") else "volume", source=source, target=target)
    assert (
        scratch.applies_to(ClusterState(), "db", ContainerSpec(image=image, mounts=(mount,)), mount) is is_log
    )


@pytest.mark.parametrize("mount", [FOLDER, VOLUME])
def test_task_stays_with_its_logs_until_a_drain(mount):
    cluster = SharingHarness()
    home = cluster.start_crowded(stateful(mounts=[mount]))
    cluster.deploy(stateful(mounts=[mount], image="app:2"))
    assert cluster.where() == [home]
    assert "logs" not in " ".join(drain(cluster, home))
    cluster.settle()
    assert cluster.where() not in ([], [home])


@pytest.mark.parametrize("mount", [FOLDER, VOLUME])
def test_task_outlives_each_node_and_can_return_to_its_old_logs(mount):
    cluster = SharingHarness()
    cluster.deploy(stateful(mounts=[mount]))
    for _ in range(4):
        [home] = cluster.where()
        cluster.set_node(home, state=NodeState.DOWN)
        cluster.settle()
        cluster.set_node(home, state=NodeState.READY)
        cluster.settle()
        assert cluster.where() not in ([], [home])
    assert not [item for item in find_problems(facts_of(cluster), RULES) if item.kind.startswith("volume")]
    [home] = cluster.where()
    drain(cluster, home)
    cluster.settle()
    assert cluster.where() not in ([], [home])


def test_volume_that_another_service_reads_is_waited_for():
    cluster = SharingHarness()
    cluster.deploy(stateful(mounts=[VOLUME]))
    cluster.deploy(stateful("ban", image="fail2ban", mounts=[VOLUME | {"ReadOnly": True}]))
    cluster.set_node(cluster.where()[0], state=NodeState.DOWN)
    cluster.settle()
    assert cluster.where() == []
