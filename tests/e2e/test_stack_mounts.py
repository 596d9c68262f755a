"""A stack's `volumes_from` and external volumes, on real Engines."""

import pytest

from tests.e2e.cluster import wait_until
from tests.e2e.stacks import FAST, SLEEPER, deploy, nodes_of, shell, task_ids

pytestmark = [pytest.mark.lab, pytest.mark.timeout(400)]


def test_new_mount_of_a_missing_external_volume_is_refused(cluster, tmp_path):
    def stack(name):
        app = {"image": SLEEPER, "volumes": ["data:/data"], "deploy": FAST}
        volumes = {"data": {"external": True, "name": name}}
        return {"version": "3.8", "services": {"app": app}, "volumes": volumes}

    cluster.engine("volume", "create", "uploads", node="w1")
    ours = deploy(cluster, tmp_path, stack("uplaods"), check=False)
    dockers = cluster.docker("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "s", check=False)
    for refused in (ours, dockers):
        assert refused.returncode == 1
        assert "uplaods exists on no node; existing volumes: uploads" in refused.stderr
        assert "'docker volume create uplaods'" in refused.stderr
    assert not cluster.swarmpy("service", "ls", "-q").stdout
    deploy(cluster, tmp_path, stack("uploads"))
    assert nodes_of(cluster, "s_app") == {"w1"}
    cluster.swarmpy("stack", "rm", "s")


@pytest.mark.full
def test_rollback_and_unchanged_file_do_not_need_the_external_volume(cluster, tmp_path):
    def stack(*mounts):
        app = {"image": SLEEPER, "volumes": list(mounts), "deploy": {"replicas": 0}}
        return {"services": {"app": app}, "volumes": {"gone": {"external": True}}}

    cluster.engine("volume", "create", "gone", node="w1")
    deploy(cluster, tmp_path, stack("gone:/data"))
    cluster.engine("volume", "rm", "gone", node="w1")
    deploy(cluster, tmp_path, stack("gone:/data"))
    deploy(cluster, tmp_path, stack())
    assert "exists on no node" in deploy(cluster, tmp_path, stack("gone:/data"), check=False).stderr
    cluster.swarmpy("stack", "rollback", "s")
    assert '"Source": "gone"' in cluster.swarmpy("service", "inspect", "s_app").stdout
    cluster.swarmpy("stack", "rm", "s")


@pytest.mark.full
def test_volumes_from_gives_every_mount_and_follows_a_drain(cluster, tmp_path):
    def read():
        return cluster.swarmpy("exec", "s_backup", "cat", *(f"{path}/file" for path in paths)).stdout.split()

    def write(text):
        cluster.swarmpy(
            "exec", "s_db", "sh", "-c", f"for d in {' '.join(paths)}; do echo {text} >$d/file; done"
        )

    paths = ("/named", "/anonymous", "/declared")
    (tmp_path / "Dockerfile").write_text("FROM busybox\nVOLUME /declared\n")
    cluster.engine("build", "-q", "-t", "registry:5000/lender", str(tmp_path), node="m1")
    cluster.engine("push", "-q", "registry:5000/lender", node="m1")
    db = shell("true", image="registry:5000/lender", volumes=["lent:/named", "/anonymous"])
    backup = shell("true", volumes_from=["db:ro"])
    stack = {"services": {"db": db, "backup": backup}, "volumes": {"lent": None}}
    assert "service s_backup:" not in deploy(cluster, tmp_path, stack).stderr
    write("first")
    assert read() == ["first"] * 3
    assert cluster.swarmpy("exec", "s_backup", "touch", "/declared/other", check=False).returncode
    before = task_ids(cluster, "s_db", "s_backup")
    deploy(cluster, tmp_path, stack)
    assert task_ids(cluster, "s_db", "s_backup") == before

    [home] = nodes_of(cluster, "s_db") | nodes_of(cluster, "s_backup")
    cluster.swarmpy("node", "update", "--availability", "drain", "--wait", home, seconds=120)
    wait_until(lambda: nodes_of(cluster, "s_backup") - {home}, 60, "the backup service has moved")
    cluster.wait_running("s_db", 1)
    assert read() == ["first"] * 3
    write("second")
    assert read() == ["second"] * 3
    cluster.swarmpy("stack", "rm", "s")
