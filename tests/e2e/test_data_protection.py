"""A task leaves its data only when someone has asked for that, on real Engines."""

from __future__ import annotations

import os
from collections.abc import Iterator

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


def wait_gone(cluster: Cluster, *nodes: str) -> None:
    for node in nodes:
        wait_until(
            lambda on=node: not cluster.engine("ps", "-aq", node=on).stdout, 60, "the containers are gone"
        )


@pytest.mark.postgres
def test_database_that_0_3_started_keeps_the_volume_of_its_image(lab: Lab) -> None:
    def sql(statement: str) -> str:
        command = ("exec", "db", "psql", "-h", "127.0.0.1", "-U", "postgres", "-Atc")
        wait_until(lambda: not cluster.swarmpy(*command, "select 1", check=False).returncode, 90, "it is up")
        return cluster.swarmpy(*command, statement).stdout

    cluster = release.form(lab, release.check_out(lab.folder / "release", "0.3.0"))
    cluster.destructive = True
    flags = ("-e", "POSTGRES_PASSWORD=x", "-e", "PGPASSWORD=x", "--update-monitor", "1s")
    flags += ("--constraint", "node.role==worker")
    image = postgres.push(cluster)
    cluster.create("db", *flags, image=image)
    [first] = cluster.wait_running("db", 1, seconds=90)
    sql("create table rows as select 'kept'")
    release.upgrade_at_once(cluster)
    [name] = volumes(cluster, first["Node"])
    wait_until(lambda: name in cluster.docker("inspect", first["ID"]).stdout, 30, "the volume is kept")
    assert [task["ID"] for task in cluster.tasks("db")] == [first["ID"]]

    cluster.swarmpy("service", "rm", "db")  # the Engine would delete the volume with its first container
    wait_gone(cluster, first["Node"])
    cluster.docker("system", "prune", "--force", "--volumes", node=first["Node"])
    cluster.create("db", *flags, image=image)
    assert sql("select * from rows") == "kept\n"
    cluster.docker("service", "update", "-q", "--env-add", "A=1", "db", seconds=120)
    assert sql("select * from rows") == "kept\n"

    named = ("service", "update", "-q", "--mount-add", f"src=named,dst={postgres.DATA}")
    assert f"--leave-volume {name} " in cluster.docker(*named, "db", check=False).stderr
    cluster.kill(first["Node"], "node")
    wait_until(lambda: any(task["Node"] != first["Node"] for task in cluster.tasks("db")), 90, "it moves")
    assert sql("select count(*) from pg_tables where tablename = 'rows'") == "0\n"
    assert "stayed on node" in cluster.swarmpy("doctor", "--cluster", check=False, seconds=90).stdout
    cluster.start(first["Node"], "node")
    cluster.start(first["Node"], "daemon")  # a lab that was made without a cluster starts none
    wait_until(lambda: cluster.nodes()[first["Node"]]["Status"] == "Ready", 60, "the node is back")
    cluster.swarmpy("volume", "use", "--node", first["Node"], name)
    assert sql("select * from rows") == "kept\n"

    cluster.swarmpy("service", "scale", "db=0")
    wait_until(lambda: not cluster.container_ids("db", first["Node"]), 60, "it has stopped")
    archive = str(lab.folder / "db.tar")
    cluster.swarmpy("volume", "export", "--node", first["Node"], name, archive)
    cluster.swarmpy("volume", "import", "--node", first["Node"], "named", archive)
    cluster.swarmpy(*named, "--leave-volume", name, "--replicas", "1", "db", seconds=120)
    assert sql("select * from rows") == "kept\n"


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
