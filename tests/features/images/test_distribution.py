"""GET /distribution/{name}/json, with which clients pin an image."""

import json

import pytest
from aiohttp import web

from swarmpy.features.images.api.handlers import _keep_arm_off_x86
from swarmpy.model.commands import CreateService, RecordImage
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


async def test_the_registry_can_be_asked_about_a_pushed_name(rig: Rig) -> None:
    await rig.control.submit(RecordImage(image=Image(id="a" * 64, os="linux"), name="team/app:1"))
    assert (await rig.call("GET", "/distribution/team/app:1/json?registry=1"))[0] == 404
    assert (await rig.call("GET", f"/distribution/{'a' * 12}:latest/json"))[0] == 200


@pytest.mark.parametrize(
    ("name", "sent", "used"),
    [
        ("hub.example/app:2", "", "c3RvcmVk"),
        ("hub.example/app:2", "b3du", "b3du"),
        ("other.example/app:2", "", ""),
        ("app:2", "", ""),
    ],
)
async def test_stored_credentials_go_only_to_their_registry(
    rig: Rig, name: str, sent: str, used: str
) -> None:
    spec = {"Name": "web", "TaskTemplate": {"ContainerSpec": {"Image": "hub.example/app:1"}}}
    await rig.control.submit(CreateService(id="web", spec=json.dumps(spec), auth="c3RvcmVk"))
    headers = {"X-Registry-Auth": sent} if sent else {}
    await rig.call("GET", f"/distribution/{name}/json?service=web", headers=headers)
    [head] = [head for head in rig.engine.heads if "/distribution/" in head]
    assert head.partition("X-Registry-Auth: ")[2].partition("\r\n")[0] == used
