"""A followed stack with PostgreSQL and its preview keep serving and deploying while their cluster is upgraded.

Each request writes a row, so it fails if a snapshot holds the database up for too long.
"""

import os

import pytest

from swarmpy import __version__
from swarmpy.lab import lab as labs
from tests import postgres
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.traffic import traffic
from tests.upgrade import followed, outputs, release
from tests.upgrade.followed import BRANCH, PREVIEW, PREVIEW_HOST

pytestmark = [
    pytest.mark.lab,
    pytest.mark.full,
    pytest.mark.ssh,
    pytest.mark.restic,
    pytest.mark.postgres,
    pytest.mark.timeout(900),
]

PASSWORDS = {"blog": "production-password", PREVIEW: "preview-password"}
PATHS = ["/swarmpy/v1/follows", "/swarmpy/v1/stacks/blog/builds", "/swarmpy/v1/stacks/blog/builds/1"]
LISTS = ["stack ls", "stack builds blog", "stack history blog"]
COMPOSE = f"""
x-fast: &fast {{deploy: {{update_config: {{monitor: 1s}}}}}}
services:
  web:
    <<: *fast
    build: .
    x-routes: [{{host: blog.test, tls: "off"}}]
    environment: {{PGPASSWORD: $PASSWORD}}
    depends_on: [db]
  db:
    <<: *fast
    image: {postgres.IMAGE}
    environment: {{POSTGRES_PASSWORD: $PASSWORD}}
    volumes: ["posts:{postgres.DATA}"]
volumes: {{posts: {{}}}}
"""
DOCKERFILE = f"""
FROM {postgres.IMAGE} AS client
FROM {WEB_1}
COPY --from=client / /
COPY index.cgi /www/cgi-bin/
RUN chmod +x /www/cgi-bin/index.cgi
COPY page /
"""
PAGE = r"""#!/bin/sh
row=$(/usr/lib/postgresql/*/bin/psql -h db -U postgres -qAt -c 'create table if not exists visits (id serial)' \
    -c 'insert into visits default values returning id') || printf 'Status: 500 Error\r\n'
printf 'Content-Type: text/plain\r\n\r\nrow=%s\n' "$row"
"""


@pytest.fixture
def site():
    lab = labs.up(f"followed-{os.getpid()}", print, managers=1, workers=1, with_cluster=False, owned=True)
    try:
        old = release.check_out(lab.folder / "release", release.LATEST)
        release.form(lab, old).swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
        postgres.push(Cluster(lab))
        files = {"compose.yaml": COMPOSE, "Dockerfile": DOCKERFILE, "index.cgi": PAGE}
        with followed.blog(Cluster(lab, old), files=files) as made:
            yield made
    finally:
        labs.down(lab.name, print)


def visits(cluster, stack):
    """Return the IDs of the stored rows, once the database accepts connections."""
    run = "exec", f"{stack}_db"
    wait_until(lambda: not cluster.swarmpy(*run, "pg_isready", check=False).returncode, 60, stack)
    return set(
        cluster.swarmpy(*run, "psql", "-U", "postgres", "-Atc", "select id from visits").stdout.split()
    )


def snapshot_settings(cluster):
    settings = outputs.get(cluster, "/swarmpy/v1/snapshot-settings")["settings"]
    return settings["location"], settings["schedule"], settings["keep"]


def take_snapshot(site):
    """Take a snapshot of the whole cluster, and return its ID."""
    site.run("snapshot", "create")
    rows = site.rows("snapshot", "ls")
    assert not {row["Status"] for row in rows} & {"failed", "partial"}, rows
    return max((row for row in rows if row["Type"] == "snapshot"), key=lambda row: row["Time"])["ID"]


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


def test_commits_are_deployed_and_snapshots_taken_during_an_upgrade_and_after_it(site):
    old, new = site.cluster, Cluster(site.cluster.lab)
    flags = f"--repo={old.lab.folder}/repository", "--password-file=-", "--force", "--keep=last=9"
    old.swarmpy("snapshot", "configure", *flags, stdin="password", seconds=200)
    settings = snapshot_settings(old)
    before = databases(old)
    targets = [f"{node.address}:80" for node in old.lab.members]
    with (
        traffic(old, *targets, rate=3, host="blog.test") as production,
        traffic(old, *targets, rate=3, host=PREVIEW_HOST) as preview,
    ):
        upgrade(new, "w1")
        push_to_both(site, "mixed")
        first = take_snapshot(site)
        api, cli = outputs.of_api(old, PATHS), outputs.of_cli(old, LISTS)
        upgrade(new, "m1")
        assert databases(new) == before
        site.cluster = new
        push_to_both(site, "upgraded")
        lost = outputs.lost(api, outputs.of_api(new, PATHS))
        for client in (old, new):
            lost += outputs.lost(cli, outputs.of_cli(client, LISTS))
        take_snapshot(site)
    for stack, load in (("blog", production), (PREVIEW, preview)):
        print(stack, {key: load.result[key] for key in ("sent", "failed", "slowest")})
        load.assert_no_failures(min_requests=20)
        assert set(load.result["seen"]["row"]) <= visits(new, stack)
    assert databases(new) == before
    for stack, password in PASSWORDS.items():
        assert [row["State"] for row in site.rows("stack", "builds", stack)] == ["succeeded"] * 3
        assert new.swarmpy("exec", f"{stack}_web", "sh", "-c", "echo $PGPASSWORD").stdout == f"{password}\n"

    site.project.delete(BRANCH)
    site.run("stack", "rollback", "--to", "1", "blog")
    assert new.swarmpy("exec", "blog_web", "cat", "/page").stdout == "1"
    wait_until(lambda: len(site.rows("stack", "ls")) == 1, 120, "the preview is removed")
    assert new.swarmpy("volume", "ls", "-q").stdout.split() == ["blog_posts"]
    assert lost == []

    assert snapshot_settings(new) == settings
    rows = visits(new, "blog")
    site.run("snapshot", "restore", "--overwrite", "--at", first, "blog_posts")
    assert set() < visits(new, "blog") < rows
