"""The time from one changed file to a live site on three nodes, compared with one Engine by hand.

    python -m tests.bench.push [--rounds 3] [--files 10000] [--write]        (as root, with sshd)

A change is live when a visitor first gets it. A commit is pushed at a random moment between two polls, to a
stack that is followed with default settings.
"""

import argparse
import http.client
import os
import random
import re
import tempfile
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from pathlib import Path

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT, REGISTRY
from tests import engines
from tests.bench.results import Samples, table
from tests.bench_lab import temporary_lab
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.features.git.server import Project
from tests.report import Report, add_write_option

DOCKERFILE = f"FROM {WEB_1}\nCOPY assets /www/assets\nCOPY version /www/version\n"
COMPOSE = "services:\n  web:\n    build: .\n"
FILE_BYTES = 10_000
PLAIN_PORT = 8080
POLL_INTERVAL = 10.0
TIMEOUT = 300.0


class Site:
    """One project, deployed in three ways."""

    def __init__(self, cluster: Cluster, project: Project, files: int) -> None:
        self.cluster, self.project = cluster, project
        self.case = f"{files:,} files, {files * FILE_BYTES / 10**6:g} MB"
        self.deployed, self.followed = f"deployed{files}", f"followed{files}"
        (project.work / "assets").mkdir()
        for number in range(files):
            (project.work / "assets" / str(number)).write_bytes(os.urandom(FILE_BYTES))
        project.push("First", {"Dockerfile": DOCKERFILE, "compose.yaml": COMPOSE, "version": "first"})

    def run_by_hand(self) -> None:
        self.cluster.engine("build", "-q", "-t", "plain", str(self.project.work), node="m1", seconds=TIMEOUT)
        self.cluster.engine("rm", "-f", "plain", node="m1", check=False)
        self.cluster.engine("run", "-d", "--name", "plain", "-p", f"{PLAIN_PORT}:80", "plain", node="m1")

    def deploy(self) -> None:
        file = self.project.work.parent / "route.yaml"
        file.write_text(f"services: {{web: {{x-routes: ['{self.deployed}.test,port=80,tls=off']}}}}")
        files = ("-c", str(self.project.work / "compose.yaml"), "-c", str(file))
        self.cluster.swarmpy("stack", "deploy", "--build", *files, self.deployed, seconds=TIMEOUT)

    def follow(self, url: str) -> None:
        route = f"web={self.followed}.test,port=80,tls=off"
        command = ("stack", "follow", "--route", route, self.followed, url)
        refusal = self.cluster.swarmpy(*command, check=False)
        [key] = re.findall(r"^ssh-ed25519 .*", refusal.stdout + refusal.stderr, re.MULTILINE)
        self.project.authorized_keys.write_text(key)
        self.cluster.swarmpy(*command, seconds=TIMEOUT)
        self.wait_for_build()

    def wait_for_build(self) -> None:
        def has_succeeded() -> bool:
            time.sleep(1)
            states = self.cluster.swarmpy("stack", "builds", "--format", "{{.State}}", self.followed)
            return set(states.stdout.split()) == {"succeeded"}

        wait_until(has_succeeded, TIMEOUT, "the release is complete")

    def time_until_live(self, change: Callable[[], object], version: str, host: str, port: int = 80) -> float:
        """Return the seconds from the start of `change` until `version` is served, once both have happened."""
        lab = self.cluster.lab

        def visit() -> float:
            while time.monotonic() < started + TIMEOUT:
                connection = http.client.HTTPConnection(lab.node("m1").address, port, timeout=5)
                with closing(connection), suppress(OSError, http.client.HTTPException):
                    connection.request("GET", "/version", headers={"Host": f"{host}.test"})
                    if connection.getresponse().read() == version.encode():
                        return time.monotonic() - started
                time.sleep(0.05)
            raise TimeoutError(f"{host} did not serve the change within {TIMEOUT:g} s")

        client = nodes.require_running(lab, lab.node(CLIENT))
        started = time.monotonic()
        with ThreadPoolExecutor(1) as pool:
            visitor = pool.submit(run_in_netns, f"/proc/{client.pid}/ns/net", visit)
            change()
            return visitor.result()

    def measure(self, version: str, pause: float, notes: Samples) -> None:
        what = f"{self.case} (s)"
        (self.project.work / "version").write_text(version)
        notes.add(what, "one Engine by hand", self.time_until_live(self.run_by_hand, version, "", PLAIN_PORT))
        version += " again"  # so that it is not in the Engine's build cache
        (self.project.work / "version").write_text(version)
        notes.add(what, "`stack deploy --build`", self.time_until_live(self.deploy, version, self.deployed))
        time.sleep(pause)
        self.project.push("Next", {"version": f"{version} pushed"})
        notes.add(what, "`git push`", self.time_until_live(lambda: None, f"{version} pushed", self.followed))
        self.wait_for_build()


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m tests.bench.push", description=__doc__.splitlines()[0])
    parser.add_argument("--rounds", type=int, default=3)
    parser.add_argument("--files", type=int, default=10_000, help="Files of the large project")
    add_write_option(parser)
    options, notes, pauses = parser.parse_args(), Samples(), random.Random(1)
    with Report("tests.bench.push", write=options.write) as report:
        report.add(f"On {engines.use_newest()}.")
        with temporary_lab(f"push-{os.getpid()}", managers=3, workers=0) as lab:
            server = lab.node(REGISTRY)
            enter = labs.node_command(lab, server, [])
            for port, files in enumerate((10, options.files), 2222):
                with tempfile.TemporaryDirectory() as directory:
                    site = Site(Cluster(lab), Project(Path(directory)), files)
                    with site.project.served(server.address, port, enter) as url:
                        site.run_by_hand()
                        site.deploy()
                        site.follow(url)
                        for number in range(options.rounds):
                            site.measure(f"version {number}", pauses.uniform(0, POLL_INTERVAL), notes)
                        site.cluster.swarmpy("stack", "unfollow", site.followed)
        report.add(*table(notes.figures))


if __name__ == "__main__":
    main()
