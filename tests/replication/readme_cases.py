"""The README's commands and Compose file, read from the page, on three machines with systemd.

Run by `make test-replication`; the cases build on each other. Only what `SWAPS` lists differs from the page.
"""

import http.client
import itertools
import re
import shlex
import socket
import ssl
import threading
import time
from contextlib import closing, suppress

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from tests import postgres
from tests.applications import base_images
from tests.conventions import ROOT
from tests.debian_root import copy_project
from tests.replication import cluster as machines
from tests.replication import outside as internet
from tests.replication.cluster import Cluster, CommandError, Node, on_each, wait_for
from tests.replication.debian_node import HOST_FILES, DebianNode

pytestmark = [
    pytest.mark.root,
    pytest.mark.uml,
    pytest.mark.ssh,
    pytest.mark.postgres,
    pytest.mark.timeout(3600),
]

SITE = "shop.test"
FLOATING = "10.77.0.100"
CA_FILE = "/usr/local/share/ca-certificates/outside.crt"
POSTGRES = f"{internet.REGISTRY}/postgres:17"
PYTHON = f"{internet.REGISTRY}/python:3.11"
SWAPS = {
    "192.0.2.100": FLOATING,
    "192.0.2.10": "10.77.0.1",
    "@m2": "@n2",
    "@m3": "@n3",
    "shop.example.com": SITE,
    "git@example.com": f"git@{internet.NAME}",
    "postgres:17": POSTGRES,
    "--acme-agree": f"--acme-agree --acme-directory https://{internet.NAME}:14000/dir",
}
DOCKERFILE = f"""FROM {PYTHON}
COPY shop.py .
CMD ["gunicorn", "--bind", ":8000", "shop"]
"""
APPLICATION = """
import contextlib, os, psycopg2

def application(environ, start_response):
    connection = psycopg2.connect(host="db", user="postgres", password=os.environ["POSTGRES_PASSWORD"])
    with contextlib.closing(connection), connection, connection.cursor() as cursor:
        cursor.execute("CREATE TABLE IF NOT EXISTS visits (path text)")
        cursor.execute("INSERT INTO visits VALUES (%s)", [environ["PATH_INFO"]])
    start_response("200 OK", [])
    return [b"first"]
"""
ADD_ADMIN = """set -e
useradd --create-home --shell /bin/bash --password '*' admin
echo 'admin ALL=(ALL) NOPASSWD: ALL' >/etc/sudoers.d/admin
install -d -o admin -m 700 /home/admin/.ssh
echo {key} >/home/admin/.ssh/authorized_keys
"""


def story() -> str:
    """Return the README's part about three machines, with the test's addresses."""
    page = (ROOT / "README.md").read_text()
    text = page[page.index("**Take three machines**") : page.index("## Compared")]
    for written, swapped in SWAPS.items():
        assert written in text
        text = text.replace(written, swapped)
    return text


def commands(block: int) -> list[str]:
    """Return the lines of one of the three blocks of commands."""
    blocks = re.findall(r"\n\n((?:    \S.*\n)+)", story())
    assert len(blocks) == 3, "the README has commands that no case runs"
    return [line.strip() for line in blocks[block].splitlines()]


def enter(node: Node, command: str, status: int = 0) -> str:
    """Run a command in root's checkout, and show and return what a user would see."""
    print(f"\n{time.strftime('%T')} {node}# {command}", flush=True)
    reply = node.run(f"cd /root/swarmpy || cd /root\n{{ {command}\n}} 2>&1\nprintf '\\n%s' $?", 3000)
    output, _, ended = reply.rpartition("\n")
    print(output, flush=True)
    assert int(ended) == status
    return output


class Visitor(threading.Thread):
    """Adds rows through the floating address and HTTPS, one at a time, and repeats no request."""

    def __init__(self, cluster: Cluster, root_certificate: str) -> None:
        super().__init__()
        self.acknowledged: dict[str, float] = {}
        self.failures: list[str] = []
        self.page = b""
        self.stopping = threading.Event()
        self._cluster = cluster
        self._tls = ssl.create_default_context(cadata=root_certificate)

    def run(self) -> None:
        for number in itertools.count():
            if self.stopping.wait(0.5):
                return
            try:
                self.page = self._get(f"/{number}")
                self.acknowledged[f"/{number}"] = time.monotonic()
            except (OSError, http.client.HTTPException) as error:
                self.failures.append(f"{time.strftime('%T')} {error!r}")

    def _get(self, path: str) -> bytes:
        with closing(http.client.HTTPConnection(SITE)) as connection:
            connection.sock = run_in_netns(
                self._cluster.namespace, socket.create_connection, (FLOATING, 443), 5
            )
            connection.sock = self._tls.wrap_socket(connection.sock, server_hostname=SITE)
            connection.sock.settimeout(30)
            connection.request("GET", path)
            reply = connection.getresponse()
            page = reply.read()
        if reply.status != 200:
            raise http.client.HTTPException(reply.status)
        return page

    def wait_for_progress(self) -> None:
        count = len(self.acknowledged) + 20
        try:
            wait_for("the site to answer", lambda: len(self.acknowledged) >= count, 600)
        except AssertionError as error:
            error.add_note(f"The last failures: {self.failures[-5:]}")
            raise

    def longest_pause(self, since: float) -> float:
        times = list(self.acknowledged.values())
        return max(later - sooner for sooner, later in itertools.pairwise(times) if later > since)


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    with machines.cluster(tmp_path_factory.mktemp("readme"), DebianNode) as made:
        on_each(made.nodes, Node.boot)
        yield made
        for node in made.running:
            with suppress(CommandError):
                node.save_journal()


@pytest.fixture(scope="module")
def outside(cluster):
    with internet.servers(cluster, FLOATING) as made:
        yield made


@pytest.fixture(scope="module")
def first(cluster, outside):
    """The first machine, with a checkout and with ssh access to the others. All know the test's names and CA."""
    first, *others = cluster.nodes
    hosts = f"{internet.ADDRESS} {internet.NAME}\n{FLOATING} {SITE}\n"
    hosts += "".join(f"{node.address} {node}\n" for node in cluster.nodes)
    for node in cluster.nodes:
        assert node.run("command -v docker swarmpy haproxy || true") == ""
        node.run(f"echo '{hosts}' >>/etc/hosts && cp {HOST_FILES}{outside.ca.ca_file} {CA_FILE}")
    on_each(cluster.nodes, lambda node: node.run("update-ca-certificates", 600))
    key = first.run("ssh-keygen -qt ed25519 -N '' -f ~/.ssh/id_ed25519 && cat ~/.ssh/id_ed25519.pub")
    for node in others:
        node.run(ADD_ADMIN.format(key=shlex.quote(key)))
        first.run(f"ssh -o StrictHostKeyChecking=accept-new admin@{node} true")
    copy_project(cluster.directory / "swarmpy")
    first.run(f"cp -r {HOST_FILES}{cluster.directory}/swarmpy /root/", 600)
    return first


@pytest.fixture(scope="module")
def visitor(cluster, outside):
    made = Visitor(cluster, outside.site_root)
    made.start()
    yield made
    made.stopping.set()
    made.join()


def fill_registry(cluster: Cluster, node: Node) -> None:
    """Push the images with a node's Engine, which does not keep them."""
    base_images.build_missing()
    (cluster.directory / "image.tar").write_bytes(postgres.archive(POSTGRES))
    for archive in (cluster.directory / "image.tar", base_images.PYTHON.archive):
        node.run(f"docker load -i {HOST_FILES}{archive}", 600)
    node.run(f"docker tag python:3.11 {PYTHON} && docker push {PYTHON} && docker push {POSTGRES}", 600)
    node.run(f"docker rmi python:3.11 {PYTHON} {POSTGRES}")


def await_all_well(node: Node) -> None:
    wait_for("`swarmpy status` to report no problem", lambda: node.run("sleep 5; swarmpy status"), 900)


def roles(node: Node) -> list[str]:
    found = node.run("docker ps --format '{{.Label \"com.docker.swarm.service.name\"}}'").split()
    if node.run(f"ip -o address show to {FLOATING}"):
        found.append("address")
    if node.api(f"/nodes/{node}")["ManagerStatus"].get("Leader"):
        found.append("leader")
    return found


def test_take_three_machines(cluster, first):
    for command in commands(0):
        enter(first, command)
    statuses = first.run("swarmpy node ls --format '{{.Status}} {{.ManagerStatus}}'").splitlines()
    assert sorted(statuses) == ["Ready Leader", "Ready Reachable", "Ready Reachable"]
    wait_for("a node to hold the address", lambda: any("address" in roles(node) for node in cluster.nodes))


def test_follow_the_repository(cluster, first, outside):
    fill_registry(cluster, first)
    [compose] = re.findall(r"```yaml\n(.*?)```", story(), re.DOTALL)
    outside.project.push("Open", {"compose.yaml": compose, "Dockerfile": DOCKERFILE, "shop.py": APPLICATION})
    first.run("echo POSTGRES_PASSWORD=for-tests-only >/root/swarmpy/prod.env")
    [follow] = commands(1)
    [key] = re.findall(r"^ssh-ed25519 .*", enter(first, follow, status=1), re.MULTILINE)
    outside.project.authorized_keys.write_text(key)
    enter(first, follow)


def test_site_is_served_over_https_only(first, visitor):
    visitor.wait_for_progress()
    await_all_well(first)
    assert not first.api("/services/shop_web")["Endpoint"].get("Ports")


def test_push_fails_no_request(first, outside, visitor):
    visitor.failures.clear()
    outside.project.push("Change the page", {"shop.py": APPLICATION.replace("first", "second")})
    wait_for("the commit to be served", lambda: visitor.page == b"second", 600)
    visitor.wait_for_progress()
    await_all_well(first)
    assert visitor.failures == []


def test_pull_each_plug(cluster, visitor):
    status, explain = commands(2)
    remaining = list(cluster.nodes)
    while remaining:
        victim = max(remaining, key=lambda node: "shop_db" in roles(node))
        remaining.remove(victim)
        survivor = next(node for node in cluster.nodes if node is not victim)
        lost = roles(victim)
        struck = time.monotonic()
        with victim.powered_off():
            visitor.wait_for_progress()
            acknowledged = set(visitor.acknowledged)
            rows = survivor.run("swarmpy exec shop_db psql -U postgres -Atc 'TABLE visits'").split()
            assert acknowledged <= set(rows)
            print(
                f"\n{victim} {lost}: outage {visitor.longest_pause(struck):.1f} s, {len(acknowledged)} rows"
            )
            report = enter(survivor, status, status=1)
            assert f"{victim}: Down" in report
            assert "More errors since release" not in report
        await_all_well(survivor)
    enter(cluster.nodes[0], status)
    timeline = enter(cluster.nodes[0], explain)
    for node in cluster.nodes:
        assert re.search(rf"{node} +node went down", timeline)
    for expected in ("Change the page", "shop_data", FLOATING):
        assert expected in timeline
