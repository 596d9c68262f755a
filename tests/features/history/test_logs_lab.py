"""Logs that outlast their task and their node, on real Engines and with default settings."""

import hashlib
import json
import re
import time
from pathlib import Path

import pytest

from tests.e2e.cluster import Cluster, wait_until
from tests.e2e.outsider import Outsider
from tests.e2e.private_labs import new_lab

pytestmark = pytest.mark.lab

COUNT = "i=0; while :; do i=$((i+1)); echo tick $i; usleep 100000; done"
STACK = """
services:
  app:
    image: registry:5000/web:1
    command: [sh, -c, "echo %s; exec sleep 1000"]
    stop_grace_period: 1ms
    deploy: {update_config: {monitor: 1ms}}
"""


def start(cluster: Cluster, name: str, script: str, *flags: str, node: str = "w1") -> None:
    placement = ("--constraint", f"node.hostname=={node}", "--stop-grace-period", "1ms")
    cluster.create(name, *placement, *flags, command=("sh", "-c", script))


def logs(cluster: Cluster, *args: str, node: str = "m1") -> str:
    return cluster.swarmpy("service", "logs", *args, node=node).stdout


def remove(cluster: Cluster, *names: str) -> None:
    cluster.swarmpy("service", "rm", *names)
    listing = ("ps", "-aq", "--filter", f"name={'|'.join(names)}")
    wait_until(lambda: not cluster.engine(*listing, node="w1").stdout, 60, "the containers are gone")


def ticks(text: str) -> int:
    """Return the number of the last line, after checking that each one up to it is there once."""
    numbers = list(map(int, re.findall(r"tick (\d+)", text)))
    assert numbers == list(range(1, len(numbers) + 1))
    return len(numbers)


def test_the_first_crash_is_found_after_the_service_is_gone(cluster: Cluster) -> None:
    script = "echo run >> /runs/all; echo Traceback $(wc -l < /runs/all) >&2; exit 1"
    cluster.exec_on("w1", "mkdir", "-p", "/run/crash-loop")
    start(
        cluster,
        "looping",
        script,
        "--restart-delay",
        "1ms",
        "--mount",
        "type=bind,src=/run/crash-loop,dst=/runs",
    )

    def crashes(*flags: str) -> list[int]:
        printed = cluster.swarmpy("service", "logs", *flags, "looping", check=False).stderr
        return list(
            map(int, re.findall(r"^looping\.1\.\w+@w1    \| Traceback (\d+)$", printed, re.MULTILINE))
        )

    wait_until(lambda: min(crashes(), default=0) > 1, 90, "the first task is gone")
    assert crashes("--since", "1h")[:3] == [1, 2, 3]
    remove(cluster, "looping")
    found = crashes("--grep", "Traceback")
    assert found == list(range(1, max(5, len(found)) + 1))
    cluster.swarmpy("system", "purge-logs", "looping")
    assert crashes("--since", "1h") == []


@pytest.mark.full
@pytest.mark.timeout(400)
def test_searches(tmp_path: Path, subtests: pytest.Subtests) -> None:
    """Not in the shared cluster, which keeps the logs of other tests' services with these names."""
    with new_lab("searches", workers=1) as cluster:
        with subtests.test("requests"):
            check_requests_outlast_their_route(cluster)
        with subtests.test("owners"):
            check_the_next_owner_of_a_name_reads_only_its_own(cluster, tmp_path)
        with subtests.test("output"):
            check_a_search_prints_what_the_engine_would(cluster)


def check_a_search_prints_what_the_engine_would(cluster: Cluster) -> None:
    script = r"printf 'one\ntwo \377 <b>\n'; echo same; echo same; exec sleep 1000"
    variants = {
        "plain": (),
        "tty": ("--tty",),
        "private": ("--log-history", "false"),
        "other": ("--log-driver", "local"),
    }
    for name, flags in variants.items():
        start(cluster, name, script.replace(r"\377", "") if name == "other" else script, *flags)
    start(cluster, "long", "printf '%016380dneedle%020000d\\n' 0 0; exec sleep 1000")
    for name in variants:
        cluster.wait_running(name, 1)
        flags = ("--raw", "-t") if name == "tty" else ("-t", "--details")
        assert logs(cluster, *flags, "--since", "1h", name) == logs(cluster, *flags, name) != ""
    assert logs(cluster, "--raw", "--tail", "1", "--grep", "o", "plain") == "two \ufffd <b>\n"
    assert logs(cluster, "--until", "1h", "plain") == ""
    assert len(logs(cluster, "--raw", "--grep", "needle", "long")) == 36387
    for name, warned in (("plain", False), ("private", True), ("other", True)):
        assert ("not kept" in cluster.swarmpy("service", "logs", "--since", "1h", name).stderr) is warned
    remove(cluster, *variants)
    for name in ("private", "other"):
        done = cluster.swarmpy("service", "logs", "--since", "1h", name, check=False)
        assert (done.returncode, done.stdout) == (1, "")
        assert f"no such task or service: {name}" in done.stderr
    assert cluster.swarmpy("system", "purge-logs", "plian", check=False).returncode == 1

    start(cluster, "followed", COUNT)
    cluster.wait_running("followed", 1)
    end = str(int(time.time()) + 5)
    assert (
        ticks(logs(cluster, "-f", "--until", end, "followed"))
        == ticks(logs(cluster, "--until", end, "followed"))
        > 0
    )


def check_requests_outlast_their_route(cluster: Cluster) -> None:
    cluster.create("visited", "--route", "kept.test,tls=off", "--stop-grace-period", "1ms")
    address = cluster.lab.node("w1").address

    def get(path: str) -> str:
        curl = ("curl", "-s", "--noproxy", "*", "-H", "Host: kept.test", f"http://{address}{path}")
        return cluster.exec_on("c1", *curl, check=False).stdout

    def requests(*flags: str) -> list[dict]:
        printed = cluster.swarmpy("route", "logs", "--format", "json", *flags, "visited").stdout
        return list(map(json.loads, printed.splitlines()))

    wait_until(lambda: "version=1" in get("/"), 60, "the route serves")
    get("/page/[1-20]")
    present = [one for one in requests() if "page" in one["Path"]]
    assert len(present) == 20
    assert sorted(requests("--grep", "GET kept.test/page"), key=str) == sorted(present, key=str)
    assert len(requests("-f", "--grep", "page", "--until", str(int(time.time()) + 3))) == 20
    cluster.swarmpy("service", "rm", "visited")
    assert sorted(requests("--grep", "page"), key=str) == sorted(present, key=str)
    assert len(requests("--since", "1h", "--tail", "2")) == 2


def check_the_next_owner_of_a_name_reads_only_its_own(cluster: Cluster, tmp_path: Path) -> None:
    cluster.swarmpy("swarm", "update", "--api-port", "2376")

    def deploy_as(name: str) -> Outsider:
        token = cluster.swarmpy("user", "create", "--role", "deployer", "--stack", "reused", name).stdout
        user = Outsider(cluster, tmp_path, token.strip(), "m1")
        cluster.swarmpy("stack", "deploy", "-c", "-", "reused", stdin=STACK % f"{name}-secret")
        cluster.wait_running("reused_app", 1)
        return user

    search = ("stack", "logs", "--raw", "--grep", "secret", "reused", "app")
    first = deploy_as("first")
    cluster.swarmpy("stack", "rm", "--detach=false", "reused")
    assert first.swarmpy(*search).stdout == "first-secret\n"
    second = deploy_as("second")
    assert second.swarmpy(*search).stdout == "second-secret\n"
    assert cluster.swarmpy(*search).stdout == "first-secret\nsecond-secret\n"
    assert "needs the role admin" in second.swarmpy("system", "purge-logs", "reused", code=1).stderr


@pytest.fixture
def managers_and_worker():
    with new_lab("lines", managers=3, workers=1) as cluster:
        yield cluster


@pytest.mark.full
def test_lines_outlast_a_lost_node_and_a_change_of_leader(managers_and_worker: Cluster) -> None:
    cluster = managers_and_worker
    leader = cluster.leader()
    other = next(name for name in cluster.managers if name != leader)
    start(cluster, "on-worker", COUNT)
    start(cluster, "on-leader", COUNT, node=leader)
    cluster.wait_running("on-worker", 1)
    with cluster.long_heartbeat_period():
        cluster.kill("w1", "daemon")
        cluster.start("w1", "daemon")

    def lose(node: str, service: str) -> None:
        time.sleep(5)
        lost_at = time.time()
        cluster.kill(node, "node")
        status = ("node", "inspect", "--format", "{{.Status.State}}", node)
        wait_until(
            lambda: "down" in cluster.swarmpy(*status, node=other, check=False).stdout, 90, "it is down"
        )
        done = cluster.swarmpy("service", "logs", "-t", "--since", "1h", service, node=other, check=False)
        print(f"lost at {lost_at % 60:.2f}", done.stdout[-100:], done.stderr)
        assert f"Warning: node {node} is down" in done.stderr
        assert ticks(done.stdout) > 20

    lose("w1", "on-worker")
    cluster.swarmpy("node", "rm", "--force", "w1")
    before = logs(cluster, "--since", "1h", "on-worker")
    assert "@w1 " in before
    lose(leader, "on-leader")
    purged = cluster.swarmpy("system", "purge-logs", "on-leader", node=other, check=False)
    assert (purged.returncode, f"node {leader} is down" in purged.stderr) == (1, True)
    cluster.swarmpy("service", "rm", "on-leader", node=other)
    cluster.start(leader, "node")
    wait_until(lambda: cluster.nodes(other)[leader]["Status"] == "Ready", 60, "the manager is back")
    assert logs(cluster, "--since", "1h", "on-worker", node=other) == before
    assert cluster.swarmpy("service", "logs", "--since", "1h", "on-leader", check=False).stdout == ""


@pytest.fixture
def managers():
    with new_lab("history", managers=3, workers=0) as cluster:
        yield cluster


@pytest.mark.full
@pytest.mark.timeout(400)
def test_removing_two_of_three_managers_names_the_history_that_is_lost(managers: Cluster) -> None:
    cluster = managers
    ids = {name: row["ID"] for name, row in cluster.nodes().items()}
    holder, last = sorted(
        ("m1", "m3"), key=lambda one: hashlib.sha256((ids["m2"] + ids[one]).encode()).digest()
    )
    leaving = ("m2", holder)

    def said(*args: str, node: str = last) -> str:
        text = cluster.swarmpy(*args, node=node).stderr
        print("$", *args, "\n", text)
        return text

    def is_kept(name: str) -> bool:
        search = ("service", "logs", "-t", "--since", "7d", "--grep", "error: card", f"on-{name}")
        return "card" in cluster.swarmpy(*search, node=last, check=False).stdout

    for name in leaving:
        start(cluster, f"on-{name}", r"printf '\033[31merror\033[0m: card\n'; exec sleep 1000", node=name)
    for name in leaving:
        cluster.wait_running(f"on-{name}", 1)
    wait_until(lambda: all(map(is_kept, leaving)), 20, "the lines are recorded")
    drain = ("node", "update", "--availability", "drain")
    assert "log line" not in said(*drain, "m2")
    wait_until(lambda: "1 log line of node m2 (on-m2; " in said(*drain, holder), 20, "the copy is named")
    for refused in (("leave",), ("node", "rm", holder)):
        assert cluster.swarmpy(*refused, node=holder, check=False).stderr.startswith("Error")
    demoted = said("node", "demote", *leaving)
    assert "service logs -t --since 7d" in demoted
    wait_until(
        lambda: not any(cluster.nodes(last)[name]["ManagerStatus"] for name in leaving),
        60,
        "they are workers",
    )
    assert all(map(is_kept, leaving))
    for name in leaving:
        left = said("leave", "--force", node=name)
        wait_until(lambda name=name: cluster.nodes(last)[name]["Status"] == "Down", 60, "it is down")
        removed = said("node", "rm", name)
        loss = f"loses 1 log line (on-{name}; "
        assert {loss in demoted, loss in left, "services: none" in removed} == {not is_kept(name)}
    assert not is_kept("m2")
