"""Data in an image's `VOLUME` or in a container's own layer, on real Engines."""

import json
import re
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

    def expected(version: str, *only: str) -> list[str]:
        """The task has written to the volume, so the files that `only` one image has stay."""
        return ["code", "link", *only, "seed", "upload", version, "mine", "new", "kept"]

    one, two = (build(cluster, f"site:{number}", SITE.format(number)) for number in (1, 2))
    before = {node: volumes(cluster, node) for node in cluster.nodes()}
    flags = ("--constraint", "node.role==worker", *QUICK)
    cluster.swarmpy("service", "create", "--name", "site", *flags, one)
    work = "cd /site; echo mine >seed; echo new >upload; rm install; echo kept >/state/file"
    shell(cluster, "site", work)

    [first] = cluster.tasks("site")
    cluster.engine("kill", *cluster.container_ids("site", first["Node"]), node=first["Node"])
    wait_until(lambda: {task["ID"] for task in cluster.tasks("site")} - {first["ID"]}, 60, "it restarts")
    assert site() == expected("1", "only1")
    cluster.swarmpy("service", "update", "-q", "--image", two, "site")
    assert site() == expected("2", "only1", "only2")
    cluster.swarmpy("node", "update", "--availability", "drain", first["Node"])
    try:
        wait_until(lambda: {task["Node"] for task in cluster.tasks("site")} - {first["Node"]}, 90, "it moves")
    finally:
        cluster.swarmpy("node", "update", "--availability", "active", first["Node"])
    cluster.swarmpy("service", "rollback", "-q", "site")
    assert site() == expected("1", "only1", "only2")

    cluster.swarmpy("service", "rm", "site")
    wait_removed(cluster, "site")
    for node, old in before.items():
        for name in volumes(cluster, node) - old:
            assert not expiry(cluster, node, name)
            cluster.swarmpy("volume", "rm", "--force", "--node", node, name)


def test_each_replica_keeps_its_volume_and_start_first_gets_a_new_one(cluster: Cluster) -> None:
    def content() -> list[list[str]]:
        return [shell(cluster, f"many.{slot}", "cat /state/* 2>/dev/null; cat /site/code") for slot in (1, 2)]

    one, two = (build(cluster, f"site:{number}", SITE.format(number)) for number in (1, 2))
    before = {node: volumes(cluster, node) for node in cluster.nodes()}
    cluster.swarmpy("service", "create", "-q", "--name", "many", "--replicas", "2", *QUICK, one)
    for slot in (1, 2):
        shell(cluster, f"many.{slot}", f"echo slot{slot} >/state/file")
    users = ("volume", "ls", "--format", "{{.Users}}")
    wait_until(lambda: cluster.swarmpy(*users).stdout.split().count("many") == 2, 30, "both are kept")
    cluster.swarmpy("service", "update", "-q", "--image", two, "many")
    assert content() == [["slot1", "2"], ["slot2", "2"]]
    said = cluster.swarmpy("service", "update", "-q", "--update-order", "start-first", "--image", one, "many")
    assert "start without the data in /state," in said.stderr
    assert content() == [["1"], ["1"]]

    cluster.swarmpy("service", "rm", "many")
    wait_removed(cluster, "many")
    left = [(node, name) for node, old in before.items() for name in volumes(cluster, node) - old]
    assert [expiry(cluster, node, name) for node, name in left] == [0, 0]
    for node, name in left:
        cluster.swarmpy("volume", "rm", "--force", "--node", node, name)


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


def test_release_stops_for_a_sqlite_database_outside_the_mounts(cluster: Cluster, tmp_path: Path) -> None:
    def deploy(version: int, *flags: str) -> str:
        """Return the error, or ""."""
        service = {
            "image": images[version % 2],
            "environment": {"VERSION": str(version)},
            "volumes": ["data:/app/uploads"],
            "secrets": [{"source": "key", "target": "/app/key"}],
            "deploy": {"update_config": {"monitor": "1s"}},
        }
        stack = {"services": {"app": service}, "volumes": {"data": {}}, "secrets": {"key": {"file": "key"}}}
        (file := tmp_path / "compose.yaml").write_text(json.dumps(stack))
        result = cluster.swarmpy("stack", "deploy", *flags, "-c", str(file), "notes", check=False)
        return result.stderr if result.returncode else ""

    def choose(said: str, kind: str) -> None:
        cluster.swarmpy("set", *re.search(f"'swarmpy set (\\S+) ({kind}=.*?)'", said).groups())

    (tmp_path / "key").write_text("secret")
    (context := cluster.lab.folder / "image").mkdir(exist_ok=True)
    with closing(sqlite3.connect(context / "seed.db")) as connection:
        connection.execute("create table if not exists notes (text)")
    steps = "COPY seed.db /seed.db\nRUN mkdir -p /app /tmp /root/.cache /index && echo {} >/app/code"
    images = [build(cluster, f"notes:{number}", steps.format(number)) for number in (0, 1)]
    assert deploy(1) == ""
    caches = "for to in /tmp /root/.cache /app/uploads; do cp /seed.db $to; done; echo text >/app/other.db"
    shell(cluster, "notes_app", f"chown 7 /seed.db; {caches}")
    assert deploy(2) == ""

    shell(cluster, "notes_app", "cp /seed.db /app/notes; chown 7 /app/notes; cp /seed.db /index/words")
    running = cluster.tasks("notes_app")
    said = deploy(3)
    assert "SQLite database /app/notes " in said
    assert deploy(3, "--plan")
    assert [task["ID"] for task in cluster.tasks("notes_app")] == [task["ID"] for task in running]
    choose(said, "keep")
    choose(deploy(3), "scratch")
    shell(cluster, "notes_app", "echo late >/app/last")
    check = "cmp /seed.db /app/notes && stat -c %u /app/notes; cat /app/last /app/code; ls /index"
    assert deploy(3) == ""
    assert shell(cluster, "notes_app", check) == ["7", "late", "1"]
    shell(cluster, "notes_app", "mkdir /new; cp /seed.db /new")
    cluster.swarmpy("stack", "rollback", "notes")
    assert shell(cluster, "notes_app", check) == ["7", "late", "0"]

    node = running[0]["Node"]
    [name] = (one for one in volumes(cluster, node) if one.startswith("notes_app.1.app-"))
    hidden = cluster.exec_on(node, "sh", "-c", f"cd {mountpoint(cluster, node, name)}; cat key; ls uploads")
    assert hidden.stdout == ""
    cluster.swarmpy("stack", "rm", "notes")
    wait_removed(cluster, "notes_app")
    cluster.swarmpy("volume", "rm", "--force", "notes_data", name)
