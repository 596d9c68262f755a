"""Planned moves of services whose registry login has expired."""

import base64
import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from swarmpy.lab import layout
from tests.e2e.cluster import WEB_1, Cluster, wait_until

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

IMAGE = f"registry:{layout.AUTH_REGISTRY_PORT}/private:1"


def publish_private_image(cluster: Cluster, directory: Path) -> None:
    """Leave an image with a layer of its own in the registry, and on no node."""
    (directory / "proof").write_text("private")
    (directory / "Dockerfile").write_text(f"FROM {WEB_1}\nCOPY proof /proof\n")
    public = f"registry:{layout.REGISTRY_PORT}/private:1"
    cluster.engine("build", "-q", "-t", public, str(directory), node="m3", seconds=90)
    cluster.engine("push", "-q", public, node="m3")
    cluster.engine("rmi", public, node="m3")


def log_in(monkeypatch: pytest.MonkeyPatch, directory: Path) -> None:
    login = base64.b64encode(f"{layout.AUTH_REGISTRY_USER}:{layout.AUTH_REGISTRY_PASSWORD}".encode()).decode()
    (directory / "config.json").write_text(json.dumps({"auths": {IMAGE.partition("/")[0]: {"auth": login}}}))
    variables = Cluster.variables.fget
    monkeypatch.setattr(
        Cluster, "variables", property(lambda self: variables(self) | {"DOCKER_CONFIG": str(directory)})
    )


@contextmanager
def login_expired(cluster: Cluster) -> Iterator[None]:
    users = cluster.lab.node_dir(cluster.lab.node("r1")) / "users"
    valid = users.read_text()
    users.write_text(f"other-{valid}")
    try:
        yield
    finally:
        users.write_text(valid)


def node_of(cluster: Cluster, service: str) -> str:
    [task] = cluster.tasks(service)
    return task["Node"]


def test_tasks_move_with_a_copy_of_their_image_or_stay(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    publish_private_image(cluster, tmp_path)
    log_in(monkeypatch, tmp_path)
    worker, bind = ("--constraint", "node.role==worker"), ("--mount", "type=bind,src=/tmp,dst=/host")
    services = {
        "plain": worker,
        "overlapping": (*worker, "--update-order", "start-first"),
        "db": ("--mount", "src=private-data,dst=/data"),
        "trusted": (*worker, *bind),
        "trusted-db": (*worker, *bind, "--mount", "src=trusted-data,dst=/data"),
    }
    for node in ("w2", *cluster.managers):
        cluster.swarmpy("node", "update", "--availability", "pause", node)
    for name, flags in services.items():
        cluster.create(name, "--with-registry-auth", "--stop-grace-period", "1s", *flags, image=IMAGE)
    before = {name: cluster.wait_running(name, 1, seconds=90) for name in services}
    cluster.swarmpy("node", "update", "--availability", "active", "w2")

    with login_expired(cluster):
        drain = ("node", "update", "--availability", "drain", "--wait", "w1")
        result = cluster.swarmpy(*drain, check=False, seconds=150)
        print(result.stdout, result.stderr)
        assert result.returncode == 1
        assert "takes no image from a worker" in result.stderr
        for name in ("trusted", "trusted-db"):
            assert [task["ID"] for task in cluster.tasks(name)] == [before[name][0]["ID"]]
        for name in ("plain", "overlapping", "db"):
            assert cluster.wait_running(name, 1, seconds=60)[0]["Node"] == "w2"

        cluster.swarmpy("node", "update", "--availability", "active", "m1")
        cluster.swarmpy("volume", "move", "private-data", "--to", "m1", seconds=90)
        assert node_of(cluster, "db") == "m1"
        proof = cluster.swarmpy("exec", "db", "sh", "-c", "read text < /proof; echo $text")
        assert proof.stdout.strip() == "private"

    cluster.swarmpy("service", "update", "-d", "--with-registry-auth", "trusted-db")
    cluster.wait_running("trusted-db", 1)
    wait_until(lambda: cluster.swarmpy(*drain, check=False, seconds=90).returncode == 0, 150, "w1 is empty")
    assert {node_of(cluster, name) for name in ("trusted", "trusted-db")} == {"w2"}
