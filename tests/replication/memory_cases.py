"""The Django site serves, with default settings, while another stack exhausts a node's memory.

Run by `make test-replication`. These kernels have no swap and no PSI. Each node leaves a trace in out/memory.log.
User-mode Linux kills a process whose scattered pages exceed the host's `vm.max_map_count`, which can be at 256 MiB.
So no process here maps that much.
"""

import json
import re
import shlex
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from swarmpy.adapters.linux.netns import run_in_netns
from swarmpy.model import status_text
from tests import postgres, webhook
from tests.applications import base_images, catalog
from tests.features.git.server import Project
from tests.replication import cluster as machines
from tests.replication.cluster import Cluster, Node, on_each, wait_for
from tests.replication.site_cases import STACK, primary_of, request

pytestmark = [
    pytest.mark.root,
    pytest.mark.uml,
    pytest.mark.drbd,
    pytest.mark.postgres,
    pytest.mark.timeout(1500),
]

HOST = "10.78.0.254"
"""The test's own address in the nodes' private network."""
WORKERS = ["sh", "-c", "while true; do dd if=/dev/zero bs=25M count=1 | sleep 999 & sleep 0.5; done"]


def leak(mebibytes: int, pause: float, *, at_once: int = 0) -> list[str]:
    """Return a command that takes `at_once` MiB of shared memory, and `mebibytes` more after each pause."""
    program = f"""
import os, time
file, chunk = os.memfd_create("leak"), bytes(1 << 20)
for size in [{at_once}] + [{mebibytes}] * 9999:
    for _ in range(size):
        os.write(file, chunk)
    time.sleep({pause})
"""
    return ["python", "-c", program]


def available(node: Node) -> int:
    """Return the node's available memory in MiB."""
    return int(node.run("grep MemAvailable /proc/meminfo").split()[1]) >> 10


def leader(cluster: Cluster) -> Node:
    [name] = [
        item["Description"]["Hostname"]
        for item in cluster.nodes[0].api("/nodes")
        if item["ManagerStatus"].get("Leader")
    ]
    return cluster.nodes[machines.NAMES.index(name)]


def another(cluster: Cluster, node: Node) -> Node:
    """Return a node on which the CLI does not add to the shortage of `node`."""
    return next(other for other in cluster.nodes if other is not node)


def tasks(node: Node, service: str) -> list[dict]:
    found = node.api(f'/tasks?filters={{"service":["{service}"]}}')
    return sorted(found, key=lambda task: task["CreatedAt"])


def deploy(via: Node, stack: str, text: str) -> None:
    via.run(f"swarmpy stack deploy -d --resolve-image never -c - {stack} <<'END'\n{text}\nEND")


def on(node: Node, **settings: object) -> dict:
    return {"placement": {"constraints": [f"node.hostname=={node.name}"]}, **settings}


def start_hog(cluster: Cluster, node: Node, stack: str, command: list[str], restarts: int = 0) -> Node:
    """Deploy the service STACK_hog on `node`, and return the node to watch it from."""
    policy = {"max_attempts": restarts} if restarts else {"condition": "none"}
    settings = on(node, restart_policy=policy, update_config={"monitor": "5m"})
    hog = {"image": "python:3.11", "command": command, "deploy": settings}
    via = another(cluster, node)
    deploy(via, stack, json.dumps({"services": {"hog": hog}}))
    return via


def wait_for_kills(via: Node, service: str, count: int = 1) -> None:
    def errors() -> list[str]:
        return [task["Status"]["Err"] for task in tasks(via, service) if task["Status"]["State"] == "failed"]

    wait_for(f"{service} to be killed", lambda: len(errors()) >= count, 240)
    print("", *errors(), sep="\n")
    assert all(map(status_text.guard_kill, errors()))


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    base_images.build_missing()
    with machines.cluster(tmp_path_factory.mktemp("memory")) as made:
        on_each(made.nodes, Node.boot)
        made.load(postgres.archive("postgres:15"))
        for image in (base_images.PYTHON, base_images.REDIS):
            made.load(image.archive.read_bytes())
        build = f"DOCKER_BUILDKIT=0 docker build --network none -t site {catalog.PROJECTS}/django && sync"
        on_each(made.nodes, lambda node: node.run(build, 300))
        made.form()
        deploy(made.nodes[0], "shop", STACK)
        for node in made.nodes:
            node.run(f"{sys.executable} -m tests.replication.memory_trace >/run/out/memory.log 2>&1 &")
        wait_for("the site", lambda: set(visit_all(made)) == {200}, 300)
        yield made


def visit_all(cluster: Cluster) -> list[int]:
    """Ask each node for the home page, which reads the database."""
    return [request(cluster, "/", address=node.control)[0] for node in cluster.nodes]


@pytest.fixture(scope="module")
def receiver(cluster):
    with webhook.serving(run_in_netns(cluster.namespace, lambda: webhook.Webhook(HOST))) as server:
        cluster.nodes[0].run(f"swarmpy notify add --name ops {server.url}")
        yield server


@pytest.fixture(autouse=True)
def site_is_unharmed(cluster):
    """Send requests at a fixed rate through each node, so that a stall fails as many as it would in production."""
    first = cluster.nodes[0]
    stopping = threading.Event()
    replies = []

    def ask(node: Node) -> int:
        status, _ = request(cluster, "/", address=node.control)
        if status != 200:
            print(time.strftime("%T"), f"{node.name}: {status or 'no answer'}", flush=True)
        return status

    def visit() -> None:
        while not stopping.wait(1):
            replies.extend(pool.submit(ask, node) for node in cluster.nodes)

    def vitals() -> list:
        site = [task for name in ("db", "web", "redis") for task in tasks(first, f"shop_{name}")]
        kernel_kills = "dmesg | grep -c CONSTRAINT_NONE; cat /run/daemon.pid"
        return [
            [(task["ID"], task["Status"]["State"]) for task in site],
            [node.run(kernel_kills) for node in cluster.nodes],
            first.run("swarmpy events --since 1h --until 0s --filter type=node").count("state.new=down"),
        ]

    before = vitals()
    with ThreadPoolExecutor(32) as pool:
        pool.submit(visit)
        yield
        stopping.set()
    failed = sum(reply.result() != 200 for reply in replies)
    print(f"\n{failed} of {len(replies)} requests failed")
    assert vitals() == before
    assert failed < len(replies) / 100


def test_many_small_workers_beside_the_database_are_killed_together(cluster, receiver):
    node = primary_of(cluster, "shop_data")
    via = start_hog(cluster, node, "workers", WORKERS)
    wait_for_kills(via, "workers_hog")
    assert node.run("pgrep -c -f '[b]s=25M' || true") == "0\n"
    advice = "deploy: {resources: {limits: {memory: "
    assert advice in via.run("swarmpy service ps --no-trunc workers_hog")
    wait_for("the timeline", lambda: advice in via.run("swarmpy explain --since 1h workers_hog"), 30)
    wait_for("a notification", lambda: advice in str(receiver.messages), 60)


def test_a_fast_leak_on_the_leader_is_killed_and_restarted(cluster):
    via = start_hog(cluster, leader(cluster), "fast", leak(16, 0), restarts=1)
    wait_for_kills(via, "fast_hog", 2)
    wait_for("its release to fail", lambda: "failed" in via.run("swarmpy stack history fast"), 20)


def test_a_slow_leak_on_the_leader_is_reported_and_then_killed(cluster):
    node = leader(cluster)
    via = start_hog(cluster, node, "slow", leak(1, 0.7, at_once=available(node) - 170))
    wait_for("a problem", lambda: "slow_hog.1 grows fastest" in str(via.api("/swarmpy/v1/summary")))
    wait_for_kills(via, "slow_hog")


def test_a_steady_database_that_fills_a_node_survives_an_import_and_a_snapshot(cluster):
    node = max(cluster.nodes, key=available)
    via = another(cluster, node)
    buffers = available(node) - 190
    database = {
        "image": "postgres:15",
        "command": f"-c shared_buffers={buffers}MB -c bgwriter_lru_maxpages=0 -c autovacuum=off",
        "environment": {"POSTGRES_PASSWORD": "secret"},
        "volumes": [f"data:{postgres.DATA}"],
        "deploy": on(node),
    }
    deploy(via, "big", json.dumps({"services": {"db": database}, "volumes": {"data": {}}}))

    def query(sql: str) -> str:
        psql = "docker exec $(docker ps -qf name=big_db) psql -U postgres -Atc"
        return node.run(f"{psql} {shlex.quote(sql)}", 600)

    wait_for(
        "the database",
        lambda: query("CREATE UNLOGGED TABLE IF NOT EXISTS big (id int PRIMARY KEY, body text)"),
    )
    rows = 0
    while rows < buffers * 512 * 1.1:  # of 2 KiB each
        series = f"generate_series({rows + 1}, {rows + 80_000})"
        query(f"INSERT INTO big SELECT id, repeat(md5(id::text), 60) FROM {series} id")
        rows += 80_000
    print(f"\n{buffers} MiB of buffers on {node}, {available(node)} MiB available")
    cluster.configure_snapshots(via)
    via.run("swarmpy snapshot create", 600)
    assert int(query("SELECT max(id) FROM big")) == rows

    start_hog(cluster, node, "small", leak(4, 0.2))
    wait_for_kills(via, "small_hog")
    assert [task["Status"]["State"] for task in tasks(via, "big_db")] == ["running"]
    via.run("swarmpy stack rm big")
    wait_for("its memory to be free", lambda: available(node) > buffers)


@pytest.fixture(scope="module")
def project(cluster):
    """A repository that the stack `built` follows."""
    made = Project(cluster.directory / "git")
    via = cluster.nodes[0]
    via.run("swarmpy image push redis:7 && swarmpy grant add built image=redis", 300)
    compose = "services: {app: {build: ., deploy: {replicas: 0}}}"
    made.push("First", {"compose.yaml": compose, "Dockerfile": "FROM redis:7"})
    with made.served(HOST, 22, cluster.enter) as url:
        follow = f"swarmpy stack follow --interval 5s built {url}"
        made.authorized_keys.write_text(via.run(f"{follow} 2>&1 | grep ^ssh-ed25519"))
        via.run(follow, 300)
        yield made
        via.run("swarmpy stack unfollow built")


def wait_for_build(cluster: Cluster, commit: str, pattern: str) -> re.Match:
    """Wait until the log or the reason of a commit's build has the pattern."""

    def search() -> re.Match | None:
        path = "/swarmpy/v1/stacks/built/builds"
        numbers = [one["number"] for one in cluster.nodes[0].api(path)["builds"] if one["commit"] == commit]
        return re.search(pattern, str([cluster.nodes[0].api(f"{path}/{number}") for number in numbers]))

    return wait_for(f"a build to say {pattern}", search, 360)


def test_a_build_is_ended_before_the_task_that_grows_beside_it(cluster, project):
    step = "RUN dd if=/dev/zero bs=150M count=1 | sleep 600"
    commit = project.push("Wait", {"Dockerfile": f"FROM redis:7\n{step}"})
    name = wait_for_build(cluster, commit, r"on node (n\d).*Running in")[1]
    node = cluster.nodes[machines.NAMES.index(name)]
    via = start_hog(cluster, node, "beside", leak(4, 0.2, at_once=available(node) - 400))
    wait_for_build(cluster, commit, "ended to protect the services on its node")
    wait_for_kills(via, "beside_hog")
    log = (node.directory / "out/daemon.log").read_text()
    assert re.findall("(build ended|task killed) for lack", log)[-2:] == ["build ended", "task killed"]


def test_a_build_that_wants_more_than_a_node_has_fails_and_says_so(cluster, project):
    step = "RUN for i in $(seq 15); do dd if=/dev/zero bs=100M count=1 | sleep 40 & done; wait; false"
    commit = project.push("Too much", {"Dockerfile": f"FROM redis:7\n{step}"})
    wait_for_build(cluster, commit, "no node can spare enough")
