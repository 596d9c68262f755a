"""GET /distribution/{name}/json, with which clients pin an image."""

from __future__ import annotations

import json

import pytest
from aiohttp import web

from swarmpy.api.resources.images import _keep_arm_off_x86
from swarmpy.model.commands import RecordImage
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import Image
from tests.api.conftest import Rig


@pytest.mark.parametrize("error", [None, Unavailable("no leader")])
async def test_a_pushed_name_is_never_looked_up_in_a_registry(rig: Rig, error: Unavailable | None) -> None:
    image = Image(id="a" * 64, os="linux", architecture="amd64")
    await rig.control.submit(RecordImage(image=image, name="team/app:1"))
    rig.control.broken = error
    status, body = await rig.call("GET", "/distribution/team/app:1/json")
    assert status == 200, body
    assert body["Descriptor"]["digest"] == image.digest
    assert await rig.call("GET", "/distribution/team/app:2/json") == (404, {"message": "manifest unknown"})


@pytest.mark.parametrize(
    ("listed", "answered"),
    [(["arm"], ["armhf"]), (["arm", "arm64"], ["armhf", "arm64"]), (["amd64", "arm"], ["amd64", "arm"])],
)
def test_clients_cannot_take_arm_for_any_architecture(listed: list[str], answered: list[str]) -> None:
    response = web.Response(
        body=json.dumps({"Platforms": [{"architecture": one} for one in listed]}).encode()
    )
    _keep_arm_off_x86(response)
    assert [one["architecture"] for one in json.loads(response.body)["Platforms"]] == answered
