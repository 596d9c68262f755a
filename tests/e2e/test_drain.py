"""Planned changes do not take a healthy service down: drains, impossible specs and start-first updates."""

import pytest

from tests.e2e.cluster import WEB_2, Cluster, wait_until
from tests.e2e.traffic import traffic, wait_for_response

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240)]


@pytest.mark.full
def test_drain_fails_no_request_and_names_the_task_that_has_nowhere_to_go(cluster: Cluster) -> None:
    health = ("--health-cmd", "test -e /ready", "--health-interval", "500ms", "--health-start-period", "60s")
    flags = ("--replicas", "2", "-p", "8080:80", "--update-order", "start-first", *health)
    cluster.swarmpy("node", "update", "--availability", "pause", "w2")
    program = ("sh", "-c", "sleep 6; : > /ready; exec /bin/serve")
    cluster.create("web", *flags, "--constraint", "node.role==worker", command=program)
    cluster.create("pinned", "--constraint", "node.hostname==w1")
    assert {task["Node"] for task in cluster.wait_running("web", 2, seconds=60)} == {"w1"}
    cluster.wait_running("pinned", 1)
    cluster.swarmpy("node", "update", "--availability", "active", "w2")
    target = f"{cluster.lab.node('m1').address}:8080"
    wait_for_response(cluster, "c1", target)
    with traffic(cluster, target, rate=20) as load:
        drain = ("node", "update", "--availability", "drain", "--wait", "w1")
        result = cluster.swarmpy(*drain, seconds=120, check=False)
    print(result.stdout, result.stderr)
    assert (result.returncode, "service pinned has no task left" in result.stderr) == (1, True)
    load.assert_no_failures(min_requests=150)
    assert not cluster.container_ids("web", "w1") + cluster.container_ids("pinned", "w1")
    assert [task["Node"] for task in cluster.tasks("web")] == ["w2", "w2"]
    assert "web.2: waiting for its turn" in result.stdout
    assert "service pinned: no other node can take its task" in result.stderr
    assert "task pinned.1 stopped; its replacement has nowhere to go" in result.stderr
    assert "web" not in result.stderr


def test_impossible_spec_is_refused_and_unsatisfied_one_gets_a_warning(cluster: Cluster) -> None:
    cluster.create("web", "--constraint", "node.role==worker")
    [task] = cluster.wait_running("web", 1)
    result = cluster.docker(
        "service", "update", "-d", "--constraint-add", "node.role==manager", "web", check=False
    )
    assert result.returncode == 1
    assert "no node can ever satisfy both node.role==" in result.stderr
    assert [row["ID"] for row in cluster.tasks("web")] == [task["ID"]]
    result = cluster.swarmpy("service", "update", "-d", "--reserve-cpu", "4000", "web")
    assert "no node can run it at present (insufficient resources on 5 nodes)" in result.stderr


@pytest.mark.full
def test_start_first_stops_first_where_only_the_old_task_is_in_the_way(cluster: Cluster) -> None:
    services = {
        "limited": ("--replicas", "2", "--replicas-max-per-node", "1"),
        "edge": ("--mode", "global", "-p", "mode=host,published=8081,target=80"),
    }
    for name, flags in services.items():
        cluster.create(name, *flags, "--constraint", "node.role==worker", "--update-order", "start-first")
    for name in services:
        cluster.wait_running(name, 2)
        result = cluster.swarmpy("service", "update", "-d", "--image", WEB_2, name)
        assert "the old task will be stopped first" in result.stderr

    def updated() -> bool:
        images = [task["Image"] for name in services for task in cluster.tasks(name)]
        return len(images) == 4 and all(image.startswith(WEB_2) for image in images)

    wait_until(updated, 90, "all tasks run the new image")
