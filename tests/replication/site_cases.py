"""A Django site with default settings and replicated volumes, through the loss of each of its nodes.

Run by `make test-replication`. The site keeps its database connections, and never calls fsync on an upload.
Its visitor knows only a floating address.
"""

import http.client
import itertools
import socket
import threading
import time
from functools import partial

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from tests import postgres
from tests.applications import base_images, catalog
from tests.replication import cluster as machines
from tests.replication.cluster import Cluster, Node, on_each, wait_for

pytestmark = [
    pytest.mark.root,
    pytest.mark.uml,
    pytest.mark.drbd,
    pytest.mark.keepalived,
    pytest.mark.postgres,
    pytest.mark.timeout(1500),
]

ADDRESS = "10.78.0.100"
"""On the network where a node that is cut off still gets requests, so it has to give the address up."""
FLUSH_SECONDS = 0.3
"""An upload that is acknowledged this close to a fault may still be on its way to the other copy."""
STACK = """
services:
  web:
    image: site
    command: sh -c "python manage.py migrate && exec gunicorn app.asgi -k uvicorn.workers.UvicornWorker -t 120 -b :8000"
    x-routes: ["shop.test,port=8000,tls=off"]
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ["media:/app/media"]
  redis:
    image: redis:7
    volumes: ["queue:/data"]
  db:
    image: postgres:15
    environment: {POSTGRES_PASSWORD: secret}
    volumes: ["data:/var/lib/postgresql/data"]
volumes:
  media: {x-replicated: {size: 64M}}
  queue: {x-replicated: {size: 64M}}
  data: {x-replicated: {size: 256M}}
"""


def request(
    cluster: Cluster, path: str, body: bytes | None = None, *, address: str = ADDRESS
) -> tuple[int, bytes]:
    """Return the status and the body, or the status 0 if there is no answer."""
    connection = http.client.HTTPConnection("shop.test")
    connection.sock = run_in_netns(cluster.namespace, socket.socket)
    connection.sock.settimeout(5)
    try:
        connection.sock.connect((address, 80))
        connection.request("GET" if body is None else "POST", path, body)
        reply = connection.getresponse()
        return reply.status, reply.read()
    except OSError, http.client.HTTPException:
        return 0, b""
    finally:
        connection.close()


class Visitor(threading.Thread):
    """Uploads files through the floating address, one at a time."""

    def __init__(self, cluster: Cluster) -> None:
        super().__init__()
        self.acknowledged: dict[str, float] = {}
        self.checked: set[str] = set()
        self.stopping = threading.Event()
        self._cluster = cluster

    def run(self) -> None:
        for number in itertools.count():
            if self.stopping.wait(0.2):
                return
            key = f"note-{number}"
            if request(self._cluster, f"/notes/{key}", content(key))[0] == 201:
                self.acknowledged[key] = time.monotonic()

    def wait_for_progress(self) -> None:
        count = len(self.acknowledged) + 10
        wait_for("uploads to be acknowledged", lambda: len(self.acknowledged) >= count, 300)


def content(key: str) -> bytes:
    return key.encode() * 1000


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    base_images.build_missing()
    with machines.cluster(tmp_path_factory.mktemp("site")) as made:
        on_each(made.nodes, Node.boot)
        made.load(postgres.archive("postgres:15"))
        for image in (base_images.PYTHON, base_images.REDIS):
            made.load(image.archive.read_bytes())
        build = f"DOCKER_BUILDKIT=0 docker build --network none -t site {catalog.PROJECTS}/django && sync"
        on_each(made.nodes, lambda node: node.run(build, 300))
        made.form()
        deploy = "swarmpy stack deploy -d --resolve-image never -c /run/stack.yml shop"
        made.nodes[0].run(f"cat >/run/stack.yml <<'END'{STACK}END\n{deploy}")
        made.nodes[0].run(f"swarmpy address add --constraint node.labels.edge!=no {ADDRESS}")
        yield made


@pytest.fixture(scope="module")
def visitor(cluster):
    made = Visitor(cluster)
    made.start()
    yield made
    made.stopping.set()
    made.join()


def primary_of(cluster: Cluster, volume: str) -> Node:
    """Wait until every volume has two current copies, and return the node that serves this one."""

    def listing() -> list[dict]:
        rows = [row for row in cluster.nodes[0].api("/swarmpy/v1/volumes")["volumes"] if row["replica"]]
        return rows if [row["replica"]["state"] for row in rows] == ["current"] * 6 else []

    wait_for("two current copies of each volume", listing, 300)
    mounted = f"mountpoint /var/lib/docker/volumes/{volume}/_data || true"
    [node] = [node for node in cluster.nodes if "is a mountpoint" in node.run(mounted)]
    return node


def holders(nodes: list[Node]) -> list[Node]:
    return [node for node in nodes if node.run(f"ip -o address show to {ADDRESS}")]


def give_address_to(cluster: Cluster, chosen: Node) -> None:
    """Make a node the holder, and wait until the others stand by."""

    def label_others(value: str) -> None:
        for node in cluster.nodes:
            if node is not chosen:
                chosen.run(f"swarmpy node update --label-add edge={value} {node.name}")

    def states() -> list[str]:
        members = chosen.api(f"/swarmpy/v1/addresses/{ADDRESS}")["members"]
        return sorted(member["state"] for member in members if member["health"] == "ok")

    if holders(cluster.nodes) != [chosen]:
        label_others("no")
        wait_for(f"{chosen} to take the address", lambda: holders(cluster.nodes) == [chosen])
        label_others("yes")
    wait_for("two standbys", lambda: states() == ["holder", "standby", "standby"])
    assert holders(cluster.nodes) == [chosen]


def check_uploads(cluster: Cluster, visitor: Visitor, struck: float) -> str:
    """Read back what was acknowledged since the last check, and describe the outage."""
    acknowledged = visitor.acknowledged.copy()
    times = {key: at - struck for key, at in acknowledged.items() if key not in visitor.checked}
    visitor.checked |= times.keys()
    replies = {key: request(cluster, f"/notes/{key}") for key in times}
    assert [key for key, (status, _) in replies.items() if status == 404] == [], "committed rows are lost"
    lost = {key: times[key] for key, reply in replies.items() if reply != (200, content(key))}
    assert {key: offset for key, offset in lost.items() if abs(offset) > FLUSH_SECONDS} == {}
    pause = max(later - sooner for sooner, later in itertools.pairwise(sorted(times.values())) if later > 0)
    return f"outage {pause:.1f} s, {len(times)} uploads, files lost: {lost}"


@pytest.mark.parametrize("fault", [Node.powered_off, Node.cut_off])
def test_site_returns_by_itself_when_each_node_fails_with_the_address(cluster, visitor, fault):
    remaining = list(cluster.nodes)
    while remaining:
        visitor.wait_for_progress()
        primaries = {name: primary_of(cluster, f"shop_{name}") for name in ("data", "media", "queue")}
        victim = primaries["data"] if primaries["data"] in remaining else remaining[0]
        remaining.remove(victim)
        survivors = [node for node in cluster.nodes if node is not victim]
        give_address_to(cluster, victim)
        roles = [name for name, node in primaries.items() if node is victim]
        if victim.api(f"/nodes/{victim.name}")["ManagerStatus"].get("Leader"):
            roles.append("leader")
        visitor.wait_for_progress()
        with fault(victim):
            struck = time.monotonic()
            wait_for("the address to move", partial(holders, survivors))
            moved = time.monotonic() - struck
            visitor.wait_for_progress()
            outcome = check_uploads(cluster, visitor, struck)
            print(f"\n{victim} {roles} {fault.__name__}: moved within {moved:.1f} s, {outcome}", flush=True)
        cluster.wait_ready()
        visitor.wait_for_progress()
        assert holders([victim]) == [], "the address has moved back"
