"""POST /swarmpy/v1/rebalance and the progress route."""

from __future__ import annotations

import pytest

from tests.api.conftest import SPEC, Rig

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
