"""A followed stack and its preview keep serving, and keep deploying, while their cluster is upgraded."""

import os

import pytest

from swarmpy import __version__
from swarmpy.lab import lab as labs
from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.traffic import traffic
from tests.upgrade import followed, outputs, release
from tests.upgrade.followed import BRANCH, PREVIEW, PREVIEW_HOST

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.ssh, pytest.mark.timeout(900)]

PASSWORDS = {"blog": "production-password", PREVIEW: "preview-password"}
PATHS = ["/swarmpy/v1/follows", "/swarmpy/v1/stacks/blog/builds", "/swarmpy/v1/stacks/blog/builds/1"]
LISTS = ["stack ls", "stack builds blog", "stack history blog"]


@pytest.fixture
def site():
    lab = labs.up(f"followed-{os.getpid()}", print, managers=1, workers=1, with_cluster=False, owned=True)
    try:
        old = release.check_out(lab.folder / "release", release.LATEST)
        release.form(lab, old).swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
        with followed.blog(Cluster(lab, old)) as made:
            yield made
    finally:
        labs.down(lab.name, print)


def upgrade(cluster, name):
    cluster.kill(name, "daemon")
    cluster.start(name, "daemon")
    shown = ("node", "inspect", name, "--format", "{{.Description.SwarmpyVersion}} {{.Status.State}}")
    wait_until(lambda: cluster.swarmpy(*shown, check=False).stdout == f"{__version__} ready\n", 60, name)


def databases(cluster):
    """Return the containers of each stack's database."""
    return {
        stack: [cluster.container_ids(f"{stack}_db", node) for node in ("m1", "w1")] for stack in PASSWORDS
    }


def push_to_both(site, page):
    commits = {
        "blog": site.project.push(page, {"page": f"{page} blog"}),
        PREVIEW: site.project.push(page, {"page": f"{page} {PREVIEW}"}, BRANCH),
    }
    for stack, commit in commits.items():
        site.ended(stack, commit, "succeeded")
        assert site.cluster.swarmpy("exec", f"{stack}_web", "cat", "/page").stdout == f"{page} {stack}"


def test_commits_are_deployed_during_an_upgrade_and_after_it(site):
    old, new = site.cluster, Cluster(site.cluster.lab)
    for stack in PASSWORDS:
        old.swarmpy("exec", f"{stack}_db", "sh", "-c", "echo $PASSWORD >/data/table")
    before = databases(old)
    targets = [f"{node.address}:80" for node in old.lab.members]
    with (
        traffic(old, *targets, rate=5, host="blog.test") as production,
        traffic(old, *targets, rate=5, host=PREVIEW_HOST) as preview,
    ):
        upgrade(new, "w1")
        push_to_both(site, "mixed")
        api, cli = outputs.of_api(old, PATHS), outputs.of_cli(old, LISTS)
        upgrade(new, "m1")
        assert databases(new) == before
        site.cluster = new
        push_to_both(site, "upgraded")
        lost = outputs.lost(api, outputs.of_api(new, PATHS))
        for client in (old, new):
            lost += outputs.lost(cli, outputs.of_cli(client, LISTS))
    production.assert_no_failures(min_requests=20)
    preview.assert_no_failures(min_requests=20)
    assert databases(new) == before
    for stack, password in PASSWORDS.items():
        assert [row["State"] for row in site.rows("stack", "builds", stack)] == ["succeeded"] * 3
        assert new.swarmpy("exec", f"{stack}_db", "cat", "/data/table").stdout == f"{password}\n"

    site.project.delete(BRANCH)
    site.run("stack", "rollback", "--to", "1", "blog")
    assert new.swarmpy("exec", "blog_web", "cat", "/page").stdout == "1"
    wait_until(lambda: len(site.rows("stack", "ls")) == 1, 120, "the preview is removed")
    assert new.swarmpy("volume", "ls", "-q").stdout.split() == ["blog_posts"]
    assert lost == []
