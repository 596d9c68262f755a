"""`service rebalance` in a real cluster: under load, and with a replacement that cannot start."""

from collections import Counter

import pytest

from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.traffic import traffic, wait_for_response

pytestmark = [pytest.mark.lab, pytest.mark.timeout(240), pytest.mark.usefixtures("patience_with_nodes")]

ON_WORKERS = ("--constraint", "node.role==worker")


def set_w2(cluster: Cluster, availability: str) -> None:
    cluster.swarmpy("node", "update", "--availability", availability, "w2")


@pytest.mark.full
def test_rebalance_under_load_fails_no_request(cluster: Cluster) -> None:
    set_w2(cluster, "pause")
    cluster.create("web", "--replicas", "4", "-p", "8080:80", *ON_WORKERS)
    before = {task["ID"] for task in cluster.wait_running("web", 4, seconds=90)}
    set_w2(cluster, "active")
    plan = cluster.swarmpy("service", "rebalance", "--plan", "web").stdout
    assert plan == "web.3: move from w1 to w2\nweb.4: move from w1 to w2\n2 tasks to move\n"
    assert {task["ID"] for task in cluster.tasks("web")} == before
    target = f"{cluster.lab.node('m1').address}:8080"
    wait_for_response(cluster, "c1", target)
    with traffic(cluster, target, rate=40) as load:
        result = cluster.swarmpy("service", "rebalance", "web", node="m2", seconds=120)
    load.assert_no_failures(min_requests=20)
    assert result.stdout.endswith("web.4: moved to w2\nweb: rebalanced\n")
    tasks = cluster.tasks("web")
    assert Counter(task["Node"] for task in tasks) == {"w1": 2, "w2": 2}
    assert len(before & {task["ID"] for task in tasks}) == 2
    assert "2 of 2 tasks moved" in cluster.swarmpy("explain", "web").stdout
    assert cluster.swarmpy("service", "rebalance", "web").stdout == "Nothing to move\n"


@pytest.mark.full
def test_all_skips_what_must_stay_and_a_failed_replacement_keeps_the_old_task(cluster: Cluster) -> None:
    set_w2(cluster, "pause")
    health = ("--health-cmd", "test -e /ready", "--health-interval", "500ms", "--health-start-period", "60s")
    program = ("sh", "-c", "[ $NODE = w1 ] || exit 3; : > /ready; exec /bin/serve")
    flags = ("--replicas", "2", *ON_WORKERS)
    cluster.create("picky", *flags, *health, "-e", "NODE={{.Node.Hostname}}", command=program)
    cluster.create("db", *flags, "--mount", "source=rebalanced,target=/data")
    cluster.create("fixed", *flags, "--skip-rebalance", "true")
    before = {
        name: {task["ID"] for task in cluster.wait_running(name, 2, seconds=90)}
        for name in ("picky", "db", "fixed")
    }
    set_w2(cluster, "active")
    result = cluster.swarmpy("service", "rebalance", "--all", check=False, seconds=120)
    print(result.stdout, result.stderr, cluster.swarmpy("explain", "picky").stdout)
    assert result.returncode == 1
    assert "db: skipped: volume rebalanced is local to each node" in result.stdout
    assert "fixed: skipped: it has the label io.swarmpy.skip-rebalance=true" in result.stdout
    assert "picky: rebalance failed: the replacement of picky.2 failed on node w2" in result.stderr
    assert {name: {task["ID"] for task in cluster.tasks(name)} for name in before} == before


@pytest.mark.full
def test_a_volume_that_only_the_image_declares_keeps_its_task_in_place(cluster: Cluster) -> None:
    image = "registry:5000/declares-volume:1"
    container = cluster.engine("create", WEB_1, node="m1").stdout.strip()
    cluster.engine("commit", "--change", "VOLUME /data/", container, image, node="m1")
    cluster.engine("rm", container, node="m1")
    cluster.engine("push", "-q", image, node="m1")
    set_w2(cluster, "pause")
    flags = ("--replicas", "2", *ON_WORKERS)
    cluster.create("db", *flags, image=image)
    cluster.create("cache", *flags, "--mount", "type=tmpfs,target=/data", image=image)
    before = {task["ID"] for task in cluster.wait_running("db", 2, seconds=90)}
    cluster.wait_running("cache", 2, seconds=90)
    set_w2(cluster, "active")
    output = cluster.swarmpy("service", "rebalance", "db", "cache", node="m2", seconds=120).stdout
    assert "db.2: skipped: its image declares a volume at /data, and" in output
    assert "cache.2: moved to w2" in output
    assert {task["ID"] for task in cluster.tasks("db")} == before


@pytest.mark.full
@pytest.mark.destructive
def test_detached_rebalance_survives_the_leader_and_can_be_followed(cluster: Cluster) -> None:
    set_w2(cluster, "pause")
    cluster.create("web", "--replicas", "4", "--update-delay", "10s", *ON_WORKERS)
    cluster.wait_running("web", 4, seconds=90)
    set_w2(cluster, "active")
    leader = cluster.leader()
    other = next(name for name in cluster.managers if name != leader)
    cluster.swarmpy("service", "rebalance", "--detach", "web", node=leader)
    cluster.kill(leader, "daemon")
    try:
        wait_until(
            lambda: not cluster.swarmpy("node", "ls", node=other, check=False).returncode, 60, "an election"
        )
        cluster.swarmpy("service", "rebalance", "web", node=other, seconds=120)
        assert Counter(task["Node"] for task in cluster.tasks("web", via=other)) == {"w1": 2, "w2": 2}
        assert "rebalance completed" in cluster.swarmpy("explain", "web", node=other).stdout
    finally:
        cluster.start(leader, "daemon")
