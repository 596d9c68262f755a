"""Data in an image's `VOLUME` or in a container's own layer, on real Engines."""

import json
import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(400)]

QUICK = ("--update-monitor", "1s", "--rollback-monitor", "1s", "--restart-delay", "1s")
SITE = (
    "RUN mkdir /site && cd /site && echo {0} >code && echo {0} >seed && echo {0} >install && echo >only{0}"
    " && ln -s code link\nVOLUME /site /state"
)


def build(cluster: Cluster, tag: str, steps: str) -> str:
    (context := cluster.lab.folder / "image").mkdir(exist_ok=True)
    (context / "Dockerfile").write_text(f"FROM sleeper\n{steps}\n")
    cluster.engine("build", "-q", "-t", f"registry:5000/{tag}", str(context), node="m1")
    cluster.engine("push", "-q", f"registry:5000/{tag}", node="m1")
    return f"registry:5000/{tag}"


def volumes(cluster: Cluster, node: str) -> set[str]:
    return set(cluster.engine("volume", "ls", "-q", node=node).stdout.split())


def mountpoint(cluster: Cluster, node: str, name: str) -> str:
    return cluster.engine("volume", "inspect", "-f", "{{.Mountpoint}}", name, node=node).stdout.strip()


def expiry(cluster: Cluster, node: str, name: str) -> int:
    mark = cluster.exec_on(node, "cat", f"{mountpoint(cluster, node, name)}/../swarmpy-mark.json")
    return json.loads(mark.stdout).get("until", 0)


def shell(cluster: Cluster, service: str, script: str) -> list[str]:
    return cluster.swarmpy("exec", service, "sh", "-c", script).stdout.split()


def wait_removed(cluster: Cluster, service: str) -> None:
    listing = ("ps", "-aq", "--filter", f"label=com.docker.swarm.service.name={service}")
    nodes = cluster.nodes()
    wait_until(lambda: not any(cluster.engine(*listing, node=on).stdout for on in nodes), 60, "it is gone")


def test_new_image_replaces_only_the_files_that_no_task_has_changed(cluster: Cluster) -> None:
    def site() -> list[str]:
        return shell(cluster, "site", "cd /site; ls -A; cat link seed upload /state/file")

    def expected(version: str) -> list[str]:
        return ["code", "link", f"only{version}", "seed", "upload", version, "mine", "new", "kept"]

    one, two = (build(cluster, f"site:{number}", SITE.format(number)) for number in (1, 2))
    before = {node: volumes(cluster, node) for node in cluster.nodes()}
    flags = ("--constraint", "node.role==worker", *QUICK)
    cluster.swarmpy("service", "create", "--name", "site", *flags, one)
    work = "cd /site; echo mine >seed; echo new >upload; rm install; echo kept >/state/file"
    shell(cluster, "site", work)

    [first] = cluster.tasks("site")
    cluster.engine("kill", *cluster.container_ids("site", first["Node"]), node=first["Node"])
    wait_until(lambda: {task["ID"] for task in cluster.tasks("site")} - {first["ID"]}, 60, "it restarts")
    assert site() == expected("1")
    cluster.swarmpy("service", "update", "-q", "--image", two, "site")
    assert site() == expected("2")
    cluster.swarmpy("node", "update", "--availability", "drain", first["Node"])
    try:
        wait_until(lambda: {task["Node"] for task in cluster.tasks("site")} - {first["Node"]}, 90, "it moves")
    finally:
        cluster.swarmpy("node", "update", "--availability", "active", first["Node"])
    cluster.swarmpy("service", "rollback", "-q", "site")
    assert site() == expected("1")

    cluster.swarmpy("service", "rm", "site")
    wait_removed(cluster, "site")
    for node, old in before.items():
        for name in volumes(cluster, node) - old:
            assert not expiry(cluster, node, name)
            cluster.swarmpy("volume", "rm", "--force", "--node", node, name)


@pytest.mark.parametrize(("replicas", "order"), [(2, "stop-first"), (1, "start-first")])
def test_only_the_written_volume_of_a_task_outlasts_its_container(
    cluster: Cluster, replicas: int, order: str
) -> None:
    image = build(cluster, "site:1", SITE.format(1))
    before = volumes(cluster, "w1")
    flags = ("--replicas", str(replicas), "--update-order", order, "--constraint", "node.hostname==w1")
    cluster.create("many", *flags, image=image)
    cluster.wait_running("many", replicas)
    shell(cluster, f"many.{replicas}", "echo mine >/state/file")
    cluster.swarmpy("service", "rm", "many")
    wait_removed(cluster, "many")
    wait_until(lambda: len(volumes(cluster, "w1") - before) == 1, 20, "only the written volume is left")
    [name] = volumes(cluster, "w1") - before
    assert cluster.exec_on("w1", "cat", f"{mountpoint(cluster, 'w1', name)}/file").stdout == "mine\n"
    assert expiry(cluster, "w1", name)
    cluster.swarmpy("volume", "rm", "--force", "--node", "w1", name)


def test_only_a_database_without_a_mount_for_its_data_is_warned_of(cluster: Cluster) -> None:
    """The images have the names and the `VOLUME`s of Redis 8 and MongoDB, but not their servers."""
    create = ("service", "create", "-q", *QUICK, "--name")
    said = cluster.swarmpy(*create, "queue", build(cluster, "redis:8", "WORKDIR /data")).stderr
    assert "Redis has no mount for its data" in said
    mongo = build(cluster, "mongo:8", "VOLUME /data/db /data/configdb")
    said = cluster.swarmpy(*create, "docs", "--mount", "source=docs,target=/data/db", mongo).stderr
    status = cluster.swarmpy("status", check=False).stdout
    assert "Redis has no mount for its data" in status
    assert "configdb" not in said + status


def test_release_names_a_sqlite_file_outside_the_mounts(cluster: Cluster, tmp_path: Path) -> None:
    def deploy(version: int) -> str:
        service = {
            "image": "registry:5000/sleeper",
            "environment": {"VERSION": str(version)},
            "volumes": ["data:/db"],
            "secrets": ["key"],
            "deploy": {"update_config": {"monitor": "1s"}},
        }
        stack = {"services": {"app": service}, "volumes": {"data": {}}, "secrets": {"key": {"file": "key"}}}
        (tmp_path / "compose.yaml").write_text(json.dumps(stack))
        return cluster.swarmpy("stack", "deploy", "-c", str(tmp_path / "compose.yaml"), "notes").stderr

    def write(*paths: str) -> str:
        shell(cluster, "notes_app", "mkdir -p /app/db /tmp; echo text >/app/other.db")
        for path in paths:
            cluster.swarmpy("cp", str(database), f"notes_app:{path}")
        [task] = cluster.tasks("notes_app")
        return task["ID"]

    (tmp_path / "key").write_text("secret")
    with closing(sqlite3.connect(database := tmp_path / "original")) as connection:
        connection.execute("create table notes (text)")
    deploy(1)
    write("/db/app.db", "/tmp/scratch.db")
    assert "SQLite" not in deploy(2)

    old = write("/app/db/notes")
    said = deploy(3)
    assert said.count("SQLite database /app/db/notes, ") == 1, said
    assert "add the mount VOLUME:/app/db " in said
    source = said.partition("'swarmpy cp ")[2].split()[0]
    assert old in source
    cluster.swarmpy("cp", source, str(tmp_path / "fetched"))
    assert (tmp_path / "fetched/notes").read_bytes() == database.read_bytes()
    wait_until(lambda: "VOLUME:/app/db" in cluster.swarmpy("status").stdout, 15, "status lists the risk")

    write("/app/db/again.db")
    cluster.swarmpy("service", "update", "--force", "notes_app")
    wait_until(
        lambda: "/app/db/again.db" in cluster.swarmpy("status").stdout, 15, "status names the new file"
    )
    cluster.swarmpy("stack", "rm", "notes")
    wait_removed(cluster, "notes_app")
    cluster.swarmpy("volume", "rm", "--force", "notes_data")
