"""Services that rely on the defaults of 0.8.0 keep their tasks and their behaviour, and stop serving dotfiles."""

import os
import sys

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab.layout import REGISTRY
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.features.git.lab_site import Site
from tests.features.git.server import Project
from tests.upgrade import earlier_defaults, release

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.ssh, pytest.mark.timeout(900)]

PASSWORDS = {"ours": '"quoted"', "theirs": '"quoted"', "pushed": "quoted"}
"""By stack. 0.8.0 gave only a followed one Compose's syntax."""
READ_AS_DOCKER = {
    "compose.yaml": f"""
services:
  web: {{image: "{WEB_1}", command: "sh -c serve && b", entrypoint: [], stop_signal: SIGKILL}}
""",
    "compose.override.yaml": "services: {web: {environment: {FROM: laptop}}}",
}
"""A command that a new service may not have, and an override file at which a new stack would stop."""
ASK = """
import socket, sys
connection = socket.socket(socket.AF_UNIX)
connection.connect(sys.argv[1])
connection.sendall(b"GET /swarm HTTP/1.0\\r\\n\\r\\n")
print(connection.makefile().readline())
"""


@pytest.fixture
def site(tmp_path):
    with temporary_lab(f"defaults-{os.getpid()}", managers=1, workers=0, with_cluster=False) as lab:
        older = release.check_out(lab.folder / "release", earlier_defaults.VERSION)
        release.form(lab, older)
        server = lab.node(REGISTRY)
        project = Project(tmp_path / "git")
        with project.served(server.address, 22, labs.node_command(lab, server, [])) as url:
            yield Site(Cluster(lab, older), project, url, tmp_path / "messages")


def statuses(site, path):
    address = site.cluster.lab.node("m1").address
    flags = ("-o", "/dev/null", "-w", "%{http_code}", f"http://{address}{path}")
    return {site.curl("-H", f"Host: {stack}.test", *flags) for stack in PASSWORDS}


def containers(cluster):
    names = {stack: f"{stack}_watch" for stack in PASSWORDS} | {"plain": "plain_web"}
    return {stack: cluster.containers(name, "m1") for stack, name in names.items()}


def deploy_without_flags(cluster):
    """Deploy the stack `plain` from the working directory, and return the warnings."""
    folder = cluster.lab.folder / "plain"
    folder.mkdir(exist_ok=True)
    for name, text in READ_AS_DOCKER.items():
        (folder / name).write_text(text)
    wrapper = cluster.cli[: cluster.cli.index(sys.executable)]
    there = Cluster(cluster.lab, (*wrapper, "env", "-C", str(folder)))
    return there.swarmpy("stack", "deploy", "plain", seconds=120).stderr


def check_behaviour(site, stack):
    cluster = site.cluster
    [container] = cluster.container_ids(f"{stack}_watch", "m1")
    pid, *variables = cluster.engine(
        "inspect", "-f", '{{.State.Pid}} {{join .Config.Env " "}}', container, node="m1"
    ).stdout.split()
    assert f"PASSWORD={PASSWORDS[stack]}" in variables
    assert " 200 " in cluster.exec_on("m1", sys.executable, "-c", ASK, f"/proc/{pid}/root/api").stdout
    assert "-07-01 03:00 UTC" in site.run("explain", f"{stack}_yearly")


def test_an_upgrade_from_0_8_0_and_the_unchanged_files_restart_nothing(site):
    lab = site.cluster.lab
    earlier_defaults.deploy(site.cluster)
    deploy_without_flags(site.cluster)
    site.project.push("First", earlier_defaults.files("pushed"))
    site.run("grant", "add", "pushed", "host=pushed.test", "privileged")
    site.follow("pushed")
    for stack in PASSWORDS:
        site.run("exec", f"{stack}_watch", "sh", "-c", "cd /www; mkdir .git; touch .env .git/config")
    wait_until(lambda: statuses(site, "/.env") == {"200"}, 60, "the routes serve dotfiles")
    assert statuses(site, "/.git/config") == {"200"}
    before = containers(site.cluster)

    site.cluster = cluster = Cluster(lab)
    release.upgrade_at_once(cluster)
    wait_until(lambda: statuses(site, "/.env") == {"404"}, 60, "the routes hide dotfiles")
    assert (statuses(site, "/.git/config"), statuses(site, "/")) == ({"404"}, {"200"})

    site.run(*earlier_defaults.deployment(lab.folder, "ours"))  # adds the labels of a Compose service
    assert "is up to date" in site.run(*earlier_defaults.deployment(lab.folder, "ours"))
    cluster.docker(*earlier_defaults.deployment(lab.folder, "theirs"))
    warnings = deploy_without_flags(cluster)
    for part in ("web.command is still read", "web.entrypoint is still read", "this file is not read"):
        assert part in warnings
    deploy_without_flags(cluster)
    site.ended("pushed", site.project.push("Second", {"README": "unused"}), "succeeded")
    for stack in PASSWORDS:
        check_behaviour(site, stack)
        listed = [row["Setting"] for row in site.rows("stack", "settings", stack)]
        assert len(listed) == 3, listed
    assert containers(cluster) == before

    site.run("stack", "rollback", "--to", "1", "ours")
    wait_until(lambda: not cluster.stopping_count("ours_watch"), 60, "the old task has stopped")
    assert containers(cluster)["ours"] != before["ours"]
    check_behaviour(site, "ours")
