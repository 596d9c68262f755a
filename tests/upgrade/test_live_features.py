"""A cluster of the previous release is upgraded live, with routes, a floating address, a canary, users, the
dashboard, snapshots, its history and WireGuard.
"""

import os
from functools import partial

import pytest

from swarmpy import __version__
from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_2, wait_until
from tests.e2e.monitoring import webhook
from tests.e2e.route_requests import wait_served
from tests.e2e.traffic import traffic
from tests.e2e.wireguard import wait_for_paths
from tests.upgrade import outputs, release
from tests.upgrade.release import wait_version
from tests.webhook import serving

pytestmark = [
    pytest.mark.lab,
    pytest.mark.full,
    pytest.mark.restic,
    pytest.mark.wireguard,
    pytest.mark.keepalived,
]


@pytest.fixture
def lab():
    options = {"managers": 3, "workers": 1, "underlay": "wireguard", "with_cluster": False}
    made = labs.up(f"features-{os.getpid()}", print, owned=True, **options)
    yield made
    labs.down(made.name, print)


@pytest.fixture
def old(lab):
    """The cluster, as the CLI of its release reaches it."""
    wrapper = release.check_out(lab.folder / "release", release.LATEST)
    release.form(lab, wrapper)
    return release.with_contexts(lab, wrapper)


@pytest.fixture
def hook(old):
    with serving(webhook(old)) as server:
        yield server


def curl(cluster, *arguments):
    return cluster.exec_on("c1", "curl", "-sS", "--noproxy", "*", "-m", "30", *arguments).stdout


def new_answers(cluster, node):
    """Return how many of 40 requests through a node reach the second version."""
    url = f"http://{cluster.lab.node(node).address}/?n=[1-40]"
    answers = curl(cluster, "-H", "Host: shop.test", "-H", "Connection: close", url)
    assert answers.count("version=") == 40, answers
    return answers.count("version=2")


def as_deployer(cluster, *arguments):
    """Run the CLI on the outside client, with the context and the token that the release stored."""
    return cluster.exec_on("c1", *cluster.cli, "--context", "prod", *arguments).stdout


@pytest.mark.timeout(900)
def test_the_features_work_during_an_upgrade_and_after_it(lab, old, hook):
    cluster = release.with_contexts(lab)
    names = cluster.workers + cluster.managers
    old.swarmpy("swarm", "update", "--dispatcher-heartbeat", "60s")
    release.use_features_of_0_3(old, hook, release.LATEST)
    release.use_features_of_0_2(old)
    release.use_features_of_0_5(old)
    session = release.sign_in(old)
    old.swarmpy("exec", "notes", "sh", "-c", "echo later >/data/file")
    wait_served(old)
    wait_for_paths(old)
    (root := lab.folder / "root.pem").write_text(outputs.get(old, "/swarmpy/v1/internal-ca")["Certificate"])

    def containers():
        services = ("shop_web", "notes", "db", "wiki")
        return {(name, one): cluster.container_ids(one, name) for name in names for one in services}

    def check_features(node):
        assert 0 < new_answers(cluster, node) < 20
        resolve = f"secure.test:443:{lab.node(node).address}"
        assert "version=" in curl(cluster, "--cacert", str(root), "--resolve", resolve, "https://secure.test")
        for client in (old, cluster):
            assert as_deployer(client, "service", "ls", "--format", "{{.Name}}") == "shop_web\n"
        wait_for_paths(cluster)
        if node in cluster.managers:
            wait_until(
                lambda: release.ask_dashboard(cluster, node, "routes", session), 60, "ann is signed in"
            )
        assert "Stalled" not in cluster.swarmpy("node", "ls").stdout

    check_features("w1")
    running = containers()
    api, cli = outputs.of_api(old), outputs.of_cli(old)
    addresses = [lab.floating_address, *(lab.node(name).address for name in names)]
    targets = (f"{address}:80" for address in addresses)
    with traffic(cluster, *targets, rate=10, host="shop.test") as load:
        for name in names:
            cluster.kill(name, "daemon")
            cluster.start(name, "daemon")
            wait_version(cluster, name, __version__)
            check_features(name)
        assert containers() == running
        lost = outputs.lost(api, outputs.of_api(cluster))
        lost += outputs.lost(cli, outputs.of_cli(cluster))
        lost += outputs.lost(cli, outputs.of_cli(old))

        as_deployer(old, "stack", "promote", "shop")
        wait_until(lambda: new_answers(cluster, "w1") == 40, 30, "the canary is promoted")
        deploy = partial(cluster.swarmpy, "stack", "deploy", "-c", "-", "shop", stdin=release.SHOP % WEB_2)
        promoted = {task["ID"] for task in cluster.tasks("shop_web")}
        deploy(seconds=120)  # adds the labels of a Compose service
        assert "up to date" in deploy(seconds=120).stdout
        assert {task["ID"] for task in cluster.tasks("shop_web")} == promoted
        as_deployer(cluster, "stack", "rollback", "--to", "1", "shop")
        wait_until(lambda: new_answers(cluster, "w1") == 0, 30, "the first release is back")
    load.assert_no_failures(min_requests=100)

    assert "started version 1" in cluster.swarmpy("service", "logs", "--grep", "started", "wiki").stdout
    assert f"update to {WEB_2}" in cluster.swarmpy("explain", "--since", "1h").stdout
    cluster.swarmpy("snapshot", "restore", "--overwrite", "notes", seconds=200)
    assert cluster.swarmpy("exec", "notes", "cat", "/data/file").stdout == "saved\n"
    cluster.swarmpy("snapshot", "create", seconds=240)
    cluster.swarmpy("notify", "test", "ops")
    assert "Test" in [message["title"] for message in hook.messages]
    assert lost == []
