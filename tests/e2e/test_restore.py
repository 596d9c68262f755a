"""A restore of a backup that is older than the running services, with real Engines and client traffic."""

from pathlib import Path

import pytest

from swarmpy.lab.layout import CLIENT
from tests.e2e.cluster import WEB_2, Cluster, wait_until
from tests.e2e.images import loaded, stored
from tests.e2e.private_labs import pair
from tests.e2e.traffic import http_get, traffic, wait_for_response

__all__ = ["pair"]

pytestmark = [pytest.mark.lab, pytest.mark.timeout(600)]

ON_WORKER = ("--constraint", "node.hostname==w1", "--update-monitor", "1ms", "--restart-delay", "1s")


def push(cluster: Cluster, directory: Path, name: str, dockerfile: str) -> str:
    (directory / "Dockerfile").write_text(dockerfile)
    image_id = cluster.engine("build", "-q", "-t", name, str(directory), node="m1").stdout.strip()
    cluster.swarmpy("image", "push", name)
    return image_id


@pytest.mark.full
def test_service_answers_throughout_and_pushed_images_return(pair: Cluster, tmp_path: Path) -> None:
    target, backup = f"{pair.lab.node('w1').address}:8080", str(tmp_path / "backup")
    (tmp_path / "key").write_text("correct horse battery\n")
    key = ("--passphrase-file", str(tmp_path / "key"))
    first = push(pair, tmp_path, "app", "FROM web:1\nLABEL build=1\n")
    tool = push(pair, tmp_path, "tool", "FROM sleeper\nVOLUME /state\n")
    pair.create("app", *ON_WORKER, "-p", "8080:80", image="app")
    pair.swarmpy("service", "create", "--name", "tool", *ON_WORKER, "tool")
    pair.create("local", "--constraint", "node.hostname==m1", "--update-monitor", "1ms", "-p", "8081:80")
    pair.wait_running("app", 1)
    pair.swarmpy("backup", *key, backup)

    pair.engine("tag", "app", "spare", node="m1")
    push(pair, tmp_path, "app", "FROM web:2\nLABEL build=2\n")
    pair.swarmpy("service", "update", "--image", "app", "app")
    pair.swarmpy(
        "service", "update", "-d", "--label-add", "a=b", "app"
    )  # version 1 is no rollback target now
    pair.swarmpy("service", "update", "--image", WEB_2, "local")
    pair.swarmpy("image", "prune")
    assert first not in loaded(pair, "w1") | loaded(pair, "m1")
    pair.engine("rmi", "tool", f"swarmpy.invalid/pushed:{tool[7:]}", node="m1")
    assert "version=2" in wait_for_response(pair, CLIENT, target)
    before = {name: pair.containers(name, "w1") for name in ("app", "tool")}

    with traffic(pair, target, f"{pair.lab.node('w1').address}:8081", rate=10) as clients:
        pair.kill("m1", "daemon")
        pair.exec_on("m1", "sh", "-c", "rm -r /var/lib/swarmpy/*")
        pair.start("m1", "daemon")
        needed = pair.swarmpy("restore", "--dry-run", *key, backup).stdout
        assert f"@{first} (pushed; for app)" in needed
        pair.swarmpy("restore", *key, backup)

        pair.create("second", "--constraint", "node.role==manager", image="tool")
        pair.wait_running("second", 1, seconds=60)
        wait_until(lambda: not stored(pair, "w1"), 30, "the worker keeps no blobs")
        wait_until(
            lambda: "Preparing" in pair.swarmpy("service", "ps", "app").stdout,
            30,
            "the replacement is waiting",
        )
        assert {name: pair.containers(name, "w1") for name in before} == before
        assert "version=2" in wait_for_response(pair, CLIENT, f"{pair.lab.node('m1').address}:8080")

        pair.swarmpy("image", "push", "spare")
        wait_until(lambda: not before["app"].keys() & pair.container_ids("app", "w1"), 60, "the handover")
        assert "version=1" in http_get(pair, CLIENT, target)
        local = f"{pair.lab.node('m1').address}:8081"
        wait_until(
            lambda: "version=1" in http_get(pair, CLIENT, local), 30, "the manager's own task is replaced"
        )
    clients.assert_no_failures(min_requests=10)
