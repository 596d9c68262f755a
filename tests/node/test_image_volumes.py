"""Volumes that only an image declares: decoding them, and asking whole nodes for them in virtual time."""

from __future__ import annotations

import pytest

from swarmpy.adapters.docker.decoding import container_from_inspect
from swarmpy.api.volumes import image_volumes
from tests.node.usage_harness import Sampled


def test_requested_mounts_are_not_image_volumes() -> None:
    mounts = {"/data": "volume", "/shared": "volume", "/cache": "tmpfs", "/etc/app": "bind"}
    inspected = {
        "Id": "c",
        "HostConfig": {"Mounts": [{"Type": "volume", "Source": "nfs", "Target": "/shared/"}]},
        "Mounts": [{"Type": kind, "Destination": path} for path, kind in mounts.items()],
    }
    assert container_from_inspect(inspected).image_volumes == ("/data",)


@pytest.mark.parametrize("fault", ["kill", "hang", "crash"])
def test_nodes_report_their_tasks_volumes_and_a_failed_node_reports_nothing(fault: str) -> None:
    cluster = Sampled()

    async def scenario() -> None:
        await cluster.deploy()
        for container in cluster.box("w1").dockerd.all_containers:
            container.config["Volumes"] = {"/data": {}}
        machine, tasks = cluster.box("w2"), cluster.tasks
        getattr(machine if fault == "kill" else machine.dockerd, fault)()
        found = await cluster.on(
            "m1", lambda: image_volumes.collect(cluster.control("m1"), cluster.state, tasks.values())
        )
        assert found.paths == {tasks["m1"].id: (), tasks["w1"].id: ("/data",)}
        assert found.missing.keys() <= {tasks["w2"].node_id}

    cluster.run(scenario)
