"""After a command has succeeded, the tasks run the image that its name meant."""

from pathlib import Path

import pytest

from tests.e2e.cluster import WEB_1, WEB_2, Cluster
from tests.e2e.images import listed

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.timeout(600)]

STACK = """
services:
  web:
    image: %s
    build: {context: ., dockerfile_inline: "FROM sleeper\\nENV FLAVOUR=%s"}
    deploy: {update_config: {monitor: 1ms}}
"""


def deploy(cluster: Cluster, directory: Path, stack: str, image: str, *flags: str) -> str:
    (file := directory / "compose.yaml").write_text(STACK % (image, stack))
    done = cluster.swarmpy("stack", "deploy", "-q", "-c", str(file), *flags, stack, seconds=120)
    return done.stdout + done.stderr


def flavour(cluster: Cluster, service: str) -> str:
    return cluster.swarmpy("exec", service, "sh", "-c", "echo $FLAVOUR").stdout.strip()


def test_a_stack_keeps_its_own_build_and_an_id_selects_another(cluster: Cluster, tmp_path: Path) -> None:
    for stack in ("prod", "staging"):
        deploy(cluster, tmp_path, stack, "shop", "--build")
    said = deploy(cluster, tmp_path, "prod", "shop")
    assert "keeps its own build of shop:latest" in said
    assert "up to date" in said
    assert flavour(cluster, "prod_web") == "prod"

    [staging] = [key for key, row in listed(cluster).items() if row["Name"] == "shop:latest"]
    assert cluster.swarmpy("service", "update", "--image", staging[7:19], "prod_web", seconds=90).stderr == ""
    assert flavour(cluster, "prod_web") == "staging"
    deploy(cluster, tmp_path, "prod", "shop")
    assert flavour(cluster, "prod_web") == "prod"


def test_a_new_image_in_the_registry_replaces_a_build(cluster: Cluster, tmp_path: Path) -> None:
    def publish(source: str) -> None:
        cluster.engine("pull", "-q", source, node="m1")
        cluster.engine("tag", source, name, node="m1")
        cluster.engine("push", "-q", name, node="m1")

    name = "registry:5000/from-ci:1"
    publish(WEB_1)
    deploy(cluster, tmp_path, "ci", name, "--build")
    assert deploy(cluster, tmp_path, "ci", name) == "Stack ci is up to date\n"
    publish(WEB_2)
    other = cluster.swarmpy("service", "create", "-d", "--replicas", "0", name)
    assert "the one in its registry may differ" in other.stderr
    assert "the registry has a new" in deploy(cluster, tmp_path, "ci", name)
    assert "up to date" in deploy(cluster, tmp_path, "ci", name)
    assert flavour(cluster, "ci_web") == ""
