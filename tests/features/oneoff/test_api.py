"""Who may run a one-off command, and what is logged."""

import logging

import pytest

from swarmpy.features.oneoff.api import PATH
from tests.api.access import conftest
from tests.api.access.conftest import service
from tests.api.access.spec_patches import BIND

team = conftest.team
REQUESTS = [("GET", ""), ("DELETE", "")] + [
    ("POST", f"/{verb}") for verb in ("attach", "start", "renew", "kill", "resize")
]


async def run(user, name="shop_web", **fields):
    return await user.call("POST", PATH, {"Service": name, "Args": ["echo", "hunter2"], **fields})


async def test_a_deployer_needs_the_grant_exec_and_is_audited(team, caplog):
    await team.dev.call("POST", "/services/create", service())
    for user in (team.ci, team.guest):
        assert (await run(user))[0] == 403
    with caplog.at_level(logging.INFO):
        status, created = await run(team.dev, Env=["KEY=hunter2"])
        assert status == 201, created
        assert (await team.dev.call("POST", f"{PATH}/{created['id']}/renew"))[0] == 200
        assert (await team.dev.call("DELETE", f"{PATH}/{created['id']}"))[0] == 204
    for verb in ("created", "removed"):
        [line] = [text for text in caplog.messages if f"one-off task {verb}" in text]
        assert f"service=shop_web task={created['id']}" in line
        assert "user=dev" in line
    assert "hunter2" not in caplog.text


@pytest.mark.parametrize(("spec", "status"), [(service("shop_host", BIND), 403), (service("bank_web"), 404)])
async def test_what_exec_cannot_enter_is_refused_on_every_route(team, spec, status):
    await team.admin.call("POST", "/services/create", spec)
    assert (await run(team.dev, spec["Name"]))[0] == status
    _, created = await run(team.admin, spec["Name"])
    for method, verb in REQUESTS:
        assert (await team.dev.call(method, f"{PATH}/{created['id']}{verb}"))[0] == status


async def test_bad_requests(team):
    await team.admin.call("POST", "/services/create", service())
    assert (await run(team.dev, Privileged=True))[0] == 400
    assert (await run(team.dev, "shop_web.7"))[0] == 400
    assert not team.state.one_off_tasks()
    _, created = await run(team.dev, "shop_web.1")
    await team.dev.call("POST", f"{PATH}/{created['id']}/start")
    for verb, status in (("kill?signal=x", 400), ("resize?h=1&w=-1", 400), ("attach", 409)):
        assert (await team.dev.call("POST", f"{PATH}/{created['id']}/{verb}"))[0] == status
