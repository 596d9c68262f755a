"""Real PostgreSQL from an ordinary Compose file keeps every acknowledged row, on a new three-node cluster."""

import json
import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.database import NODES, Database

pytestmark = [pytest.mark.lab, pytest.mark.postgres]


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
        volumes = ["made:/made", "/anonymous"]
        service = {"image": WEB_1, "volumes": volumes, "environment": {"RELEASE": release}}
        external = {"made": {"external": True}}
        file.write_text(json.dumps({"services": {"app": service}, "volumes": external}))
        done = cluster.swarmpy("stack", "deploy", "--detach=false", "-c", str(file), "files")
        return done.stdout + done.stderr

    cluster.engine("volume", "create", "made", node="m2")
    assert "volume made" not in deploy(1)
    assert [task["Node"] for task in cluster.tasks("files_app")] == ["m2"]
    cluster.swarmpy("exec", "files_app", "sh", "-c", "echo saved >/anonymous/file")
    deploy(2)
    assert cluster.swarmpy("exec", "files_app", "cat", "/anonymous/file").stdout == "saved\n"
