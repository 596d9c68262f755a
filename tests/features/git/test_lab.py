"""Pushes to a real git server reach the Django application, also after the leader is killed in a build."""

import shutil
from pathlib import Path

import pytest

from tests.applications import catalog, client
from tests.applications.deployment import STACK, Deployment, provide_images
from tests.e2e.cluster import wait_until
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [pytest.mark.lab, pytest.mark.ssh, pytest.mark.full, pytest.mark.timeout(900)]


@pytest.mark.applications
@pytest.mark.alone
@pytest.mark.parametrize("site", [3], indirect=True)
def test_pushes_reach_django_although_the_leader_dies(site: Site, tmp_path: Path) -> None:
    cluster = site.cluster
    project = site.project
    _prepare_django(site, tmp_path)
    site.follow(
        STACK,
        *("--env-file", str(tmp_path / "prod.env"), "--preview-env-file", str(tmp_path / "preview.env")),
        *("--previews", "feature/*", "--preview-domain", "preview.test"),
    )
    (tmp_path / "ca.pem").write_text(cluster.swarmpy("swarm", "ca", "--internal").stdout)
    deployment = Deployment(cluster, catalog.DJANGO, project.work)
    dockerfile = (project.work / "Dockerfile").read_text()
    with client.running(cluster.lab, tmp_path / "ca.pem", "websocket") as deployment.client:
        with deployment.step("a push, whose leader is killed during the build"):
            leader = cluster.leader()
            commit = project.push("Second", {"RELEASE": "second", "Dockerfile": f"{dockerfile}RUN sleep 8\n"})
            wait_until(
                lambda: "RUN sleep" in cluster.swarmpy("stack", "build-log", STACK).stdout, 60, "it builds"
            )
            cluster.kill(leader, "daemon")
            other = next(name for name in cluster.managers if name != leader)
            wait_until(
                lambda: any(
                    row["ManagerStatus"] == "Leader" and row["Hostname"] != leader
                    for row in site.rows("node", "ls", via=other)
                ),
                60,
                "another manager leads",
            )
            cluster.start(leader, "daemon")
            assert "on node w1" in site.ended(STACK, commit, "succeeded")
            history = site.rows("stack", "history", STACK)
            assert [row["Description"] for row in history] == ["First", "Second"]
            assert (history[-1]["Author"], history[-1]["Commit"]) == ("Test Author (git)", commit[:7])
            deployment.good_releases.append("second")
            deployment.assert_serves()

        with deployment.step("a bad push"):
            broken = f"{dockerfile}RUN echo no-such-package production-password && false\n"
            site.ended(STACK, project.push("Broken", {"RELEASE": "broken", "Dockerfile": broken}), "failed")
            site.notified("no-such-package ***")
            deployment.assert_serves()

        with deployment.step("a preview"):
            commit = project.push(
                "Feature", {"RELEASE": "feature", "Dockerfile": dockerfile}, "feature/New_Cart"
            )
            wait_until(lambda: len(site.rows("stack", "ls")) == 2, 60, "the preview is listed")
            [preview] = [row["Name"] for row in site.rows("stack", "ls") if row["Name"] != STACK]
            site.ended(preview, commit, "succeeded")
            site.run("stack", "ls")
            host = "feature-new-cart.preview.test"
            page = ("-i", "--resolve", f"{host}:443:{cluster.lab.node('w1').address}", f"https://{host}/")
            wait_until(lambda: "x-release: feature" in site.curl(*page).lower(), 30, "the preview answers")
            assert "production-password" not in site.run("service", "inspect", f"{preview}_web")
            assert f"{preview}_data" in site.run("volume", "ls")
            project.delete("feature/New_Cart")
            wait_until(lambda: len(site.rows("stack", "ls")) == 1, 120, "the preview is removed")
            assert "x-release" not in site.curl(*page).lower()
            assert preview not in site.run("volume", "ls") + site.run("user", "ls") + site.run(
                "network", "ls"
            )
        assert [row["State"] for row in site.rows("stack", "builds", STACK)] == [
            "succeeded",
            "succeeded",
            "failed",
        ]
        deployment.assert_nothing_lost()


def _prepare_django(site: Site, directory: Path) -> None:
    cluster = site.cluster
    provide_images(cluster, catalog.DJANGO, directory)
    cluster.engine("tag", "python:3.11", "registry:5000/library/python:3.11", node="m1")
    cluster.engine("push", "-q", "registry:5000/library/python:3.11", node="m1", seconds=120)
    shutil.copytree(catalog.PROJECTS / "django", site.project.work, dirs_exist_ok=True)
    catalog.Edit("app/settings.py", '"shop.test"', ', ".preview.test"').apply(site.project.work)
    (directory / "prod.env").write_text("POSTGRES_PASSWORD=production-password\n")
    (directory / "preview.env").write_text("POSTGRES_PASSWORD=preview-password\n")
    site.project.push("First")
    site.run("grant", "add", STACK, "host=shop.test")
