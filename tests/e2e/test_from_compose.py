"""Projects that were written for `docker compose`, run by Compose itself and on three nodes."""

import json
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from tests import postgres
from tests.e2e.cluster import WEB_1, Cluster, wait_until
from tests.e2e.stacks import deploy as deploy_document
from tests.e2e.stacks import nodes_of, shell

pytestmark = [pytest.mark.lab, pytest.mark.debian13, pytest.mark.timeout(900)]

SAMPLE = Path(__file__).parents[2] / "deploy/stacks/from-compose"
BUSYBOX = "registry:5000/busybox"
KEYS = f"""
services:
  app:
    image: {BUSYBOX}
    command: sleep 1000
    stop_signal: SIGKILL
    read_only: true
    mem_limit: 32m
"""
NEWLY_APPLIED = """
    tmpfs: [/tmp, "/run:size=1m,mode=750,exec,uid=7"]
    dns_opt: ["attempts:4"]
    group_add: ["44"]
    security_opt: ["no-new-privileges:true"]
    memswap_limit: 48m
    cpu_quota: 50000
    restart: "no"
"""
NAMES = f"""
x-idle: &idle
  image: {BUSYBOX}
  command: httpd -f
  stop_signal: SIGKILL
  deploy: {{update_config: {{monitor: 1s}}}}
services:
  db: {{<<: *idle, container_name: shop-db, expose: [80], platform: "linux/%s"}}
  web: {{<<: *idle, container_name: shop-web, links: ["db:database"], depends_on: [db]}}
"""
LOOKUPS = (
    "for name in db shop-db database shop-web absent; do nc -w 2 $name 80 </dev/null && echo $name; done; :"
)
PROBE = """
grep -E ' /(tmp|run) ' /proc/mounts | sort; stat -c '%a %u' /tmp /run; touch /tmp/file
grep -o attempts:4 /etc/resolv.conf; grep -E 'Groups|NoNewPrivs' /proc/self/status
"""


@contextmanager
def compose_up(cluster: Cluster, file: Path) -> Iterator[tuple[str, ...]]:
    """Run a project with Compose on m1's Engine. Yields the start of a command line for it."""
    words = ("compose", "-p", "local", "-f", str(file))
    try:
        cluster.engine(*words, "up", "--build", "--detach", node="m1", seconds=300)
        yield words
    finally:
        cluster.engine(*words, "down", "--volumes", node="m1")


def page(cluster: Cluster, node: str) -> str:
    words = ["timeout", "5", "busybox", "wget", "-qO-", f"http://{cluster.lab.node(node).address}:8083/"]
    return cluster.exec_on("m1", *words, check=False).stdout


def task_ids(cluster: Cluster, service: str) -> list[str]:
    return cluster.swarmpy("service", "ps", "-q", service).stdout.split()


def running_ids(cluster: Cluster, *services: str) -> list[str]:
    """Leave out the task history, which the leader trims in its own time."""
    return [row["ID"] for service in services for row in cluster.tasks(service)]


@pytest.fixture
def sample(debian13_cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy of the sample's Compose file, with the lab's images."""
    monkeypatch.setenv("POSTGRES_IMAGE", postgres.push(debian13_cluster))
    monkeypatch.setenv("BUSYBOX_IMAGE", BUSYBOX)
    monkeypatch.setenv("POSTGRES_PASSWORD", "example")
    project = shutil.copytree(SAMPLE, tmp_path / "project")
    # A bind mount keeps the mode that the file has in the clone, and the application is not root.
    (project / "site.conf").chmod(0o644)
    return project / "compose.yaml"


@pytest.mark.postgres
@pytest.mark.full
def test_the_sample_runs_with_compose_and_on_three_nodes(debian13_cluster: Cluster, sample: Path) -> None:
    cluster = debian13_cluster
    with compose_up(cluster, sample):
        wait_until(lambda: page(cluster, "m1").startswith("Welcome, visitor "), 30, "Compose serves the page")

    deploy = ("stack", "deploy", "--build", "-c", str(sample), "visits")
    cluster.swarmpy(*deploy, seconds=300)
    pages = [page(cluster, node) for node in ("m1", "w1", "w2")]
    assert pages == [f"Welcome, visitor {number}\n" for number in (1, 2, 3)]
    (migration,) = task_ids(cluster, "visits_migrate")
    assert "Stack visits is up to date" in cluster.swarmpy(*deploy, seconds=300).stdout
    assert task_ids(cluster, "visits_migrate") == [migration]


@pytest.mark.full
@pytest.mark.postgres
def test_a_failed_migration_runs_once_and_holds_the_update(debian13_cluster: Cluster, sample: Path) -> None:
    cluster = debian13_cluster
    deploy = ("stack", "deploy", "--build", "-c", str(sample), "again")
    cluster.swarmpy(*deploy, seconds=300)
    web = task_ids(cluster, "again_web")

    sample.with_name("schema.sql").write_text("NOT SQL;")
    failed = cluster.swarmpy(*deploy, seconds=300, check=False)
    assert (failed.returncode, "service again_migrate failed" in failed.stderr) == (1, True)
    assert "the restart policy allows no further attempt" in failed.stderr
    assert (page(cluster, "w1"), task_ids(cluster, "again_web")) == ("Welcome, visitor 1\n", web)

    sample.with_name("schema.sql").write_text("SELECT setval('visits_id_seq', 100);")
    sample.with_name("site.conf").write_text("GREETING=Hello")
    cluster.swarmpy(*deploy, seconds=300)
    assert page(cluster, "w1") == "Hello, visitor 101\n"


@pytest.mark.full
def test_keys_have_the_effect_that_they_have_in_compose(debian13_cluster: Cluster, tmp_path: Path) -> None:
    """The service is first deployed without them, which is how 0.2.0 read the file."""
    cluster, file = debian13_cluster, tmp_path / "compose.yaml"
    deploy = ("stack", "deploy", "-c", str(file), "keys")

    def observed(container: str, node: str) -> tuple[str, list[Any]]:
        host = json.loads(cluster.engine("inspect", container, node=node).stdout)[0]["HostConfig"]
        limits = [host[key] for key in ("Memory", "MemorySwap", "CpuQuota")]
        return cluster.engine("exec", container, "sh", "-ec", PROBE, node=node).stdout, limits

    file.write_text(KEYS)
    cluster.swarmpy(*deploy)
    file.write_text(KEYS + NEWLY_APPLIED)
    assert "Updating service keys_app" in cluster.swarmpy(*deploy).stdout
    again = cluster.swarmpy(*deploy)
    assert ("up to date" in again.stdout, again.stderr) == (True, "")
    node = cluster.tasks("keys_app")[0]["Node"]
    with compose_up(cluster, file):
        assert observed(cluster.container_ids("keys_app", node)[0], node) == observed("local-app-1", "m1")


@pytest.mark.full
def test_a_one_off_service_that_kept_restarting_ends(debian13_cluster: Cluster, tmp_path: Path) -> None:
    """Docker's CLI gives it Swarm's restart policy."""
    cluster, file = debian13_cluster, tmp_path / "compose.yaml"
    file.write_text(f"services:\n  once:\n    image: {BUSYBOX}\n    command: sleep 1\n")
    cluster.docker("stack", "deploy", "--detach", "-c", str(file), "old")
    wait_until(lambda: len(task_ids(cluster, "old_once")) > 1, 60, "the service is restarted")
    file.write_text(file.read_text() + '    restart: "no"\n')
    assert "Updating service old_once" in cluster.swarmpy("stack", "deploy", "-c", str(file), "old").stdout
    wait_until(lambda: not cluster.tasks("old_once", state=""), 60, "no task is wanted")
    assert "up to date" in cluster.swarmpy("stack", "deploy", "-c", str(file), "old").stdout

    awaiting = "{once: {condition: service_completed_successfully}}"
    file.write_text(file.read_text() + f"  web: {{image: '{WEB_1}', depends_on: {awaiting}}}\n")
    assert "--recreate" in cluster.swarmpy("stack", "deploy", "-c", str(file), "old", check=False).stderr
    done = cluster.swarmpy("stack", "deploy", "--recreate", "-c", str(file), "old", seconds=120)
    assert "old_once: 1/1 completed" in done.stdout


@pytest.mark.full
def test_missing_sources_are_created_or_awaited(debian13_cluster: Cluster, tmp_path: Path) -> None:
    """Each node has its own /etc."""
    cluster = debian13_cluster
    made, late = (f"/etc/{tmp_path.name}-{name}" for name in ("made", "late"))
    services = {
        "app": shell("touch /config/entry", volumes=[f"{made}/config:/config"], tmpfs=["/tmp:size=1024M^"]),
        "disks": shell("true", volumes=[f"{late}:/disks:ro"]),
    }
    done = deploy_document(cluster, tmp_path, {"services": services}, check=False)
    assert "it is created empty on node m1" in done.stdout
    assert 'option "size=1024M^" in services.app.tmpfs[0] is ignored' in done.stderr
    assert (done.returncode, late in done.stderr.partition("service s_disks failed")[2]) == (1, True)
    cluster.exec_on("m1", "test", "-f", f"{made}/config/entry")

    cluster.exec_on("w2", "mkdir", late)
    wait_until(lambda: nodes_of(cluster, "s_disks") == {"w2"}, 90, "the task finds its source")
    before = running_ids(cluster, "s_app", "s_disks")
    deploy_document(cluster, tmp_path, {"services": services})
    assert running_ids(cluster, "s_app", "s_disks") == before
    cluster.swarmpy("stack", "rm", "s")


@pytest.mark.full
def test_names_resolve_as_in_compose(debian13_cluster: Cluster, tmp_path: Path) -> None:
    cluster, file = debian13_cluster, tmp_path / "compose.yaml"
    architecture = cluster.engine("version", "--format", "{{.Server.Arch}}", node="m1").stdout.strip()
    file.write_text(NAMES % architecture)
    deploy = ("stack", "deploy", "-c", str(file), "names")
    assert "Warning" not in cluster.swarmpy(*deploy, seconds=120).stderr
    found = cluster.swarmpy("exec", "names_web", "sh", "-c", LOOKUPS).stdout
    with compose_up(cluster, file):
        assert found == cluster.engine("exec", "shop-web", "sh", "-c", LOOKUPS, node="m1").stdout
    assert found.split() == ["db", "shop-db", "database", "shop-web"]
