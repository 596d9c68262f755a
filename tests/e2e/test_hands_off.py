"""What keeps running: a site's only task while its daemon is away, and all tasks while repairs are paused.

With `pytest -s`, the tests print the failed requests and what an operator sees.
"""

import json
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from swarmpy.lab import lab as labs
from tests.e2e.cluster import WEB_1, WEB_2, Cluster, wait_until
from tests.e2e.traffic import traffic

pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.destructive, pytest.mark.timeout(600)]
COMPOSE = """
services:
  web:
    build: .
    environment: {{EDITION: "{edition}"}}
    volumes: [data:/data]
    x-routes: ["shop.test,port=80,tls=off"]
    deploy:
      placement: {{constraints: [node.role==worker]}}
      labels: {{io.swarmpy.release-snapshot: optional}}  # or a new image is refused while the daemon is away
volumes: {{data: }}
"""
BREAK = 'sed -i "1a STATUS=500" /www/cgi-bin/index.cgi'


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    name = f"hands-{os.getpid()}"
    made = Cluster(labs.up(name, print, managers=1, workers=2, owned=True))
    try:
        yield made
    finally:
        labs.down(name, print)


@pytest.fixture(autouse=True)
def without_services(cluster: Cluster) -> None:
    """`status` covers the whole cluster, so an earlier case's services would show in it."""
    cluster.reset()


def shown(cluster: Cluster, *words: str) -> str:
    """Return a command's output on one line."""
    text = cluster.swarmpy(*words, check=False).stdout
    print(text)
    return " ".join(text.split())


def wait_for(cluster: Cluster, phrase: str, *words: str, seconds: float = 60) -> str:
    def is_there() -> bool:
        return phrase in " ".join(cluster.swarmpy(*words, check=False).stdout.split())

    wait_until(is_there, seconds, f"{words[0]} says {phrase!r}")
    return shown(cluster, *words)


def page(cluster: Cluster, host: str) -> str:
    words = ["curl", "-sf", "--noproxy", "*", "-m", "5", "-H", f"Host: {host}", "http://m1/"]
    return labs.run_on_node(cluster.lab, "c1", words).stdout


@contextmanager
def without_daemon(cluster: Cluster, node: str) -> Iterator[None]:
    cluster.kill(node, "daemon")
    try:
        yield
    finally:
        cluster.start(node, "daemon")
    wait_until(lambda: cluster.nodes()[node]["Status"] == "Ready", 90, f"{node} is back")


def test_the_only_task_serves_through_deployments_while_its_daemon_is_away(cluster, tmp_path):
    def deploy(image: str, edition: int, *flags: str) -> int:
        (tmp_path / "Dockerfile").write_text(f"FROM {image}\nLABEL site=shop\n")
        (tmp_path / "compose.yaml").write_text(COMPOSE.format(edition=edition))
        words = ["stack", "deploy", "--build", "-c", str(tmp_path / "compose.yaml"), *flags, "shop"]
        done = cluster.swarmpy(*words, check=False, seconds=240)
        print(done.stdout, done.stderr)
        return done.returncode

    assert deploy(WEB_1, 1) == 0
    wait_until(lambda: page(cluster, "shop.test"), 60, "the site serves")
    [home] = (task["Node"] for task in cluster.tasks("shop_web"))
    before = cluster.containers("shop_web", home)
    cluster.swarmpy("exec", "shop_web", "sh", "-c", "echo kept > /data/file")
    with without_daemon(cluster, home), traffic(cluster, "m1:80", rate=5, host="shop.test") as sent:
        wait_until(lambda: cluster.nodes()[home]["Status"] != "Ready", 30, "the daemon is missed")
        cluster.swarmpy("service", "update", "-d", "--env-add", "EDITION=2", "shop_web")
        wait_for(cluster, "Unsupervised", "status")
        assert deploy(WEB_2, 9, "--atomic") == 1  # as a push does, it rolls back
        assert deploy(WEB_2, 3, "--detach") == 0
        time.sleep(15)
        status = shown(cluster, "status")
        told = (
            status
            + shown(cluster, "explain", "shop_web")
            + shown(cluster, "service", "ps", "--no-trunc", "shop_web")
        )
        assert cluster.containers("shop_web", home) == before
    print(sent.result)
    sent.assert_no_failures(min_requests=20)
    assert "Unsupervised" in status
    assert not [text for text in ("othing serves", "(down)", "volume rm", "node rm") if text in told]
    wait_until(lambda: "version=2" in page(cluster, "shop.test"), 180, "the new version serves")
    assert (
        cluster.swarmpy("exec", "shop_web", "sh", "-c", "echo $EDITION; cat /data/file").stdout == "3\nkept\n"
    )
    wait_for(cluster, "Services 1 of 1 up", "status")
    shown(cluster, "stack", "history", "shop")


def test_an_only_replica_without_its_daemon_serves_while_its_replacement_starts(cluster):
    slow = ("--health-cmd", "test $(cut -d. -f1 /proc/uptime) -gt $(($(cat /born) + 15))")
    checks = ("--health-interval", "1s", "--health-start-period", "60s", "--entrypoint", "sh")
    placed = ("--route", "news.test,port=80,tls=off,hold-timeout=0", "--constraint", "node.role==worker")
    command = ("-c", "cut -d. -f1 /proc/uptime > /born; exec httpd -f -p 80 -h /www")
    cluster.create("news", *slow, *checks, *placed, "--stop-grace-period", "1s", command=command)
    [old] = cluster.wait_running("news", 1, seconds=90)
    wait_until(lambda: page(cluster, "news.test"), 60, "the site serves")
    with traffic(cluster, "m1:80", rate=5, host="news.test") as sent, without_daemon(cluster, old["Node"]):
        wait_until(lambda: cluster.tasks("news", state="Starting"), 90, "the replacement starts")
        [new] = cluster.wait_running("news", 1, seconds=90)
    print(sent.result)
    sent.assert_no_failures(min_requests=50)
    assert new["Node"] != old["Node"]
    wait_until(lambda: not cluster.container_ids("news", old["Node"]), 60, "the old task stops")


def test_a_pause_withholds_repairs_until_it_ends(cluster):
    def task_ids(service: str) -> set[str]:
        return {task["ID"] for task in cluster.tasks(service)}

    cluster.create(
        "blog", "--route", "blog.test,tls=off", "--replicas", "3", "--constraint", "node.hostname==m1"
    )
    cluster.create("mail", "--constraint", "node.role==worker")
    [home] = (task["Node"] for task in cluster.wait_running("mail", 1, seconds=90))
    sick, crashing, _ = sorted(task["ID"] for task in cluster.wait_running("blog", 3, seconds=90))
    mail = cluster.containers("mail", home)
    cluster.swarmpy("swarm", "update", "--pause-repairs", "1h")
    assert "Paused no repair stops or moves" in shown(cluster, "status")
    cluster.swarmpy("exec", crashing, "kill", "1", check=False)
    wait_until(lambda: len(task_ids("blog") - {crashing}) == 3, 60, "the task that exited is replaced")
    with traffic(cluster, "m1:80", rate=10, host="blog.test"):
        cluster.swarmpy("exec", sick, "sh", "-c", BREAK)
        with without_daemon(cluster, home):
            wait_for(cluster, "but its machine answers", "explain", "--since", "1h", "mail")
            assert len(cluster.swarmpy("service", "ps", "-q", "mail").stdout.split()) == 1
        wait_for(cluster, "because repairs are paused", "explain", "--since", "1h", "blog", seconds=180)
        with traffic(cluster, "m1:80", rate=10, host="blog.test") as steered:
            assert "not replaced while repairs are paused" in shown(cluster, "status")
            time.sleep(10)
        steered.assert_no_failures(min_requests=20)
        assert (sick in task_ids("blog"), cluster.containers("mail", home)) == (True, mail)
        cluster.swarmpy("swarm", "update", "--pause-repairs", "5s")
        print(wait_until(lambda: sick not in task_ids("blog"), 90, "the failing task is replaced"), "s")
    report = json.loads(cluster.swarmpy("status", "--format", "json", check=False).stdout)
    assert "repair-pause" not in [one["kind"] for one in report["problems"]]
    assert shown(cluster, "explain", "--since", "1h").count("because repairs are paused") >= 2
