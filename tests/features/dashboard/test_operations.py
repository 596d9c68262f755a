"""A stack's operations, as the API decides them for the user of a session."""

import json

import pytest

from swarmpy.model.labels import ROUTES_LABEL
from swarmpy.web.operations import ACTIONS, QUERIES
from tests.api.conftest import rig
from tests.features.dashboard.hosted import DOWNLOAD, filled, hosted
from tests.web.routed_services import add_routes

__all__ = ["hosted", "rig"]
pytestmark = pytest.mark.slow

BODY = {
    "replicas": 5,
    "to": 1,
    "snapshot": "a" * 12,
    "current": 1,
    "on": True,
    "name": "A",
    "value": "b",
    "path": "",
    "canary": None,
}
"""Valid for every action, so that only the API's permissions can refuse it."""


async def test_no_operation_reads_or_changes_another_stack(hosted):
    rig = hosted.rig
    await add_routes(rig, "shop_web", "shop.test,port=80", stack="shop")
    await add_routes(rig, "bank_vault", "vault.test,port=80", stack="bank")
    session = await hosted.sign_in(await hosted.user())
    before = rig.control.current
    other = {"stack": "bank", "id": before.service_named("bank_vault").id, "name": "bank_vault"}
    for path in (*ACTIONS, DOWNLOAD):
        target = next(iter(before.nodes)).id if path.startswith("nodes") else other["id"]
        status, reply = await hosted.call("POST", filled(path, **other | {"id": target}), session, BODY)
        assert status in (403, 404, 409), (path, reply)
    assert rig.control.current is before
    for path in (one for one in QUERIES if "{stack}" in one or "{name}" in one or one.startswith("services")):
        _, reply = await hosted.call("GET", filled(path, **other), session)
        assert "vault" not in json.dumps(reply).replace("bank_vault", "", 1), path


async def test_a_viewer_changes_nothing_of_its_own_stack(hosted):
    await add_routes(hosted.rig, "shop_web", "shop.test,port=80", stack="shop")
    session = await hosted.sign_in(await hosted.user(role="viewer"))
    before = hosted.rig.control.current
    own = {"stack": "shop", "id": before.service_named("shop_web").id}
    for path in (*ACTIONS, DOWNLOAD):
        assert (await hosted.call("POST", filled(path, **own), session, BODY))[0] in (403, 404, 409), path
    assert hosted.rig.control.current is before


async def test_maintenance_keeps_the_other_options_of_the_routes(hosted):
    def label():
        return hosted.rig.control.current.service_named("shop_web").view.labels[ROUTES_LABEL]

    text = "shop.test,port=80,allow=10.0.0.0/8; shop.test/api,port=81"
    await add_routes(hosted.rig, "shop_web", text, stack="shop")
    await hosted.rig.call("POST", "/swarmpy/v1/stacks/shop/grants", {"Add": ["host=shop.test"]})
    session = await hosted.sign_in(await hosted.user())
    assert (await hosted.call("POST", "stacks/shop/maintenance", session, {"on": True}))[0] == 200
    assert label().count("maintenance=true") == 2
    assert (await hosted.call("POST", "stacks/shop/maintenance", session, {"on": False}))[0] == 200
    assert label() == text
    status, reply = await hosted.call("POST", "stacks/shop/maintenance", session, {"on": "yes"})
    assert (status, "`on` must be" in reply["message"]) == (400, True)
