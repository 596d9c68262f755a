"""A stack that 0.4.0 began to follow moves on to BuildKit, and its database is never restarted."""

import os

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import REGISTRY
from tests import engines
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.features.git.lab_site import Site
from tests.features.git.server import Project
from tests.upgrade import release

pytestmark = [
    pytest.mark.lab,
    pytest.mark.debian13,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.timeout(900),
]

BASE = "registry:5000/base:1"
COMPOSE = """
x-fast: &fast {stop_grace_period: 1s, deploy: {update_config: {monitor: 1s}}}
services:
  db: {<<: *fast, build: {dockerfile: Dockerfile.db}}
  web: {<<: *fast, build: {context: .%s}}
secrets: {token: {environment: TOKEN}}
"""
FIRST = {
    "compose.yaml": COMPOSE % "",
    "Dockerfile.db": f"FROM {WEB_2} AS unused\nFROM {WEB_1}\nCOPY *.sql .\nRUN date >/built\n",
    "Dockerfile": f"FROM {BASE}\n",
    "schema.sql": "",
}
MODERN = f"""FROM {BASE}
RUN --mount=type=secret,id=token --mount=source=page,target=/page --mount=type=cache,target=/cache <<EOF
cat /page /run/secrets/token | tee /cache/copy >/result
EOF
"""


@pytest.fixture(params=engines.SUITES)
def site(request, tmp_path, monkeypatch):
    if request.param != engines.DEBIAN_13:
        monkeypatch.setenv("SWARMPY_LAB_IMAGE_STORE", "containerd")
    directory = engines.unpacked(request.param)
    lab = labs.up(
        f"builds-{os.getpid()}",
        print,
        managers=1,
        workers=2,
        with_cluster=False,
        owned=True,
        engine_dir=directory,
    )
    try:
        old = release.check_out(lab.folder / "release", "0.4.0")
        release.form(lab, old)
        server = lab.node(REGISTRY)
        project = Project(tmp_path / "git")
        with project.served(server.address, 22, labs.node_command(lab, server, [])) as url:
            yield Site(Cluster(lab, old), project, url, tmp_path / "messages")
    finally:
        labs.down(lab.name, print)


def _publish(cluster, image):
    cluster.engine("tag", image, BASE, node="m1")
    cluster.engine("push", "-q", BASE, node="m1")


def test_images_are_replaced_only_when_their_inputs_change(site, subtests, tmp_path):
    def push(files, state="succeeded"):
        return site.ended("shop", site.project.push("A commit", files), state)

    cluster = Cluster(site.cluster.lab)
    _publish(cluster, "web:1")
    site.project.push("First", FIRST)
    (tmp_path / "prod.env").write_text("TOKEN=hunter2\n")
    site.run("swarm", "update", "--dispatcher-heartbeat", "30s")
    site.follow("shop", "--env-file", str(tmp_path / "prod.env"))
    site.cluster = cluster
    release.upgrade_at_once(cluster)
    database = [task["ID"] for task in cluster.tasks("shop_db")]
    modern = {"compose.yaml": COMPOSE % ", secrets: [token]", "Dockerfile": MODERN, "page": "one "}

    with subtests.test("the first commit after an upgrade"):
        before = [task["ID"] for task in cluster.tasks("shop_web")]
        assert "deploy.labels[io.swarmpy.compose]" in push({"README": "1"})
        assert [task["ID"] for task in cluster.tasks("shop_web")] == before
    site.run("node", "update", "--availability", "pause", "w1")
    with subtests.test("the worker that can builds"):
        assert "Building shop-web on node w2 with BuildKit" in push(modern)
        assert "one hunter2" in site.run("exec", "shop_web", "cat", "/result")
    site.run("node", "update", "--availability", "active", "w1")
    site.run("node", "update", "--availability", "pause", "w2")
    with subtests.test("the last builder is paused"):
        assert "Stack shop is up to date" in push({"README": "3"})
    with subtests.test("a base image moves"):
        _publish(cluster, "web:2")
        assert "Building shop-web on node w1 with BuildKit" in push({"README": "4"})
    with subtests.test("one image is the base of another"):
        push({"Dockerfile": MODERN.replace(BASE, "shop-db"), "page": "two "})
        assert "two hunter2" in site.run("exec", "shop_web", "cat", "/result", "/built")
    with subtests.test("the cleanup covers cache mounts"):
        assert "exec.cachemount" in cluster.engine("system", "df", "-v", node="w1").stdout
        site.run("system", "prune", "--force")
        assert "exec.cachemount" not in cluster.engine("system", "df", "-v", node="w1").stdout
    with subtests.test("a registry is down"):
        site.project.push("Waits", {"Dockerfile": "FROM registry:5999/base:1\n"})
        wait_until(lambda: "is down" in str(site.rows("stack", "builds", "shop")[-1]), 40, "the commit waits")
        assert site.rows("stack", "builds", "shop")[-1]["State"] == "building"
    assert len(database) == 1
    assert [task["ID"] for task in cluster.tasks("shop_db")] == database
