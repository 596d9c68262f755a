"""The README's promises on one lab: a Django site deploys on push, behind HTTPS, and keeps its data.

A client writes and reads through every node meanwhile. A new promise becomes one more step.
"""

import shutil

import pytest

from tests.applications import catalog, client
from tests.applications.deployment import STACK, Deployment, provide_images
from tests.e2e.cluster import wait_until
from tests.e2e.route_requests import enable_acme
from tests.features.git.lab_site import Site, site

__all__ = ["site"]

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.restic,
    pytest.mark.applications,
    pytest.mark.timeout(1200),
]


@pytest.mark.parametrize("site", [3], indirect=True)
def test_a_followed_site_survives_bad_releases_and_an_accident(site, tmp_path):
    root = enable_acme(site.cluster)
    follow_the_repository(site, tmp_path)
    for node in site.cluster.lab.members:
        page = ("--no-insecure", "--cacert", str(root), "--resolve", f"{client.HOST}:443:{node.address}")
        wait_until(
            lambda page=page: "schema" in site.curl(*page, f"https://{client.HOST}/"),
            90,
            f"{node.name} serves the ACME server's certificate",
        )
    deployment = Deployment(site.cluster, catalog.DJANGO, site.project.work)
    with client.running(site.cluster.lab, root, "websocket") as deployment.client:
        for step in (
            push_a_migration,
            push_a_readme,
            roll_back,
            push_a_crash,
            set_a_variable,
            take_a_snapshot,
        ):
            with deployment.step(step.__name__):
                step(site, deployment)
                deployment.assert_serves()
        deployment.assert_nothing_lost()
    restore_deleted_rows(site, deployment)
    break_one_replica(site, deployment)


def follow_the_repository(site: Site, directory):
    provide_images(site.cluster, catalog.DJANGO, directory)
    site.cluster.engine("tag", "python:3.11", "registry:5000/library/python:3.11", node="m1")
    site.cluster.engine("push", "-q", "registry:5000/library/python:3.11", node="m1", seconds=120)
    shutil.copytree(catalog.PROJECTS / "django", site.project.work, dirs_exist_ok=True)
    compose = (site.project.work / "compose.yaml").read_text()
    compose = compose.replace(",tls=internal", "").replace("  web:\n", "  web:\n    env_file: .env\n")
    files = {"compose.yaml": compose, ".env": "SIGNUP=open\n", ".dockerignore": "README.md\n"}
    site.project.push("First", files)
    (directory / "prod.env").write_text("POSTGRES_PASSWORD=production-password\n")
    site.run("grant", "add", STACK, f"host={client.HOST}")
    site.follow(STACK, "--env-file", str(directory / "prod.env"))


def push_a_migration(site: Site, deployment: Deployment):
    database = deployment.tasks("db")
    deployment.edit(*catalog.DJANGO.migration)
    site.ended(STACK, site.project.push("Add a column", {"RELEASE": "second"}), "succeeded")
    deployment.schema += 1
    deployment.good_releases.append("second")
    assert deployment.tasks("db") == database


def push_a_readme(site: Site, deployment: Deployment):
    serving = deployment.tasks()
    site.ended(STACK, site.project.push("Explain the site", {"README.md": "Notes\n"}), "succeeded")
    assert deployment.tasks() == serving


def roll_back(site: Site, deployment: Deployment):
    site.run("stack", "rollback", STACK)
    deployment.good_releases.append("first")
    assert [row["State"] for row in site.rows("stack", "ls")] == ["rolled back"]


def push_a_crash(site: Site, deployment: Deployment):
    serving = deployment.tasks()
    with deployment.edited(catalog.DJANGO.crash):
        commit = site.project.push("Import a missing module", {"RELEASE": "crash"})
    site.ended(STACK, commit, "failed")
    wait_until(lambda: site.rows("stack", "history", STACK)[-1]["State"] == "succeeded", 90, "it is undone")
    site.notified(STACK)
    assert deployment.tasks() == serving


def set_a_variable(site: Site, _deployment: Deployment):
    """It overrules the committed value, and does not bring the bad commit back."""
    site.run("stack", "env", "set", STACK, "SIGNUP=closed")
    assert "SIGNUP=closed" in site.run("run", "--rm", "--no-volumes", f"{STACK}_web", "env").splitlines()


def take_a_snapshot(site: Site, _deployment: Deployment):
    password = site.project.folder / "password"
    password.write_text("correct horse battery\n")
    storage = ("--repo", str(site.project.folder / "snapshots"), "--password-file", str(password))
    site.run("snapshot", "configure", "--schedule", "none", *storage)
    site.run("snapshot", "create")


def restore_deleted_rows(site: Site, deployment: Deployment):
    """Every write that was acknowledged before the snapshot returns."""
    earlier = [one for step in deployment.steps[:-1] for one in step.exchanges if one.status == 201]
    keys = [one.request.rpartition("/")[2] for one in earlier]
    resolve = f"{client.HOST}:443:{site.cluster.lab.node('w1').address}"

    def read(*notes):
        urls = [f"https://{client.HOST}/notes/{key}" for key in notes]
        return site.curl("-w", r"\n", "--resolve", resolve, *urls).splitlines()

    accident = "from app.models import Note; Note.objects.all().delete()"
    site.run("exec", f"{STACK}_web", "python", "manage.py", "shell", "-c", accident)
    assert read(keys[0]) != [client.text_of(keys[0])]
    site.run("snapshot", "restore", "--overwrite", f"{STACK}_data")
    wait_until(lambda: read(keys[0]) == [client.text_of(keys[0])], 60, "the database has recovered")
    assert read(*keys) == [client.text_of(key) for key in keys]


def break_one_replica(site: Site, deployment: Deployment):
    """It is ejected on every node, and reported. Replacement is off, so that the outcome lasts."""
    site.run("swarm", "update", "--replace-ejected", "off")
    site.run("service", "scale", f"{STACK}_web=2")
    replicas = deployment.tasks()
    site.run("exec", min(replicas), "python", "-c", "open('BROKEN', 'w')")

    def serves_every_request(node):
        pages = [f"https://{client.HOST}/"] * 4
        return site.curl("--resolve", f"{client.HOST}:443:{node.address}", *pages).count("schema") == len(
            pages
        )

    members = site.cluster.lab.members
    wait_until(lambda: sum(map(serves_every_request, members)) == len(members), 90, "all nodes avoid it")
    wait_until(lambda: "gets no requests" in site.run("explain", f"{STACK}_web"), 60, "it is reported")
    assert deployment.tasks() == replicas
