"""A task leaves its data only when someone has asked for that, on real Engines."""

import json
import os
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import Lab
from tests import postgres
from tests.e2e.cluster import Cluster, wait_until
from tests.upgrade import release

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

SLEEPER = "registry:5000/sleeper"


@pytest.fixture
def lab() -> Iterator[Lab]:
    made = labs.up(f"data-{os.getpid()}", print, managers=1, workers=2, owned=True, with_cluster=False)
    yield made
    labs.down(made.name, print)


def volumes(cluster: Cluster, node: str) -> set[str]:
    return set(cluster.engine("volume", "ls", "-q", node=node).stdout.split())


def status(cluster: Cluster) -> str:
    """Return the problems' details. The screen has room for only four."""
    report = json.loads(cluster.swarmpy("status", "--format", "json", check=False).stdout)
    return "\n".join(problem["detail"] for problem in report["problems"])


def query(cluster: Cluster, statement: str) -> str:
    command = ("exec", "db", "psql", "-h", "127.0.0.1", "-U", "postgres", "-Atc")
    wait_until(lambda: not cluster.swarmpy(*command, "select 1", check=False).returncode, 90, "it is up")
    return cluster.swarmpy(*command, statement).stdout


def wait_gone(cluster: Cluster, *nodes: str) -> None:
    for node in nodes:
        wait_until(
            lambda on=node: not cluster.engine("ps", "-aq", node=on).stdout, 60, "the containers are gone"
        )


@pytest.mark.postgres
def test_database_that_0_3_started_keeps_the_volume_of_its_image(lab: Lab) -> None:
    cluster = release.form(lab, release.check_out(lab.folder / "release", "0.3.0"))
    cluster.destructive = True
    flags = ("-e", "POSTGRES_PASSWORD=x", "-e", "PGPASSWORD=x", "--update-monitor", "1s")
    flags += ("--constraint", "node.role==worker")
    image = postgres.push(cluster)
    cluster.create("db", *flags, image=image)
    [first] = cluster.wait_running("db", 1, seconds=90)
    query(cluster, "create table rows as select 'kept'")
    release.upgrade_at_once(cluster)
    [name] = volumes(cluster, first["Node"])
    wait_until(lambda: name in cluster.docker("inspect", first["ID"]).stdout, 30, "the volume is kept")
    assert [task["ID"] for task in cluster.tasks("db")] == [first["ID"]]

    cluster.swarmpy("service", "rm", "db")  # the Engine would delete the volume with its first container
    wait_gone(cluster, first["Node"])
    cluster.docker("system", "prune", "--force", "--volumes", node=first["Node"])
    cluster.create("db", *flags, image=image)
    assert query(cluster, "select * from rows") == "kept\n"
    cluster.docker("service", "update", "-q", "--env-add", "A=1", "db", seconds=120)
    assert query(cluster, "select * from rows") == "kept\n"

    named = ("service", "update", "-q", "--mount-add", f"src=named,dst={postgres.DATA}")
    assert f"--leave-volume {name} " in cluster.docker(*named, "db", check=False).stderr
    cluster.kill(first["Node"], "node")
    wait_until(lambda: "which is down" in status(cluster), 90, "it waits")
    assert cluster.tasks("db") == []
    cluster.start(first["Node"], "node")
    cluster.start(first["Node"], "daemon")  # a lab that was made without a cluster starts none
    wait_until(lambda: cluster.nodes()[first["Node"]]["Status"] == "Ready", 60, "the node is back")
    assert query(cluster, "select * from rows") == "kept\n"

    cluster.swarmpy("service", "scale", "db=0")
    wait_until(lambda: not cluster.container_ids("db", first["Node"]), 60, "it has stopped")
    archive = str(lab.folder / "db.tar")
    cluster.swarmpy("volume", "export", "--node", first["Node"], name, archive)
    cluster.swarmpy("volume", "import", "--node", first["Node"], "named", archive)
    cluster.swarmpy(*named, "--leave-volume", name, "--replicas", "1", "db", seconds=120)
    assert query(cluster, "select * from rows") == "kept\n"


@pytest.mark.postgres
def test_tasks_stay_with_an_images_volume_a_folder_and_a_remote_volume(tmp_path: Path) -> None:
    made = labs.up(f"mounts-{os.getpid()}", print, managers=1, workers=2, owned=True)
    cluster = Cluster(made)
    try:
        start_on_w1(cluster, tmp_path)
        check_daemon_away(cluster)
        check_drain(cluster)
        check_dead_machine(cluster)
    finally:
        print(status(cluster))
        labs.down(made.name, print)


FOLDERS = {"folder": "/run/folder", "shop_app": "/run/shop"}
"""Bind sources by service. Each node of a lab has its own /run."""
WITH_DATA = ("db", "remote", *FOLDERS)


def placed(cluster: Cluster, *services: str) -> dict[str, list[str]]:
    """Return the running containers of the services by node, from the Engines."""
    nodes = cluster.managers + cluster.workers
    found = {node: [key for name in services for key in cluster.container_ids(name, node)] for node in nodes}
    return {node: keys for node, keys in found.items() if keys}


def start_on_w1(cluster: Cluster, shared: Path) -> None:
    """Start services that could run anywhere. The option `addr` makes a folder that all nodes see remote."""
    for node in ("m1", "w1", "w2"):
        cluster.exec_on(node, "mkdir", *FOLDERS.values())
    for node in ("m1", "w2"):
        cluster.swarmpy("node", "update", "--availability", "pause", node)
    cluster.create("db", "-e", "POSTGRES_PASSWORD=x", "-e", "PGPASSWORD=x", image=postgres.push(cluster))
    cluster.create("stateless", image=SLEEPER)
    cluster.create("folder", "--mount", f"type=bind,src={FOLDERS['folder']},dst=/data", image=SLEEPER)
    options = f'volume-opt=type=none,volume-opt=device={shared},"volume-opt=o=bind,addr=127.0.0.1"'
    cluster.create("remote", "--mount", f"src=share,dst=/data,{options}", image=SLEEPER)
    app = f"{{image: '{SLEEPER}', volumes: ['{FOLDERS['shop_app']}:/data']}}"
    cluster.docker("stack", "deploy", "-c", "-", "shop", stdin=f"version: '3.8'\nservices: {{app: {app}}}")
    for name in (*WITH_DATA, "stateless"):
        cluster.wait_running(name, 1, seconds=90)
    for node in ("m1", "w2"):
        cluster.swarmpy("node", "update", "--availability", "active", node)
    query(cluster, "create table rows as select 'kept'")
    for name in ("remote", *FOLDERS):
        cluster.swarmpy("exec", name, "sh", "-c", "echo kept >/data/rows")


def check_data(cluster: Cluster) -> None:
    assert query(cluster, "select * from rows") == "kept\n"
    for name in ("remote", *FOLDERS):
        cluster.wait_running(name, 1, seconds=60)
        assert cluster.swarmpy("exec", name, "cat", "/data/rows").stdout == "kept\n"


def check_daemon_away(cluster: Cluster) -> None:
    before = placed(cluster, *WITH_DATA)
    cluster.kill("w1", "daemon")
    wait_until(lambda: len(placed(cluster, "stateless")) == 2, 90, "a task without data is replaced")
    wait_until(lambda: all(f"none {name}'" in status(cluster) for name in WITH_DATA), 60, "the others wait")
    print(cluster.swarmpy("status", check=False).stdout)
    assert placed(cluster, *WITH_DATA) == before
    cluster.start("w1", "daemon")
    check_data(cluster)
    assert placed(cluster, *WITH_DATA) == before


def check_drain(cluster: Cluster) -> None:
    """The image's volume moves, the remote one needs no move, and the folders stay."""
    cluster.swarmpy("node", "update", "--availability", "pause", "m1")
    drained = cluster.swarmpy("node", "update", "--availability", "drain", "w1")
    assert "the data in /run/folder stays on node w1" in drained.stderr
    wait_until(lambda: len(placed(cluster, "db", "remote").get("w2", ())) == 2, 90, "two tasks have left")
    wait_until(lambda: status(cluster).count("which is drained") >= 2, 60, "the others wait")
    print(cluster.swarmpy("status", check=False).stdout)
    assert placed(cluster, *FOLDERS).keys() <= {"w1"}
    for node in ("m1", "w1"):
        cluster.swarmpy("node", "update", "--availability", "active", node)
    check_data(cluster)


def check_dead_machine(cluster: Cluster) -> None:
    """The remote volume's writer is replaced. The command in `status` starts the database empty."""
    [name] = volumes(cluster, "w2") - {"share"}
    cluster.kill("w2", "node")
    wait_until(lambda: [one["Node"] for one in cluster.tasks("remote")] in (["m1"], ["w1"]), 90, "it moves")
    wait_until(lambda: "start empty with" in status(cluster), 30, "the database waits")
    print(cluster.swarmpy("status", check=False).stdout)
    [command, *_] = re.findall(r"start empty with 'swarmpy ([^']+)'", status(cluster))
    print(cluster.swarmpy(*shlex.split(command)))
    assert query(cluster, "select count(*) from pg_tables where tablename = 'rows'") == "0\n"
    cluster.start("w2", "node")
    wait_until(lambda: cluster.nodes()["w2"]["Status"] == "Ready", 60, "the node is back")
    assert name in volumes(cluster, "w2")


@pytest.mark.parametrize("node", ["m1", "w1"])
def test_docker_cannot_delete_a_stopped_database_and_its_task_waits_if_the_engine_does(
    cluster: Cluster, node: str
) -> None:
    name = f"guarded-{node}"
    cluster.create(
        name, "--constraint", f"node.hostname=={node}", "--mount", f"src={name},dst=/data", image=SLEEPER
    )
    cluster.wait_running(name, 1)
    cluster.swarmpy("exec", name, "sh", "-c", "echo row >/data/table")
    cluster.swarmpy("service", "scale", f"{name}=0")
    users = ("ps", "-aq", "--filter", f"volume={name}")
    wait_until(lambda: not cluster.engine(*users, node=node).stdout, 60, "its container is gone")
    for other in ("unrelated", "labelled", "removed"):
        cluster.docker("volume", "create", "--label", f"kind={other}", other, node=node)
    cluster.docker("volume", "rm", "removed", node=node)
    assert "swarmpy volume rm" in cluster.docker("volume", "rm", "-f", name, node=node, check=False).stderr
    named_too = ["--all"] if "--all" in cluster.docker("volume", "prune", "--help").stdout else []
    cluster.docker("volume", "prune", "--force", *named_too, "--filter", "label!=kind=labelled", node=node)
    assert {name, "labelled"} <= volumes(cluster, node)
    assert volumes(cluster, node).isdisjoint({"removed", "unrelated"})

    cluster.engine("volume", "rm", name, node=node)
    cluster.swarmpy("service", "scale", "-d", f"{name}=1")
    remedy = ("volume", "rm", "--force", "--node", node, name)
    wait_until(lambda: " ".join(remedy) in cluster.swarmpy("service", "ls").stderr, 30, "the task waits")
    assert name not in volumes(cluster, node)
    cluster.swarmpy(*remedy)
    cluster.wait_running(name, 1)
