"""API errors name the real cause: an empty body, or a network that is local to one node."""

import pytest

from tests.api.conftest import Rig


@pytest.mark.parametrize("content_type", ["application/json", "application/x-www-form-urlencoded"])
@pytest.mark.parametrize(
    "path",
    ["/services/create", "/services/web/update?version=1", "/nodes/m1/update?version=1", "/networks/create",
     "/secrets/create", "/configs/create", "/swarm/init", "/swarm/join"],
)  # fmt: skip
async def test_empty_body_is_called_empty(rig: Rig, path: str, content_type: str) -> None:
    status, reply = await rig.call("POST", path, data=b"", headers={"Content-Type": content_type})
    assert (status, reply["message"]) == (400, "the request body is empty: send a JSON object")


async def test_missing_network_keeps_dockers_message(rig: Rig) -> None:
    status, reply = await rig.call("GET", "/networks/nowhere?scope=swarm")
    assert (status, reply["message"]) == (404, "network nowhere not found")
