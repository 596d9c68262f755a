"""Restores from snapshots with real restic: of one volume, and of a destroyed cluster in a new lab."""

import os
import re
import signal
import subprocess
import time
from contextlib import suppress
from pathlib import Path

import pytest

from swarmpy.lab.layout import CLIENT
from tests import postgres
from tests.e2e.cluster import wait_until
from tests.e2e.database import Database, granted_port
from tests.e2e.private_labs import new_lab
from tests.e2e.stacks import write
from tests.e2e.traffic import wait_for_response

pytestmark = [pytest.mark.lab, pytest.mark.restic]

PROJECT = {
    "compose.yaml": f"""
services:
  web:
    build: web
    ports: ["8080:80"]
    volumes: ["/uploads"]
    deploy: {{mode: global, update_config: {{monitor: 1ms}}}}
  db:
    build: db
    environment: {{POSTGRES_PASSWORD: secret}}
    volumes: ["data:{postgres.DATA}"]
    ports: ["5432:5432"]
    deploy:
      placement: {{constraints: [node.role==worker]}}
      update_config: {{monitor: 1ms}}
volumes:
  data:
""",
    "web/Dockerfile": 'FROM sleeper\nCOPY index.html /www/\nCMD ["httpd", "-f", "-h", "/www"]\n',
    "web/index.html": "built from source\n",
    "db/Dockerfile": f"FROM {postgres.IMAGE}\nENV BUILT=1\n",
}


@pytest.fixture
def repository(tmp_path):
    """The location of a repository that all nodes see, and the flag for its password."""
    (tmp_path / "password").write_text("correct horse battery\n")
    return str(tmp_path / "repository"), "--password-file", str(tmp_path / "password")


def files_of(repository):
    return {path: path.stat().st_mtime_ns for path in Path(repository[0]).rglob("*")}


@pytest.mark.full
@pytest.mark.engines
def test_snapshot_then_restore(cluster, repository):
    def shell(script):
        return cluster.swarmpy("exec", "notes", "sh", "-c", script).stdout

    cluster.create("notes", "--mount", "source=notes,target=/data", "--stop-grace-period", "0s")
    [task] = cluster.wait_running("notes", 1)
    shell("echo saved >/data/file; chown -R 70:71 /data; chmod 700 /data")
    cluster.swarmpy(
        "snapshot",
        "configure",
        "--schedule",
        "none",
        "--repo",
        *repository,
        "--exclude",
        "[!n]*",
        seconds=120,
    )
    cluster.swarmpy("snapshot", "create", seconds=120)
    shell("echo later >/data/file; touch /data/new")
    refused = cluster.swarmpy("snapshot", "restore", "notes", check=False)
    assert (refused.returncode, "use --overwrite" in refused.stderr) == (1, True)
    assert shell("cat /data/file") == "later\n"
    cluster.swarmpy("snapshot", "restore", "--overwrite", "notes", seconds=120)
    assert shell("cat /data/*; ls /data; stat -c '%u %g %a' /data") == "saved\nfile\n70 71 700\n"

    cluster.swarmpy("snapshot", "configure", "--disable")
    cluster.swarmpy("service", "rm", "notes")
    remove = ("volume", "rm", "--force", "--node", task["Node"], "notes")
    wait_until(lambda: not cluster.swarmpy(*remove, check=False).returncode, 30, "the task has let go of it")
    cluster.swarmpy("snapshot", "configure", "--repo=built-in")  # other cases share the cluster


def kill_restic_of(node_id, repository):
    """Kill a node's restic once the repository is locked by it."""
    own = f"SWARMPY_RESTIC=swarmpy-{node_id}-".encode()
    deadline = time.monotonic() + 120
    while time.monotonic() < deadline:
        for process in Path("/proc").glob("[0-9]*") if locks_of(repository) else ():
            with suppress(OSError):
                if own in (process / "environ").read_bytes() and is_reading(process):
                    return os.kill(int(process.name), signal.SIGKILL)
        time.sleep(0.02)
    pytest.fail("the node's restic never read the volume")


def is_reading(process):
    return any(path.readlink().name == "image" for path in (process / "fd").iterdir())


def locks_of(repository):
    return list(Path(repository[0]).glob("**/locks/*"))


@pytest.mark.full
@pytest.mark.timeout(600)
def test_a_killed_restic_blocks_nothing_and_the_advice_for_a_lost_node_works(repository):
    def shell(script):
        return cluster.swarmpy("exec", "disk", "sh", "-c", script).stdout

    with new_lab("killed", workers=1) as cluster:
        cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
        cluster.swarmpy("node", "update", "--availability", "pause", "m1")
        cluster.create("disk", "--mount", "source=disk,target=/data")
        [task] = cluster.wait_running("disk", 1)
        cluster.swarmpy("node", "update", "--availability", "active", "m1")
        shell("echo data >/data/image; truncate -s 512M /data/image")
        settings = ("--schedule", "none", "--keep", "last=1", "--repo", *repository)
        cluster.swarmpy("snapshot", "configure", *settings, seconds=120)
        node_id = cluster.swarmpy("node", "inspect", "-f", "{{.ID}}", task["Node"]).stdout.strip()
        cluster.swarmpy("snapshot", "create", "--detach")
        kill_restic_of(node_id, repository)
        assert locks_of(repository)
        created = cluster.swarmpy("snapshot", "create", seconds=240)
        assert ("not removed" in created.stderr, locks_of(repository)) == (False, [])

        cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "10s")
        cluster.kill(task["Node"], "node")
        wait_until(
            lambda: "before the loss" in cluster.swarmpy("service", "ls").stderr, 180, "there is advice"
        )
        print(advice := cluster.swarmpy("explain", "disk", check=False).stdout)
        cluster.swarmpy(*re.search(r"run\s+'swarmpy ([^']+)'", advice)[1].split(), seconds=240)
        cluster.wait_running("disk", 1)
        size, blocks = map(int, shell("stat -c '%s %b' /data/image").split())
        assert (size, blocks * 512, shell("head -c 5 /data/image")) == (512 << 20, 4096, "data\n")
        assert "does not have that data" not in cluster.swarmpy("explain", "disk", check=False).stdout


@pytest.mark.full
@pytest.mark.postgres
@pytest.mark.timeout(900)
def test_application_is_served_again_from_the_repository_and_its_password(repository, tmp_path):
    with new_lab("original", workers=2) as cluster:
        db = Database(cluster, tmp_path)
        cluster.swarmpy("swarm", "update", "--autolock", "--dispatcher-heartbeat", "60s")
        deploy = ("stack", "deploy", "--build", "--detach=false", "-c", write(tmp_path / "source", PROJECT))
        with granted_port(cluster):
            cluster.swarmpy(*deploy, "app", seconds=240)
        for node in ("m1", "w1", "w2"):
            [container] = cluster.container_ids("app_web", node)
            cluster.engine("exec", container, "sh", "-c", f"echo {node} >/uploads/origin", node=node)
        cluster.swarmpy("snapshot", "configure", "--schedule", "none", "--repo", *repository, seconds=120)
        with db.start_client():
            try:
                db.check()
                expected = db.acknowledged()
                cluster.swarmpy("snapshot", "create", seconds=240)
            finally:
                (tmp_path / "stop").touch()
    stored = files_of(repository)

    with new_lab("recovery", workers=1, with_cluster=False) as cluster:
        for node in ("m1", "w1"):
            cluster.start(node, "daemon")
        restore = ("restore", "--from-snapshot", *repository)
        listed = cluster.swarmpy(*restore, "--dry-run", seconds=120).stdout
        assert cluster.swarmpy("node", "ls", check=False).returncode
        restored = cluster.swarmpy(*restore, seconds=240, check=False)
        assert (restored.returncode, "not all volumes" in restored.stderr) == (1, True)
        printed = restored.stdout
        explained = cluster.swarmpy("explain", "app_db", check=False).stdout
        print(printed, explained)
        token = cluster.swarmpy("join-token", "-q", "worker").stdout.strip()
        cluster.swarmpy("join", "--token", token, cluster.lab.node("m1").address, node="w1")
        cluster.wait_running("app_db", 1, seconds=120)
        check_rows(cluster, expected)
        assert "does not have that data" not in cluster.swarmpy("explain", "app_db", check=False).stdout
        cluster.wait_running("app_web", 2, seconds=60)
        for node in ("m1", "w1"):
            [container] = cluster.container_ids("app_web", node)
            assert (
                cluster.engine("exec", container, "cat", "/uploads/origin", node=node).stdout == f"{node}\n"
            )
            address = f"{cluster.lab.node(node).address}:8080"
            assert "built from source" in wait_for_response(cluster, CLIENT, address)
        assert "suspended" in cluster.swarmpy("snapshot", "create", check=False).stderr
        assert files_of(repository) == stored

        cluster.swarmpy("swarm", "update", "--dispatcher-heartbeat", "10s")
        cluster.kill("w1", "node")
        wait_until(lambda: not cluster.tasks("app_db"), 120, "the database's node is down")
        cluster.swarmpy("service", "update", "-d", "--constraint-rm", "node.role==worker", "app_db")
        cluster.swarmpy("snapshot", "restore", "app_data", seconds=240)
        cluster.start("w1", "node")
        cluster.start("w1", "daemon")
        cluster.wait_running("app_web", 2, seconds=120)
        check_rows(cluster, expected)
        copies = cluster.swarmpy("volume", "ls", "--format", "{{.Name}} {{.Node}} {{.Status}}").stdout
        assert {"app_data m1 in use", "app_data w1 left behind"} < set(copies.splitlines())

    assert re.search(r"app_data of w[12] for app_db\.1: [\d.]+MiB, .* ago\)", listed)
    assert "Autolock is on" in printed
    assert "waiting: no node can take volume app_data" in printed
    assert "could not be restored from a snapshot yet" in explained
    (own,) = Path(repository[0]).glob("volumes/*/app_data/*")
    plain = ("restic", "--no-cache", "--repo", own, *repository[1:])
    subprocess.run(
        [*plain, "restore", "--tag=volume=app_data", "--target", tmp_path / "out", "latest"], check=True
    )
    assert (tmp_path / "out/_data/PG_VERSION").exists()


def check_rows(cluster, expected):
    run = ("exec", "app_db")
    wait_until(
        lambda: not cluster.swarmpy(*run, "pg_isready", check=False).returncode, 90, "PostgreSQL recovers"
    )
    stored = cluster.swarmpy(*run, "psql", "-U", "postgres", "-Atc", "select n from rows").stdout
    assert expected
    assert expected - set(stored.split()) == set()
    cluster.swarmpy(*run, "pg_amcheck", "-U", "postgres", "--all", "--install-missing", "--heapallindexed")
