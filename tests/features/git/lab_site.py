"""A lab with a git server and a receiver of notifications, for followed stacks."""

import json
import os
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab import layout, nodes
from swarmpy.lab.layout import CLIENT, REGISTRY
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.features.git.server import Project

RECEIVER = """
import http.server, sys
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        with open(sys.argv[1], "ab") as file:
            file.write(self.rfile.read(int(self.headers["Content-Length"])) + b"\\n")
        self.send_response(200)
        self.end_headers()
http.server.HTTPServer((sys.argv[2], 8000), Handler).serve_forever()
"""


class Site:
    """A lab, with a git server and a receiver of notifications on its registry's node."""

    def __init__(self, cluster: Cluster, project: Project, url: str, messages: Path) -> None:
        self.cluster = cluster
        self.project = project
        self.url = url
        self.messages = messages

    def run(self, *args: str, status: int = 0) -> str:
        result = self.cluster.swarmpy(*args, check=False, seconds=300)
        print(time.strftime("%T"), "$ swarmpy", *args, f"\n{result.stdout}{result.stderr}", flush=True)
        assert result.returncode == status
        return result.stdout + result.stderr

    def follow(self, stack: str, *flags: str) -> None:
        """Follow the repository as a user does, who first has to add the deploy key."""
        command = ("stack", "follow", "--interval", "5s", *flags, stack, self.url)
        refusal = self.run(*command, status=1)
        [key] = [line for line in refusal.splitlines() if line.startswith("ssh-ed25519 ")]
        assert "Permission denied" in refusal
        assert key in self.run(*command, status=1)
        self.project.authorized_keys.write_text(key)
        listed = subprocess.check_output(["ssh-keygen", "-lf", self.project.folder / "host_key"], text=True)
        assert f"Pinned host key: ssh-ed25519 {listed.split()[1]}" in self.run(*command)

    def rows(self, *args: str, via: str = "m1") -> list[dict[str, str]]:
        listed = self.cluster.swarmpy(*args, "--format", "json", node=via, check=False)
        return list(map(json.loads, listed.stdout.splitlines()))

    def ended(self, stack: str, commit: str, state: str, *, after: int = 0) -> str:
        """Wait for the end of the commit's build, and return its log."""
        last: dict[str, str] = {}

        def has_ended() -> bool:
            time.sleep(1)
            last.update(*self.rows("stack", "builds", stack)[-1:])
            is_new = last.get("Commit") == commit[:7] and int(last["Number"]) > after
            return is_new and last["State"] not in ("building", "deploying")

        try:
            wait_until(has_ended, 180, f"the build of {commit[:7]} has ended")
        finally:
            log = self.run("stack", "build-log", stack)
        assert last["State"] == state
        return log

    def curl(self, *args: str) -> str:
        return self.cluster.exec_on(CLIENT, "curl", "-sk", "-m", "20", *args, check=False).stdout

    def notified(self, text: str) -> None:
        wait_until(lambda: text in self.messages.read_text(), 60, f"a notification has {text}")


@pytest.fixture
def site(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Site]:
    lab = labs.up(f"git-{os.getpid()}", print, managers=request.param, workers=1, owned=True)
    server = lab.node(REGISTRY)
    messages = tmp_path / "messages"
    messages.touch()
    command = labs.node_command(lab, server, [sys.executable, "-c", RECEIVER, str(messages), server.address])
    receiver = subprocess.Popen(command)
    try:
        project = Project(tmp_path / "git")
        with project.served(server.address, 22, labs.node_command(lab, server, [])) as url:
            found = Site(Cluster(lab), project, url, messages)
            found.run("notify", "add", f"json://{server.address}:8000/")
            yield found
    finally:
        for node in lab.members:
            shutil.copy(nodes.log_path(lab, node, "daemon"), tmp_path / f"{node.name}.log")
        labs.down(lab.name, print)
        receiver.wait()


def shell(site: Site, service: str, script: str) -> str:
    """Return the output of a script in the service's container, or "" if none runs."""
    for node in ("m1", "w1"):
        listed = site.cluster.engine("ps", "-q", "-f", f"name={service}.", node=node, check=False)
        for container in listed.stdout.split():
            command = ("exec", container, "sh", "-c", f"exec 2>&1; {script}")
            return site.cluster.engine(*command, node=node, check=False).stdout
    return ""


def publish(site: Site, folder: Path, name: str, content: str) -> None:
    """Leave an image with a layer of its own in the registry, and on no node."""
    (folder := folder / f"image-{content}").mkdir()
    (folder / "proof").write_text(content)
    (folder / "Dockerfile").write_text(f"FROM {WEB_1}\nCOPY proof /proof\n")
    image = f"registry:{layout.REGISTRY_PORT}/{name}"
    for command in (("build", "-q", "-t", image, str(folder)), ("push", "-q", image), ("rmi", image)):
        site.cluster.engine(*command, node="m1", seconds=90)
