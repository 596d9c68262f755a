"""Real PostgreSQL from an ordinary Compose file keeps every acknowledged row, on a new three-node cluster."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from tests import postgres
from tests.e2e.cluster import WEB_1, Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.postgres]

NODES = ("m1", "w1", "w2")
COMPOSE = """
services:
  db:
    image: {image}
    environment: {{POSTGRES_PASSWORD: secret, RELEASE: "{release}"}}
    volumes: ["data:{data}"]
    ports: ["5432:5432"]
    deploy:
      update_config: {{order: {order}, monitor: 1s}}
volumes:
  data:
"""
WRITER = """
directory=$1 psql=$2; shift 2
while [ ! -e "$directory/stop" ]; do
    n=$((n + 1))
    for host; do
        timeout 5 "$psql" -h "$host" -U postgres -qc "create table if not exists rows (n int primary key)" \
            -c "insert into rows values ($n)" -v ON_ERROR_STOP=1 2>/dev/null && echo $n >>"$directory/acknowledged" && break
    done
    sleep 0.1
done
"""


class Database:
    """The stack, and a client on the lab's client machine that writes through the routing mesh."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster, self.directory, self.release = cluster, directory, 0
        self.image = postgres.push(cluster)
        (directory / "acknowledged").touch()

    def deploy(self, order: str = "stop-first") -> str:
        self.release += 1
        file = self.directory / "compose.yaml"
        file.write_text(
            COMPOSE.format(image=self.image, release=self.release, data=postgres.DATA, order=order)
        )
        done = self.cluster.swarmpy("stack", "deploy", "--detach=false", "-c", str(file), "app", seconds=120)
        return done.stdout + done.stderr

    def start_client(self) -> subprocess.Popen:
        lab, psql = self.cluster.lab, postgres.installation() / "bin/psql"
        on_client = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", lab.name, "c1", "--"]
        client = [
            "env",
            "PGPASSWORD=secret",
            "PGCONNECT_TIMEOUT=2",
            "sh",
            "-c",
            WRITER,
            "sh",
            self.directory,
            psql,
        ]
        return subprocess.Popen([*on_client, *client, *(lab.node(name).address for name in NODES)])

    def acknowledged(self) -> set[str]:
        return set((self.directory / "acknowledged").read_text().split())

    def check(self) -> str:
        """Wait for new rows, compare them all, check the files, and return the database's node."""
        [task] = self.cluster.wait_running("app_db", 1, seconds=90)
        before = len(self.acknowledged())
        wait_until(lambda: len(self.acknowledged()) > before + 2, 90, "PostgreSQL accepts rows")
        expected, run = self.acknowledged(), ("exec", "app_db")
        stored = self.cluster.swarmpy(*run, "psql", "-U", "postgres", "-Atc", "select n from rows").stdout
        assert expected - set(stored.split()) == set()
        self.cluster.swarmpy(
            *run, "pg_amcheck", "-U", "postgres", "--all", "--install-missing", "--heapallindexed"
        )
        return task["Node"]

    def drain(self, node: str) -> None:
        """Drain with the docker CLI, which knows nothing of volumes."""
        self.cluster.docker("node", "update", "--availability", "drain", node)
        self.cluster.swarmpy("node", "update", "--availability", "drain", "--wait", node, seconds=120)
        assert self.check() != node
        self.cluster.docker("node", "update", "--availability", "active", node)

    def fail_its_node(self) -> None:
        if (node := self.check()) == "m1":
            self.drain(node)
            node = self.check()
        self.cluster.kill(node, "node")
        wait_until(lambda: "(waiting for a volume)" in self.service_ls().stdout, 60, "the task waits")
        advice = self.service_ls().stderr
        assert "start the node" in advice
        assert "app_data'" in advice  # and a command for the case that it is gone
        self.cluster.start(node, "node")
        assert self.check() == node

    def service_ls(self) -> subprocess.CompletedProcess[str]:
        return self.cluster.swarmpy("service", "ls", check=False)


@pytest.fixture
def db(tmp_path: Path) -> Iterator[Database]:
    lab = labs.up(f"database-{os.getpid()}", print, managers=1, workers=2, owned=True)
    try:
        database = Database(Cluster(lab), tmp_path)
        database.deploy()
        with database.start_client():
            try:
                yield database
            finally:
                (tmp_path / "stop").touch()
    finally:
        labs.down(lab.name, print)


def test_start_first_a_drain_and_a_power_failure(db: Database) -> None:
    home = db.check()
    assert "the old task stops before the new one starts" in db.deploy("start-first")
    assert db.check() == home
    db.drain(home)
    db.fail_its_node()


@pytest.mark.full
@pytest.mark.timeout(900)
def test_update_drains_in_turn_power_cuts_and_a_restore(db: Database, tmp_path: Path) -> None:
    cluster, backup = db.cluster, ("--passphrase-file", str(tmp_path / "key"), str(tmp_path / "backup"))
    (tmp_path / "key").write_text("correct horse battery\n")
    home = db.check()
    for order in ("stop-first", "start-first"):
        db.deploy(order)
        assert db.check() == home
    for node in (*NODES, *NODES):
        db.drain(node)
    db.fail_its_node()

    home = db.check()
    for node in NODES:
        cluster.kill(node, "node")
    for node in sorted(set(NODES) - {home}):
        cluster.start(node, "node")
    wait_until(
        lambda: "(waiting for a volume)" in db.service_ls().stdout, 120, "the late node counts as down"
    )
    cluster.start(home, "node")
    assert db.check() == home

    for target in ("m1", "w2"):  # the backup knows neither the move nor the update that follow it
        cluster.swarmpy("volume", "move", "app_data", "--to", "w1", check=db.check() != "w1", seconds=120)
        cluster.swarmpy("backup", *backup)
        cluster.swarmpy("volume", "move", "app_data", "--to", target, seconds=120)
        db.deploy()
        cluster.kill("m1", "daemon")
        cluster.exec_on("m1", "sh", "-c", "rm -r /var/lib/swarmpy/*")
        cluster.start("m1", "daemon")
        cluster.swarmpy("restore", *backup)
        wait_until(lambda: running_release(cluster) == str(db.release - 1), 120, "the backup's spec runs")
        assert db.check() == target
        db.release -= 1
        (tmp_path / "backup").unlink()


def running_release(cluster: Cluster) -> str:
    return cluster.swarmpy("exec", "app_db", "sh", "-c", "printf $RELEASE", check=False).stdout


@pytest.mark.full
def test_external_and_anonymous_volumes(cluster: Cluster, tmp_path: Path) -> None:
    file = tmp_path / "compose.yaml"

    def deploy(release: int) -> str:
        volumes = ["made:/made", "absent:/absent", "/anonymous"]
        service = {"image": WEB_1, "volumes": volumes, "environment": {"RELEASE": release}}
        external = {name: {"external": True} for name in ("made", "absent")}
        file.write_text(json.dumps({"services": {"app": service}, "volumes": external}))
        done = cluster.swarmpy("stack", "deploy", "--detach=false", "-c", str(file), "files")
        return done.stdout + done.stderr

    cluster.engine("volume", "create", "made", node="m2")
    printed = deploy(1)
    assert "external volume absent exists on no node, so it starts empty" in printed
    assert "volume made" not in printed
    assert [task["Node"] for task in cluster.tasks("files_app")] == ["m2"]
    cluster.swarmpy("exec", "files_app", "sh", "-c", "echo saved >/anonymous/file")
    deploy(2)
    assert cluster.swarmpy("exec", "files_app", "cat", "/anonymous/file").stdout == "saved\n"
