"""Warnings about databases that are in no mount."""

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import ReportTasks
from swarmpy.model.labels.volumes import LABEL
from swarmpy.plan.agent.tasks.layer_databases import MAX_CANDIDATES, candidates
from swarmpy.plan.problems.risks import unnamed_volumes
from swarmpy.plan.problems.volumes import unmounted_databases
from swarmpy.plan.volume_lifecycle.image_volumes import deployment_warnings
from tests.plan.harness import spec
from tests.plan.problems.harness import facts_of
from tests.plan.volumes.harness import SharingHarness

VOLUME = {"Type": "volume", "Source": "data", "Target": "/data"}


def service(image: str, labels: dict[str, str] | None = None, **container) -> str:
    return spec("db", 1, template={"ContainerSpec": {"Image": image, **container}}, Labels=labels or {})


def report(cluster, task, **fields) -> None:
    status = replace(cluster.state.tasks[task.id].status, **fields)
    cluster.submit(ReportTasks(node=task.node_id, statuses=((task.id, status),)))


def said(cluster) -> list[str]:
    warnings = deployment_warnings(cluster.state, cluster.service("db"))
    risks = [*unmounted_databases(facts_of(cluster)), *unnamed_volumes(facts_of(cluster))]
    assert len(risks) == len(warnings)
    return warnings


@pytest.mark.parametrize(
    ("text", "warns"),
    [
        (service("redis:8"), True),
        (service("docker.elastic.co/elasticsearch/elasticsearch:9.1.0"), True),
        (service("valkey/valkey", Mounts=[{"Type": "bind", "Source": "/a", "Target": "/redis.conf"}]), True),
        (service("redis:8", Args=["--save", "", "--appendonly", "yes"]), True),
        (service("redis:8", Args=["--save", ""]), False),
        (service("redis:8", Args=["redis-cli", "monitor"]), False),
        (service("redis:8", Mounts=[VOLUME]), False),
        (service("redis:8", Mounts=[{"Type": "tmpfs", "Target": "/data"}]), False),
        (service("redis:8", {LABEL: "none"}), False),
        (service("memcached"), False),
        (service("nginx"), False),
    ],
)
def test_known_database_needs_a_mount(text, warns):
    cluster = SharingHarness()
    cluster.deploy(text)
    assert ["has no mount for its data" in warning for warning in said(cluster)] == [True] * warns


@pytest.fixture
def cluster():
    """A release has replaced `cluster.old`, which had a SQLite file in its container."""
    made = SharingHarness()
    made.deploy(service("app:1"))
    [made.old] = made.slots()
    made.now += 10**9
    made.deploy(service("app:2"))
    made.settle()
    report(made, made.old, layer_databases=("/app/db/app.db",))
    return made


def test_sqlite_file_is_a_risk_until_its_folder_is_mounted(cluster):
    [warning] = said(cluster)
    assert "add the mount VOLUME:/app/db " in warning
    assert f"swarmpy cp {cluster.old.name}:/app/db " in warning
    cluster.deploy(service("app:2", Mounts=[VOLUME | {"Target": "/app/db/"}]))
    assert said(cluster) == []


def test_container_with_a_sqlite_file_outlasts_the_task_history(cluster):
    for version in range(3, 12):
        cluster.deploy(service(f"app:{version}"))
        cluster.settle()
    assert cluster.old.id in cluster.state.tasks
    assert len(cluster.tasks()) < 8


def test_likely_files_are_read_first():
    noise = [f"/app/{number}.txt" for number in range(100)]
    skipped = ["/tmp/a.db", "/root/.cache/b.db", "/db", "/etc/mounted.db"]
    changed = ["/app", "/app/db", "/app/db/x.SQLITE3", "/app/seeded-wal", *noise, *skipped]
    found = candidates(changed, ["/db", "/etc/mounted.db"])
    assert (found[:2], len(found)) == (["/app/seeded", "/app/db/x.SQLITE3"], MAX_CANDIDATES)
    assert candidates(skipped, ["/db/", "/etc/mounted.db"]) == []
