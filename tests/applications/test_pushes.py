"""Releases by `git push`: of a SQLite application, a site with hashed assets, and two applications behind nginx.

SWARMPY_STEPS=crash pytest tests/applications/test_pushes.py -k isso -s     some steps of one application
"""

import os
from pathlib import Path

import pytest

from tests.applications import catalog, client
from tests.applications.deployment import STACK, Deployment, Step, provide_images
from tests.applications.steps import BEHIND_STEPS, STEPS
from tests.e2e.cluster import Cluster, wait_until
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.full,
    pytest.mark.applications,
    pytest.mark.timeout(1500),
]

PLANS = {
    "isso": "migration,crash,errors,write_errors",
    "vite": "scale,write_errors,rollback",
    "nginx-gunicorn": "drain,write_errors,slow",
    "nginx-fpm": "unvisited,drain,slow",
}
"""The steps whose outcome depends on the application. test_applications.py takes others through all steps.

`slow` comes last, because its release would also start slowly after a drain.
"""


class PushedDeployment(Deployment):
    is_atomic = True

    def __init__(self, site: Site, application: catalog.Application) -> None:
        super().__init__(site.cluster, application, site.project.work)
        self.site = site

    def deploy(self, *_flags: str, status: int = 0) -> str:
        """Push, wait for the build and for any rollback, and return the build's log and the routes."""
        site = self.site
        log = site.ended(STACK, site.project.push(self.steps[-1].name), "failed" if status else "succeeded")
        wait_until(lambda: site.rows("stack", "history", STACK)[-1]["State"] == "succeeded", 90, "it serves")
        return log + site.run("route", "ls")


def publish_images(cluster: Cluster, application: catalog.Application, directory: Path) -> None:
    """Put the images that the project's Dockerfile names into the lab's mirror of Docker Hub."""
    provide_images(cluster, application, directory)
    references = {base.reference for base in application.bases}
    if package := application.package:
        cluster.engine("build", "-q", "-t", package.reference, str(package.context()), node="m1", seconds=120)
        references.add(package.reference)
    for reference in sorted(references):
        cluster.engine("tag", reference, f"registry:5000/library/{reference}", node="m1")
        cluster.engine("push", "-q", f"registry:5000/library/{reference}", node="m1", seconds=120)


@pytest.mark.parametrize("site", [1], indirect=True)
@pytest.mark.parametrize("application", catalog.PACKAGED, ids=lambda application: application.name)
def test_no_push_loses_a_write(
    site: Site, application: catalog.Application, tmp_path: Path, subtests: pytest.Subtests
) -> None:
    publish_images(site.cluster, application, tmp_path)
    application.copy_to(site.project.work)
    site.project.push("First")
    site.run("grant", "add", STACK, f"host={client.HOST}")
    site.follow(STACK)
    ca_file = tmp_path / "ca.pem"
    ca_file.write_text(site.cluster.swarmpy("swarm", "ca", "--internal").stdout)
    deployment = PushedDeployment(site, application)
    names = os.environ.get("SWARMPY_STEPS", PLANS[application.name]).split(",")
    with client.running(site.cluster.lab, ca_file, application.live, application.page) as deployment.client:
        for name in names:
            with subtests.test(name), deployment.step(name):
                STEPS[name](deployment)
        deployment.assert_serves()
        deployment.assert_nothing_lost()
    if application is catalog.ISSO and "crash" in names:
        site.notified("what it replaced is in snapshot")
    if application.page:
        requests = {one.request for step in deployment.steps for one in step.exchanges}
        assert len({one for one in requests if one.endswith(".js")}) >= len(set(deployment.good_releases))


@pytest.mark.parametrize("site", [1], indirect=True)
@pytest.mark.parametrize("application", catalog.BEHIND_NGINX, ids=lambda application: application.name)
def test_an_application_behind_nginx_is_released_safely(
    site: Site, application: catalog.Application, tmp_path: Path, subtests: pytest.Subtests
) -> None:
    publish_images(site.cluster, application, tmp_path)
    application.copy_to(site.project.work)
    site.project.push("First")
    site.run("grant", "add", STACK, f"host={client.HOST}")
    (tmp_path / "prod.env").write_text("POSTGRES_PASSWORD=choose-one\n")
    site.follow(STACK, "--env-file", str(tmp_path / "prod.env"))
    ca_file = tmp_path / "ca.pem"
    ca_file.write_text(site.cluster.swarmpy("swarm", "ca", "--internal").stdout)
    deployment = PushedDeployment(site, application)
    names = os.environ.get("SWARMPY_STEPS", PLANS[application.name]).split(",")
    if "unvisited" in names:
        names.remove("unvisited")
        with subtests.test("unvisited"):
            _push_errors_without_visitors(deployment)
    with client.running(site.cluster.lab, ca_file, application.live) as deployment.client:
        for name in names:
            with subtests.test(name), deployment.step(name):
                BEHIND_STEPS[name](deployment)
        deployment.assert_nothing_lost()


def _push_errors_without_visitors(deployment: PushedDeployment) -> None:
    site = deployment.site
    address = site.cluster.lab.node("w1").address
    page = ("--resolve", f"{client.HOST}:443:{address}", f"https://{client.HOST}/")
    deployment.steps.append(Step("unvisited"))
    assert "status 500" in deployment.release_bad(deployment.application.errors)
    assert "schema" in site.curl(*page)
    site.notified("status 500")
