"""A build, an update, a move, a snapshot and a drain on a Ready node whose Engine has stopped answering."""

import os
import signal
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.layout import REGISTRY
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.features.git.lab_site import Site
from tests.features.git.server import Project

pytestmark = [
    pytest.mark.lab,
    pytest.mark.ssh,
    pytest.mark.restic,
    pytest.mark.full,
    pytest.mark.timeout(900),
]

PROJECT = {"compose.yaml": "services: {app: {build: .}}", "Dockerfile": f"FROM {WEB_1}\nRUN sleep 600\n"}
PROBLEM = "node w1 reports a problem"


@pytest.fixture
def site(tmp_path):
    lab = labs.up(f"hung-{os.getpid()}", print, managers=1, workers=1, owned=True)
    try:
        server = lab.node(REGISTRY)
        project = Project(tmp_path / "git")
        with project.served(server.address, 22, labs.node_command(lab, server, [])) as url:
            yield Site(Cluster(lab), project, url, tmp_path / "messages")
    finally:
        labs.down(lab.name, print)


def run(cluster, command):
    """Return the exit code, which is None if the command hangs, and the output."""
    started = time.monotonic()
    try:
        result = cluster.swarmpy(*command.split(), check=False, seconds=150)
        code, output = result.returncode, result.stdout + result.stderr
    except subprocess.TimeoutExpired as error:
        code, output = None, (error.stdout or b"").decode()
    print(f"$ swarmpy {command}\n{output}[exit {code} after {time.monotonic() - started:.0f} s]", flush=True)
    return code, output


def test_operations_end_and_name_the_node(site, tmp_path):
    cluster = site.cluster
    (tmp_path / "password").write_text("correct horse battery staple")
    (tmp_path / "stack.yaml").write_text(f"services: {{web: {{image: '{WEB_1}'}}}}")
    repository = (f"--repo={tmp_path}/repository", f"--password-file={tmp_path}/password")
    site.run("snapshot", "configure", "--schedule=none", *repository)
    site.run("node", "update", "--availability=pause", "m1")
    cluster.create("db", "--mount=src=data,dst=/data", "--stop-signal=KILL")
    cluster.create("web")
    site.run("stack", "deploy", "-c", str(tmp_path / "stack.yaml"), "old")
    database = cluster.wait_running("db", 1)[0]["ID"]
    cluster.wait_running("web", 1)
    site.run("node", "update", "--availability=active", "m1")
    site.project.push("first", PROJECT)
    site.follow("shop", "--detach")
    wait_until(lambda: "sleep 600" in cluster.engine("ps", "--no-trunc", node="w1").stdout, 90, "it builds")

    engine = nodes.find_program(cluster.lab, cluster.lab.node("w1"), "engine").pid
    os.kill(engine, signal.SIGSTOP)
    try:
        commands = (
            f"service update --no-resolve-image --image {WEB_2} db",
            "volume move --node w1 data --to m1",
            "snapshot create",
            "stack rm --detach=false old",
        )
        with ThreadPoolExecutor() as pool:
            results = list(pool.map(lambda command: run(cluster, command), commands))
        _, builds = run(cluster, "stack build-log shop")
        results.append(run(cluster, "node update --availability drain --wait w1"))
        run(cluster, "explain db")
        assert [(code, "w1" in output) for code, output in results] == [(1, True)] * len(results)
        assert PROBLEM in results[0][1]
        assert PROBLEM in builds or "no worker that could build" in builds
        assert [task["ID"] for task in cluster.tasks("db")] == [database]
        assert not cluster.containers("db", "m1")
    finally:
        os.kill(engine, signal.SIGCONT)

    def running():
        return [(task["Node"], task["Image"].partition("@")[0]) for task in cluster.tasks("db")]

    wait_until(
        lambda: running() == [("m1", WEB_1)], 120, "the drain has finished, without the refused update"
    )
    site.run(*commands[0].split())
    assert running() == [("m1", WEB_2)]
