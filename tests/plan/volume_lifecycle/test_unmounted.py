"""Warnings about databases that are in no mount."""

import pytest

from swarmpy.model.commands import SetChoices
from swarmpy.model.labels.volumes import LABEL
from swarmpy.plan.problems.volumes import unmounted_databases
from swarmpy.plan.volume_lifecycle.image_volumes import deployment_warnings
from tests.plan.harness import spec
from tests.plan.problems.harness import facts_of
from tests.plan.volumes.harness import SharingHarness

VOLUME = {"Type": "volume", "Source": "data", "Target": "/data"}


def service(image: str, labels: dict[str, str] | None = None, **container) -> str:
    return spec("db", 1, template={"ContainerSpec": {"Image": image, **container}}, Labels=labels or {})


def said(cluster) -> list[str]:
    warnings = deployment_warnings(cluster.state, cluster.service("db"))
    risks = [*unmounted_databases(facts_of(cluster))]
    assert len(risks) == len(warnings)
    return warnings


@pytest.mark.parametrize(
    ("text", "warns"),
    [
        (service("redis:8"), True),
        (service("docker.elastic.co/elasticsearch/elasticsearch:9.1.0"), True),
        (service("valkey/valkey", Mounts=[{"Type": "bind", "Source": "/a", "Target": "/redis.conf"}]), True),
        (service("redis:8", Args=["--save", "", "--appendonly", "yes"]), True),
        (service("redis:8", Mounts=[{"Type": "tmpfs", "Target": "/tmp"}]), True),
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


@pytest.mark.parametrize(
    ("image", "path", "warns"),
    [
        ("redis:8", "/data", False),
        *(("redis:8", path, True) for path in ("/cache", "/dat", "/data/tmp")),
        *(("postgres", path, False) for path in ("/var/lib/postgresql", "/var/lib/postgresql/data")),
    ],
)
def test_only_scratch_that_covers_its_data_ends_the_warning(image, path, warns):
    cluster = SharingHarness()
    cluster.deploy(service(image))
    cluster.submit(SetChoices(name="db", choices=(f"scratch={path}",)))
    assert bool(said(cluster)) == warns
