"""One lab for all cases of a file. Import both fixtures, `shared_lab` and `site`.

Each case has its own repository, and finds no stacks, services, volumes or users. Releases and grants outlast a
stack, so it needs its own stack names and hosts. A case that damages the lab is marked `destructive`, and runs last.
"""

import itertools
import json
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Any

import pytest

from swarmpy.lab import engine_client, nodes
from swarmpy.lab import lab as labs
from swarmpy.lab.layout import REGISTRY
from tests.e2e.cluster import Cluster, wait_until
from tests.features.git.lab_site import RECEIVER, Site
from tests.features.git.server import Project

_SSH_PORTS = itertools.count(2200)
"""A case's sshd keeps its port until the lab is removed."""


class SharedSite(Site):
    """A site that waits through the API, which costs far less than the CLI."""

    def get(self, path: str) -> dict[str, Any]:
        """Return the reply of m1's API, or nothing for a stack that it does not know."""
        lab = self.cluster.lab
        socket = nodes.swarmpy_socket(lab, lab.node("m1"))
        status, body = engine_client.request(socket, "GET", f"/swarmpy/v1/{path}")
        return json.loads(body) if status == 200 else {}

    def follow(self, stack: str, *flags: str) -> None:
        command = ("stack", "follow", "--interval", "5s", *flags, stack, self.url)
        [key] = re.findall("(?m)^ssh-ed25519 .*", self.run(*command, status=1))
        self.project.authorized_keys.write_text(key)
        self.run(*command)

    def ended(self, stack: str, commit: str, state: str, *, after: int = 0) -> str:
        last: dict[str, Any] = {}

        def has_ended() -> bool:
            last.update(*self.get(f"stacks/{stack}/builds").get("builds", [])[-1:])
            is_new = last.get("commit") == commit and last["number"] > after
            return is_new and last["state"] not in ("building", "deploying")

        try:
            wait_until(has_ended, 180, f"the build of {commit[:7]} has ended")
        finally:
            log = self.run("stack", "build-log", stack)
        assert last["state"] == state, log
        return log

    def wait_for_poll(self) -> None:
        """Wait until the only followed stack has had a whole poll that began after this call.

        The cluster records no poll that finds nothing, so this counts the logins at the git server. Polls do not
        overlap, so the second login shows that the first poll has ended.
        """

        def logins() -> int:
            return (self.project.folder / "sshd.log").read_text().count("Accepted publickey")

        before = logins()
        wait_until(lambda: logins() >= before + 2, 60, "a poll has ended")

    def clear(self) -> None:
        """Remove all stacks, services, volumes and users, and make every node active."""
        listed = self.get("follows")
        stacks = {row["Name"] for row in self.rows("stack", "ls")} | set(listed["unfollowed"])
        for follow in listed["follows"]:
            if follow["preview_of"]:
                stacks.discard(follow["stack"])
            else:
                self.run("stack", "unfollow", follow["stack"])
        if stacks:
            self.run("stack", "rm", *stacks)
        self.cluster.reset()
        wait_until(lambda: not self.rows("stack", "ls"), 60, "the previews are removed")
        wait_until(lambda: not self._remove_volumes(), 60, "the volumes are removed")
        if users := [row["Name"] for row in self.rows("user", "ls")]:
            self.run("user", "rm", *users)

    def _remove_volumes(self) -> bool:
        """Try to remove every volume, and return whether there were any."""
        volumes = self.rows("volume", "ls")
        for node in {row["Node"] for row in volumes}:
            names = [row["Name"] for row in volumes if row["Node"] == node]
            command = ("volume", "rm", "--force", "--no-snapshot", "--node", node, *names)
            print(self.cluster.swarmpy(*command, check=False).stderr, end="")
        return bool(volumes)


class SharedLab:
    """A manager, a worker and a receiver of notifications, which start on first use and again after `close`."""

    def __init__(self, folder: Path, engine_dir: Path | None = None) -> None:
        self.messages = folder / "messages"
        self.cluster: Cluster | None = None
        self._engine_dir = engine_dir
        self._cleanup = ExitStack()

    def start(self) -> None:
        name = f"follow-{os.getpid()}"
        lab = labs.up(name, print, managers=1, workers=1, owned=True, engine_dir=self._engine_dir)
        server = lab.node(REGISTRY)
        command = [sys.executable, "-c", RECEIVER, str(self.messages), server.address]
        self._cleanup.enter_context(subprocess.Popen(labs.node_command(lab, server, command)))
        self._cleanup.callback(labs.down, name, print)
        cluster = Cluster(lab)
        cluster.swarmpy("notify", "add", f"json://{server.address}:8000/")
        self.cluster = cluster

    def close(self) -> None:
        self.cluster = None
        self._cleanup.close()


@pytest.fixture(scope="module")
def shared_lab(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedLab]:
    with closing(SharedLab(tmp_path_factory.mktemp("lab"))) as shared:
        yield shared


@pytest.fixture
def site(shared_lab: SharedLab, request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[SharedSite]:
    is_used = shared_lab.cluster is not None
    failures = request.session.testsfailed
    is_reusable = False
    try:
        if not is_used:
            shared_lab.start()
        lab = shared_lab.cluster.lab
        server = lab.node(REGISTRY)
        project = Project(tmp_path / "git")
        with project.served(server.address, next(_SSH_PORTS), labs.node_command(lab, server, [])) as url:
            found = SharedSite(shared_lab.cluster, project, url, shared_lab.messages)
            if is_used:
                found.clear()
            found.messages.write_text("")
            yield found
        for node in lab.members:
            shutil.copy(nodes.log_path(lab, node, "daemon"), tmp_path / f"{node.name}.log")
        is_damaged = request.node.get_closest_marker("destructive") is not None
        is_reusable = not is_damaged and request.session.testsfailed == failures
    finally:
        if not is_reusable:
            shared_lab.close()
