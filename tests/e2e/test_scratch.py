"""On real Engines, a written mount is waited for until its deployer calls it scratch."""

import time

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.deployer import Deployer, is_on
from tests.e2e.private_labs import new_lab
from tests.e2e.stacks import BUSYBOX

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]


def push(cluster, folder, tag, steps):
    """Push an image with the name and the `VOLUME` of a database, but without its server."""
    (folder / "Dockerfile").write_text(f"FROM {BUSYBOX}\n{steps}\n")
    cluster.engine("build", "-q", "-t", f"registry:5000/{tag}", str(folder), node="m1")
    cluster.engine("push", "-q", f"registry:5000/{tag}", node="m1")
    return f"registry:5000/{tag}"


def idle(image, constraint, *volumes):
    deploy = {"update_config": {"monitor": "1s"}, "placement": {"constraints": [constraint]}}
    return {
        "image": image,
        "command": "sleep 9999",
        "stop_signal": "SIGKILL",
        "volumes": list(volumes),
        "deploy": deploy,
    }


def test_a_redis_waits_for_its_queues_until_they_are_called_scratch(tmp_path):
    with new_lab("scratch", workers=2) as cluster:
        for node in ("m1", "w1", "w2"):  # each gets its own
            cluster.exec_on(node, "mount", "-t", "tmpfs", "tmpfs", "/srv")
        redis = push(cluster, tmp_path, "redis:7", "VOLUME /data")
        postgres = push(cluster, tmp_path, "postgres:18", "VOLUME /var/lib/postgresql")
        user = Deployer(cluster, tmp_path, "shop", "bind=/srv/logs", "managers")
        assert "there is no service shop_redis" in user.run("set", "shop_redis", "scratch=/app/logs")
        services = {
            "redis": idle(redis, "node.role==worker", "/srv/logs:/app/logs"),
            "db": idle(postgres, "node.role==manager", "db:/var/lib/postgresql/18/docker"),
        }
        said = user.deploy(services, {"db": None})
        user.shell("db", "echo row >/var/lib/postgresql/18/docker/table")
        user.shell("redis", "echo job >/data/dump.rdb; echo line >/app/logs/log")
        assert "/var/lib/postgresql" not in said + cluster.swarmpy("doctor", "--cluster", check=False).stdout

        [task] = cluster.tasks("shop_redis")
        home, other = sorted(("w1", "w2"), key=lambda node: node != task["Node"])

        def lose_daemon():
            cluster.kill(home, "daemon")
            wait_until(
                lambda: "waiting for volume" in user.run("service", "ps", "--no-trunc", "shop_redis"),
                60,
                "it waits",
            )

        lose_daemon()
        time.sleep(5)
        assert not cluster.container_ids("shop_redis", other)
        cluster.start(home, "daemon")
        wait_until(lambda: cluster.nodes()[home]["Status"] == "Ready", 60, "the node is back")
        assert is_on(cluster, "shop_redis", home)
        assert user.shell("redis", "cat /data/dump.rdb") == "job"

        lose_daemon()
        user.run("set", "shop_redis", "scratch=/data")
        wait_until(
            lambda: [one["Node"] for one in cluster.tasks("shop_redis")] == [other], 60, "it fails over"
        )
        assert user.shell("redis", "touch /app/logs/new; ls /data; ls /app/logs") == "new"
        cluster.start(home, "daemon")
        assert "swarmpy set --rm shop_redis scratch=/data" in user.run("stack", "settings", "shop")
        assert "Removing setting: /data is scratch" in user.run("stack", "rm", "shop")
        assert "scratch" not in user.run("set")


def test_a_first_write_while_the_daemon_is_away_is_kept(tmp_path):
    with new_lab("unreported", workers=2) as cluster:
        user = Deployer(cluster, tmp_path, "shop")
        user.deploy({"app": idle(push(cluster, tmp_path, "app:1", "VOLUME /data"), "node.role==worker")})
        assert "no mount at /dat, only at /data" in user.run("set", "shop_app", "scratch=/dat")
        [task] = cluster.tasks("shop_app")
        home = task["Node"]
        [container] = cluster.container_ids("shop_app", home)
        cluster.kill(home, "daemon")
        cluster.engine("exec", container, "sh", "-c", "echo row >/data/file", node=home)
        wait_until(
            lambda: "daemon does not answer" in user.run("service", "ps", "--no-trunc", "shop_app"),
            60,
            "it waits",
        )
        cluster.start(home, "daemon")
        wait_until(lambda: cluster.nodes()[home]["Status"] == "Ready", 60, "the node is back")
        assert is_on(cluster, "shop_app", home)
        assert user.shell("app", "cat /data/file") == "row"
