"""POST /swarmpy/v1/rebalance and the progress route."""

from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from swarmpy.state.changes import Put
from tests.api.conftest import SPEC, Rig
from tests.plan.harness import spec
from tests.plan.rebalance_harness import cluster

REBALANCE = "/swarmpy/v1/rebalance"


@pytest.mark.parametrize(
    ("body", "status"),
    [
        ({}, 400),
        ({"All": True, "Services": ["web"]}, 400),
        ({"All": True, "DryRun": True}, 400),
        ({"Services": "web"}, 400),
        ({"Services": ["web", "missing"]}, 404),
    ],
)
async def test_bad_request_changes_nothing(rig: Rig, body: dict[str, object], status: int) -> None:
    await rig.create(**SPEC)
    before = rig.control.current
    assert (await rig.call("POST", REBALANCE, body))[0] == status
    assert rig.control.current is before


async def test_balanced_service_is_listed_without_moves_and_not_written(rig: Rig) -> None:
    key = await rig.create(**SPEC)
    before = rig.control.current
    listed = {"id": key, "name": "web", "running": False, "skipped": "", "staying": [], "moves": []}
    assert await rig.call("POST", REBALANCE, {"Services": ["web", key]}) == (200, {"services": [listed]})
    assert rig.control.current is before
    status, progress = await rig.call("GET", "/swarmpy/v1/services/web/rebalance")
    assert (status, progress["state"], progress["moves"]) == (200, "", [])


@pytest.mark.parametrize("body", [{"All": True}, {"Services": ["web"]}])
@pytest.mark.parametrize("paths", [(), ("/data",)])
async def test_task_moves_only_if_its_status_has_no_image_volume(
    rig: Rig, body: dict[str, object], paths: tuple[str, ...]
) -> None:
    stage = cluster(spec("web", replicas=4))
    for task in list(stage.state.tasks):
        stage.put(Put(replace(task, status=replace(task.status, image_volumes=paths))))
    rig.control.read_state = AsyncMock(return_value=stage.state)
    [plan] = (await rig.call("POST", REBALANCE, body | {"Plan": True}))[1]["services"]
    assert len(plan["moves"]) == (0 if paths else 2)
    stays = ["its image declares a volume at /data" in task["reason"] for task in plan["staying"]]
    assert stays == [True] * (4 if paths else 0)
