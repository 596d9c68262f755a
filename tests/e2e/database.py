"""A PostgreSQL stack in a lab, and a client that writes to it through the routing mesh."""

import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests import postgres
from tests.e2e.cluster import Cluster, wait_until

NODES = ("m1", "w1", "w2")
COMPOSE = """
services:
  db:
    image: {image}
    environment: {{POSTGRES_PASSWORD: secret, RELEASE: "{release}"}}
    volumes: ["data:{data}"]
    ports: ["5432:5432"]
    deploy:
      update_config: {{order: {order}, monitor: 1s}}
volumes:
  data:
"""
WRITER = """
directory=$1 psql=$2; shift 2
while [ ! -e "$directory/stop" ]; do
    n=$((n + 1))
    for host; do
        timeout 5 "$psql" -h "$host" -U postgres -qc "create table if not exists rows (n int primary key)" \
            -c "insert into rows values ($n)" -v ON_ERROR_STOP=1 2>/dev/null && echo $n >>"$directory/acknowledged" && break
    done
    sleep 0.1
done
"""


@contextmanager
def granted_port(cluster: Cluster) -> Iterator[None]:
    """Let a deployment of the stack publish the database's port, which then stays open."""
    cluster.swarmpy("grant", "add", "app", "port=5432")
    try:
        yield
    finally:
        cluster.swarmpy("grant", "rm", "app", "port=5432")


class Database:
    """The stack, and a client on the lab's client machine that writes through the routing mesh."""

    def __init__(self, cluster: Cluster, directory: Path) -> None:
        self.cluster, self.directory, self.release = cluster, directory, 0
        self.image = postgres.push(cluster)
        (directory / "acknowledged").touch()

    def deploy(self, order: str = "stop-first") -> str:
        self.release += 1
        file = self.directory / "compose.yaml"
        file.write_text(
            COMPOSE.format(image=self.image, release=self.release, data=postgres.DATA, order=order)
        )
        with granted_port(self.cluster):
            done = self.cluster.swarmpy(
                "stack", "deploy", "--detach=false", "-c", str(file), "app", seconds=120
            )
        return done.stdout + done.stderr

    def start_client(self) -> subprocess.Popen:
        lab, psql = self.cluster.lab, postgres.installation() / "bin/psql"
        on_client = [sys.executable, "-m", "swarmpy", "lab", "exec", "--name", lab.name, "c1", "--"]
        client = [
            "env",
            "PGPASSWORD=secret",
            "PGCONNECT_TIMEOUT=2",
            "sh",
            "-c",
            WRITER,
            "sh",
            self.directory,
            psql,
        ]
        return subprocess.Popen([*on_client, *client, *(lab.node(name).address for name in NODES)])

    def acknowledged(self) -> set[str]:
        return set((self.directory / "acknowledged").read_text().split())

    def check(self) -> str:
        """Wait for new rows, compare them all, check the files, and return the database's node."""
        [task] = self.cluster.wait_running("app_db", 1, seconds=90)
        before = len(self.acknowledged())
        wait_until(lambda: len(self.acknowledged()) > before + 2, 90, "PostgreSQL accepts rows")
        expected, run = self.acknowledged(), ("exec", "app_db")
        stored = self.cluster.swarmpy(*run, "psql", "-U", "postgres", "-Atc", "select n from rows").stdout
        assert expected - set(stored.split()) == set()
        self.cluster.swarmpy(
            *run, "pg_amcheck", "-U", "postgres", "--all", "--install-missing", "--heapallindexed"
        )
        return task["Node"]

    def drain(self, node: str) -> None:
        """Drain with the docker CLI, which knows nothing of volumes."""
        self.cluster.docker("node", "update", "--availability", "drain", node)
        self.cluster.swarmpy("node", "update", "--availability", "drain", "--wait", node, seconds=120)
        assert self.check() != node
        self.cluster.docker("node", "update", "--availability", "active", node)

    def fail_its_node(self) -> None:
        if (node := self.check()) == "m1":
            self.drain(node)
            node = self.check()
        self.cluster.kill(node, "node")
        wait_until(lambda: "(waiting for a volume)" in self.service_ls().stdout, 60, "the task waits")
        advice = self.service_ls().stderr
        assert "start the node" in advice
        assert "app_data'" in advice  # and a command for the case that it is gone
        self.cluster.start(node, "node")
        assert self.check() == node

    def service_ls(self) -> subprocess.CompletedProcess[str]:
        return self.cluster.swarmpy("service", "ls", check=False)
