"""A lab whose worker or manager runs a project under real Compose, and a client that keeps writing to it."""

import json
import socket
import sys
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from swarmpy.lab import lab as labs
from swarmpy.lab import layout
from tests import docker_compose
from tests.e2e.cluster import Cluster, wait_until
from tests.oracle.sites import in_namespace

BUSYBOX = "registry:5000/busybox"
DOCKERFILE = f"FROM {BUSYBOX}\nCOPY serve write /bin/\nVOLUME /state\nEXPOSE 80\nCMD sh /bin/serve\n"
SERVE = """trap 'exit 0' TERM
nc -ll -p 80 -e sh /bin/write &
wait
"""
WRITE = """read -r _ path _
row=${path#/}
while read -r header && [ ${#header} -gt 1 ]; do :; done
[ "$(echo "$row" | nc db 5432)" = stored ] || exit
for folder in /uploads /cache /state; do echo "$row" >>$folder/rows; done
printf 'HTTP/1.0 200 OK\\r\\n\\r\\nok %s' "$SECRET"
"""
BROKEN = "for folder in /uploads /cache /state; do echo damaged >$folder/rows; done; exit 1\n"
"""A migration that fails half way."""
COMPOSE = """
services:
  db:
    image: %(busybox)s
    command: [nc, -ll, -p, "5432", -e, sh, -c, 'read -r row && echo $$row >>/db/rows && echo stored']
    init: true
    restart: always
    volumes: [db:/db]
    healthcheck: {test: [CMD, "true"], interval: 1s}
  web:
    build: .
    restart: unless-stopped
    depends_on: {db: {condition: service_healthy}}
    environment: [SECRET]
    ports: ["%(port)d:80"]
    volumes: [./uploads:/uploads, /cache, ./site.conf:/etc/site.conf]
volumes:
  db:
"""
PLACES = {"db": ("/db",), "web": ("/uploads", "/cache", "/state")}


class Server:
    """The project `name` in its folder, on one node."""

    def __init__(self, cluster: Cluster, folder: Path, port: int, node: str = "m1") -> None:
        self.cluster, self.folder, self.port, self.node = cluster, folder, port, node
        self.name = folder.name
        self.acknowledged: list[str] = []
        self.files = {
            "compose.yaml": COMPOSE % {"busybox": BUSYBOX, "port": port},
            "Dockerfile": DOCKERFILE,
            "serve": SERVE,
            "write": WRITE,
            "site.conf": "title=Shop\n",
        }
        folder.mkdir(parents=True)
        self.write(self.files | {".env": "SECRET='s3$cret'\n"})

    def hide_from(self, node: str) -> None:
        """Nodes share the host's files, so each seems to have a copy of the data."""
        hiding = ["mount", "-t", "tmpfs", "hidden", str(self.folder)]
        labs.run_on_node(self.cluster.lab, node, hiding).check_returncode()

    def write(self, files: dict[str, str]) -> None:
        for name, text in files.items():
            (self.folder / name).write_text(text)

    def _run(self, node: str, shown: str, words: list[str], status: int) -> str:
        variables = ("DOCKER_BUILDKIT=0", "DOCKER_HOST=unix:///run/docker.sock", f"PWD={self.folder}")
        command = ["env", "-C", str(self.folder), *variables, *words]
        done = labs.run_on_node(self.cluster.lab, node, command, timeout=400, text="")
        print(f"$ {shown}\n{done.stdout}{done.stderr}", flush=True)
        assert done.returncode == status
        return done.stdout + done.stderr

    def compose(self, *words: str) -> str:
        return self._run(
            self.node, f"docker compose {' '.join(words)}", [str(docker_compose.PROGRAM), *words], 0
        )

    def swarmpy(self, *words: str, status: int = 0) -> str:
        return self._run(
            "m1", f"swarmpy {' '.join(words)}", [sys.executable, "-m", "swarmpy", *words], status
        )

    def containers(self, label: str) -> list[dict]:
        keys = self.cluster.engine(
            "ps", "-aq", "-f", f"label={label}={self.name}", node=self.node
        ).stdout.split()
        found = self.cluster.engine("inspect", *keys, node=self.node, check=False).stdout if keys else "[]"
        return json.loads(found)

    def old(self) -> dict[str, tuple[bool, str]]:
        """Return for each of Compose's containers whether it runs, and its restart policy."""
        labelled = self.containers("com.docker.compose.project")
        return {
            one["Config"]["Labels"]["com.docker.compose.service"]: (
                one["State"]["Running"],
                one["HostConfig"]["RestartPolicy"]["Name"],
            )
            for one in labelled
            if "com.docker.compose.config-hash" in one["Config"]["Labels"]
        }

    def tasks(self) -> list[dict]:
        return [one for one in self.containers("com.docker.stack.namespace") if one["State"]["Running"]]

    def check_rows(self) -> None:
        """Check that whatever runs now has every acknowledged row in each of its four kinds of mount."""
        expected = set(self.acknowledged)
        running = [*self.tasks(), *self.containers("com.docker.compose.project")]
        names = {one["Name"].lstrip("/") for one in running if one["State"]["Running"]}
        for service, places in PLACES.items():
            [name] = [one for one in names if one.replace("-", "_").startswith(f"{self.name}_{service}")]
            for place in places:
                rows = self.cluster.engine(
                    "exec", name, "cat", f"{place}/rows", node=self.node
                ).stdout.split()
                assert not expected - set(rows), f"{name} lacks rows in {place}"

    def await_rows(self) -> None:
        count = len(self.acknowledged)
        wait_until(lambda: len(self.acknowledged) > count + 2, 120, "more rows are acknowledged")

    @contextmanager
    def client(self) -> Iterator[None]:
        """Write numbered rows from outside the cluster, for the duration of the block."""
        lab, ended = self.cluster.lab, threading.Event()

        def write() -> None:
            number = 0
            while not ended.wait(0.2):
                number += 1
                with (
                    suppress(OSError),
                    socket.create_connection((lab.node(self.node).address, self.port), 3) as one,
                ):
                    one.sendall(b"GET /%d HTTP/1.0\r\nHost: site.test\r\n\r\n" % number)
                    if b"".join(iter(lambda: one.recv(1000), b"")).endswith(b"ok s3$cret"):
                        self.acknowledged.append(str(number))

        thread = threading.Thread(target=in_namespace, args=(lab, layout.CLIENT, write))
        thread.start()
        try:
            self.await_rows()
            yield
        finally:
            ended.set()
            thread.join()
