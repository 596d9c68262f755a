"""Warnings about volumes that only an image declares."""

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import CreateService, ReportTasks, UpdateService
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.volume_lifecycle.image_volumes import deployment_warnings
from tests.plan.harness import PlanHarness, make_node, spec

DATA = "/var/lib/postgresql/data"


def deployed(*paths: str) -> PlanHarness:
    cluster = PlanHarness(make_node("a"))
    create = CreateService(id="db", spec=spec("db", replicas=1, image="postgres:16"))
    cluster.put(*admit(cluster.now, cluster.state, create, {})[0])
    cluster.plan()
    cluster.run_agents()
    [task] = cluster.running("db")
    report = ReportTasks(node=task.node_id, statuses=((task.id, replace(task.status, image_volumes=paths)),))
    cluster.put(*admit(cluster.now, cluster.state, report, {})[0])
    return cluster


def update_warnings(cluster: PlanHarness, text: str) -> list[str]:
    [service] = cluster.state.services
    command = UpdateService(service=service.id, version=service.version, spec=text)
    return [item for item in admit(cluster.now, cluster.state, command, {})[1].warnings if DATA in item]


def mounting(target: str) -> str:
    mount = {"Type": "volume", "Source": "data", "Target": target}
    return spec("db", replicas=1, template={"ContainerSpec": {"Image": "postgres:16", "Mounts": [mount]}})


@pytest.mark.parametrize("paths", [(), (DATA,)])
def test_deployment_names_only_a_reported_volume(paths: tuple[str, ...]) -> None:
    cluster = deployed(*paths)
    warnings = deployment_warnings(cluster.state, next(iter(cluster.state.services)))
    assert [f"mount a named volume at {DATA}" in text for text in warnings] == [bool(paths)]


def test_only_an_update_that_replaces_tasks_warns() -> None:
    cluster = deployed(DATA)
    assert not update_warnings(cluster, spec("db", replicas=2, image="postgres:16"))
    [warning] = update_warnings(cluster, spec("db", replicas=1, image="postgres:17"))
    assert f"docker cp {cluster.tasks()[0].name}:{DATA}" in warning


@pytest.mark.parametrize(("target", "advised"), [(f"{DATA}/", False), ("/var/lib/postgresql", True)])
def test_adding_a_mount_does_not_carry_the_data_over(target: str, advised: bool) -> None:
    [warning] = update_warnings(deployed(DATA), mounting(target))
    assert ("mount a named volume" in warning) == advised
