"""Stacks with default settings keep their tasks, routes and ways back while their cluster is upgraded."""

import json
import os
from contextlib import ExitStack

import pytest

from swarmpy import __version__
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import CLIENT
from swarmpy.model.labels.routes import routes_of
from tests.bench_lab import temporary_lab
from tests.conventions import ROOT
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.traffic import traffic
from tests.upgrade import followed, release
from tests.upgrade.release import wait_version

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.ssh, pytest.mark.restic]

NODES = ("m1", "m2", "m3", "w1")
HELLO = ROOT / "deploy/stacks/hello/compose.yaml"
SHOP = f"""
x-fast: &fast {{stop_signal: KILL, deploy: {{update_config: {{monitor: 1s}}}}}}
services:
  web:
    <<: *fast
    image: {WEB_1}
    x-routes: [{{host: shop.test, tls: "off", allow: 0.0.0.0/0}}]
    depends_on: [db]
  db:
    <<: *fast
    image: registry:5000/sleeper
    volumes: ["data:/data"]
    deploy: {{update_config: {{monitor: 1s}}, placement: {{constraints: [node.hostname==w1]}}}}
  files:
    <<: *fast
    image: registry:5000/sleeper
    volumes: ["files:/data"]
    deploy: {{update_config: {{monitor: 1s}}, placement: {{constraints: [node.hostname==w1]}}}}
  migrate:
    image: registry:5000/busybox
    command: [sh, -c, "echo %d >>/data/schema"]
    volumes: ["data:/data"]
    deploy: {{mode: replicated-job}}
volumes: {{data: {{}}, files: {{}}}}
"""
DOCS = f"""
version: "3.9"
services:
  web:
    image: {WEB_1}
    deploy: {{replicas: 2, labels: {{io.swarmpy.routes: "docs.test,tls=off"}}}}
"""
LOGGER = f"services: {{web: {{image: '{WEB_1}', volumes: ['%s:/var/log/web']}}}}"
WITH_WORKER = followed.COMPOSE.replace(
    "\nvolumes:", "\n  worker: {<<: *fast, image: 'registry:5000/sleeper'}\nvolumes:"
)
BY_HAND = {
    "shop_web": ("hand.test,tls=off", "shop.test,deny=192.0.2.7"),
    "docs_web": ("docs.test,deny=192.0.2.9",),
    "blog_web": ("blog.test,max-requests=50,deny=192.0.2.8",),
}
HOSTS = ("shop.test", "hand.test", "docs.test", "blog.test", "wiki.test")


@pytest.fixture
def lab(monkeypatch):
    monkeypatch.setenv("IMAGE", "registry:5000/busybox")  # for HELLO
    monkeypatch.setenv("GREETING_PASSWORD", "password")
    with temporary_lab(f"stacks-{os.getpid()}", managers=3, workers=1, with_cluster=False) as made:
        yield made


def run(cluster, *arguments, **options):
    result = cluster.swarmpy(*arguments, seconds=200, **options)
    print("$ swarmpy", *arguments, f"\n{result.stdout}{result.stderr}", flush=True)
    return result.stdout


def as_deployer(lab, token, prefix=("env",), manager="m1"):
    """Return the cluster as a CI job outside it reaches it."""
    outside = labs.node_command(lab, lab.node(CLIENT), [])
    variables = f"SWARMPY_HOST=tcp://{lab.node(manager).address}", f"SWARMPY_TOKEN={token}"
    return Cluster(lab, (*outside, *prefix, *variables))


def create_with_history(cluster, name):
    """Create a routed service on w1 that records each of its starts, so that a new image gets a checkpoint."""
    command = ("sh", "-c", "echo $VERSION >>/data/versions; exec serve")
    flags = (f"--route={name}.test,tls=off", f"--mount=source={name},target=/data", "--update-monitor=1s")
    cluster.create(name, *flags, "--constraint=node.hostname==w1", "--stop-signal=KILL", command=command)
    cluster.wait_running(name, 1)


def deploy_admins_stacks(cluster):
    run(cluster, "stack", "deploy", "-c", str(HELLO), "hello")
    run(cluster, "stack", "deploy", "-c", "-", "logger", stdin=LOGGER % (cluster.lab.folder / "logs"))


def deploy_with_docker(cluster):
    cluster.docker("stack", "deploy", "-c", "-", "docs", stdin=DOCS)


def write(cluster, text):
    for service in ("shop_db", "shop_files", "blog_db"):
        cluster.swarmpy("exec", service, "sh", "-c", f"echo {text} >/data/file")


def read(cluster, service, name="file"):
    cluster.wait_running(service, 1)
    return cluster.swarmpy("exec", service, "cat", f"/data/{name}").stdout.split()


def snapshot(cluster, node="m1"):
    """Take a snapshot of the cluster, and return its ID."""
    assert "is complete" in run(cluster, "snapshot", "create", node=node)
    rows = map(
        json.loads, cluster.swarmpy("snapshot", "ls", "--format", "json", node=node).stdout.splitlines()
    )
    return max((row for row in rows if row["Type"] == "snapshot"), key=lambda row: row["Time"])["ID"]


def routes_and_counts(cluster):
    listed = cluster.swarmpy("service", "ls", "-q").stdout.split()
    specs = [one["Spec"] for one in json.loads(cluster.swarmpy("service", "inspect", *listed).stdout)]
    return {spec["Name"]: (set(routes_of(spec["Labels"])), spec["Mode"]) for spec in specs}


def containers(cluster):
    """Return the running containers, except that of `notes`, which is updated on purpose."""
    command = ("ps", "--filter", "label=com.docker.swarm.service.name", "--format", "{{.Names}} {{.ID}}")
    rows = (row for node in NODES for row in cluster.engine(*command, node=node).stdout.splitlines())
    return sorted(row for row in rows if not row.startswith("notes."))


def restart(cluster, name, prefix=()):
    cluster.kill(name, "daemon")
    labs.start(cluster.lab, cluster.lab.node(name), "daemon", wrapper=prefix)
    wait_version(cluster, name, release.LATEST if prefix else __version__)


def set_up(old, prefix):
    """Deploy everything but `blog` with the release, make the changes by hand, and return a deployer's token."""
    (old.lab.folder / "logs").mkdir()
    run(old, "swarm", "update", "--api-port", "2376")
    token = old.swarmpy("user", "create", "ci", "--role", "deployer", "--stack", "shop").stdout.strip()
    run(old, "grant", "add", "shop", "host=shop.test", "host=hand.test")
    for name in ("wiki", "notes"):
        create_with_history(old, name)
    run(old, "service", "update", "-q", "--image", WEB_2, "wiki")
    deploy_admins_stacks(old)
    deploy_with_docker(old)
    for schema in (1, 2):
        run(as_deployer(old.lab, token, prefix), "stack", "deploy", "-c", "-", "shop", stdin=SHOP % schema)
    for service, routes in BY_HAND.items():
        run(old, "service", "update", "-q", *(f"--route-add={route}" for route in routes), service)
    run(old, "service", "scale", "blog_worker=0")
    run(old, "stack", "clone", "--route=web=staging.test,tls=off", "docs", "staging")
    return token


def check_ways_back(cluster, deployer, snapshots):
    """Restore what the release stored, and what was stored during the upgrade."""
    for name in ("wiki", "notes"):
        assert read(cluster, name, "versions") == ["1", "2"]
        run(cluster, "service", "restore", name)
        assert read(cluster, name, "versions") == ["1", "1"]
    assert snapshots["before"][:12] in run(deployer, "snapshot", "ls", "--stack", "shop")
    for text, key in snapshots.items():
        run(deployer, "snapshot", "restore", "--overwrite", "--at", key, "shop_data")
        assert read(cluster, "shop_db") == [text]
    run(cluster, "snapshot", "restore", "--overwrite", "--at", snapshots["before"], "blog_posts")
    assert read(cluster, "blog_db") == ["before"]
    run(deployer, "stack", "rollback", "--data", "--at", snapshots["before"], "shop")
    assert read(cluster, "shop_db") == read(cluster, "shop_files") == ["before"]
    run(deployer, "stack", "rollback", "--data", "--to", "1", "shop")
    assert read(cluster, "shop_db", "schema") == ["1"]


@pytest.mark.timeout(1200)
def test_an_upgrade_and_unchanged_files_change_nothing_and_every_way_back_works(lab):
    prefix = release.check_out(lab.folder / "release", release.LATEST)
    new = release.form(lab, prefix)
    old = Cluster(lab, prefix)
    run(old, "swarm", "update", "--dispatcher-heartbeat", "60s")
    files = followed.FILES | {"compose.yaml": WITH_WORKER, "page": "1"}
    with followed.blog(old, f"--route=web={release.STORED_ROUTE}", files=files) as site, ExitStack() as loads:
        token = set_up(old, prefix)
        write(old, "before")
        snapshots = {"before": snapshot(old)}
        running, routes = containers(old), routes_and_counts(old)

        def check_unchanged():
            assert containers(new) == running
            assert routes_and_counts(new) == routes
            assert "Stalled" not in run(new, "node", "ls")

        targets = [f"{lab.node(name).address}:80" for name in NODES]
        clients = [loads.enter_context(traffic(new, *targets, rate=2, host=host)) for host in HOSTS]
        deploy_admins_stacks(new)  # this version's CLI with the release's daemon
        restart(new, "m2")
        restart(new, "m3")
        while new.leader("m2") == "m1":
            restart(new, "m1", prefix)
        check_unchanged()

        # The leader has this version. A follower and the node with the data have the previous one.
        run(as_deployer(lab, token, prefix, "m2"), "stack", "deploy", "-c", "-", "shop", stdin=SHOP % 2)
        site.ended("blog", site.project.push("The same during the upgrade", files), "succeeded")
        run(new, "service", "update", "-q", "--image", WEB_2, "notes", node="m2")
        write(new, "during")
        snapshots["during"] = snapshot(new, "m2")
        check_unchanged()

        restart(new, "w1")
        restart(new, "m1")
        wait_until(lambda: "Upgrade" not in new.swarmpy("status", check=False).stdout, 60, "it is complete")
        site.cluster = new
        for cli in (prefix, ("env",)):
            deploy_admins_stacks(Cluster(lab, cli))
            run(as_deployer(lab, token, cli), "stack", "deploy", "-c", "-", "shop", stdin=SHOP % 2)
        deploy_with_docker(new)
        site.ended("blog", site.project.push("The same after the upgrade", files), "succeeded")
        write(new, "after")
        snapshots["after"] = snapshot(new)
        check_unchanged()
        loads.close()
        for client in clients:
            client.assert_no_failures(min_requests=20)
        assert "hand.test" in run(new, "stack", "settings", "shop")
        assert "is a clone of docs" in run(new, "explain", "staging_web")
        run(new, "status")

        check_ways_back(new, as_deployer(lab, token), snapshots)
        assert routes_and_counts(new) == routes
