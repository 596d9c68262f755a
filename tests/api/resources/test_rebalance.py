"""POST /swarmpy/v1/rebalance and the progress route."""

from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import AsyncMock

import pytest

from swarmpy.model.errors import Unavailable
from tests.api.conftest import SPEC, Rig
from tests.plan.harness import spec
from tests.plan.rebalance_harness import cluster

REBALANCE = "/swarmpy/v1/rebalance"


def answer(rig: Rig, reply: Any) -> list[str]:
    """Have each node answer with `reply(task IDs)`. Returns the list of the nodes that get asked."""
    asked: list[str] = []

    @asynccontextmanager
    async def open_stream(node: Any, _kind: str, params: Any) -> AsyncIterator[object]:
        asked.append(node.hostname)
        yield SimpleNamespace(recv=AsyncMock(side_effect=[reply(params["tasks"])]))

    rig.control.open_stream = open_stream
    return asked


def no_volumes(tasks: list[str]) -> object:
    return {"tasks": dict.fromkeys(tasks, ())}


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
    answer(rig, no_volumes)
    before = rig.control.current
    listed = {"id": key, "name": "web", "running": False, "skipped": "", "staying": [], "moves": []}
    assert await rig.call("POST", REBALANCE, {"Services": ["web", key]}) == (200, {"services": [listed]})
    assert rig.control.current is before
    status, progress = await rig.call("GET", "/swarmpy/v1/services/web/rebalance")
    assert (status, progress["state"], progress["moves"]) == (200, "", [])


@pytest.mark.parametrize("body", [{"All": True}, {"Services": ["web"]}])
@pytest.mark.parametrize(
    ("reply", "reason"),
    [
        (no_volumes, ""),
        (lambda tasks: {"tasks": dict.fromkeys(tasks, ("/data",))}, "its image declares a volume at /data"),
        (lambda _: {"tasks": {}}, "node a did not report its container"),
        (lambda _: {"problem": "its Engine is down"}, "node a: its Engine is down"),
        (lambda _: {"tasks": 7}, "node a sent a malformed"),
        (lambda _: Unavailable("node a is not reachable"), "node a is not reachable"),
        (lambda _: TimeoutError(), "node a did not answer in time"),
    ],
)
async def test_task_moves_only_if_its_node_reports_no_image_volume(
    rig: Rig, body: dict[str, object], reply: Any, reason: str
) -> None:
    rig.control.read_state = AsyncMock(return_value=cluster(spec("web", replicas=4)).state)
    asked = answer(rig, reply)
    [plan] = (await rig.call("POST", REBALANCE, body | {"Plan": True}))[1]["services"]
    assert len(plan["moves"]) == (0 if reason else 2)
    assert [reason in task["reason"] for task in plan["staying"]] == [True] * (4 if reason else 0)
    assert asked == ["a"]
