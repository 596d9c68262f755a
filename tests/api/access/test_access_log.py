"""Whose requests `route logs` shows."""

from contextlib import asynccontextmanager
from types import SimpleNamespace

import msgspec
import pytest

from swarmpy.model.streams.access_log import AccessEntry, AccessLogReply
from tests.api.access.conftest import deploy, service

ENTRIES = tuple(
    AccessEntry(at, "192.0.2.1", "GET", f"{name.partition('_')[0]}.example.com", "/\x1b[2J", 200, 1, 1, name)
    for at, name in enumerate(("shop_web", "billing_api", ""), 1)
)


@pytest.fixture
async def logged(team):
    """Every node answers with all entries, whatever it was asked for."""

    async def recv():
        return msgspec.to_builtins(AccessLogReply(entries=ENTRIES, live=True))

    @asynccontextmanager
    async def open_stream(*_):
        yield SimpleNamespace(recv=recv)

    team.admin.control.open_stream = open_stream
    labels = {"Labels": {"io.swarmpy.routes": "shop.example.com,port=80,tls=off"}}
    assert (await deploy(team.admin, Services=[service("shop_web", labels)]))[0] == 200
    return team


@pytest.mark.parametrize(
    ("user", "services"), [("ci", {"shop_web"}), ("root", {"shop_web", "billing_api", "-"})]
)
async def test_a_deployer_reads_only_the_requests_to_its_stack(logged, user, services):
    code, output = await logged.run("swarmpy", logged.users[user], "route", "logs")
    assert (code, {line.split()[-1] for line in output.splitlines()}) == (0, services)
    assert "\x1b" not in output


@pytest.mark.parametrize(("duration", "shown"), [("1ms", True), ("1.5ms", False)])
async def test_requests_are_selected_by_duration(logged, duration, shown):
    code, output = await logged.run("swarmpy", logged.admin, "route", "logs", "--min-duration", duration)
    assert (code, "shop_web" in output) == (0, shown)
    assert (await logged.admin.call("GET", "/swarmpy/v1/routes/logs?min_duration_ms=-1"))[0] == 400


@pytest.mark.parametrize("reference", ["billing_api", "https://billing.example.com"])
async def test_the_route_of_another_stack_is_not_found(logged, reference):
    for command in (("route", "logs"), ("explain",)):
        code, output = await logged.run("swarmpy", logged.ci, *command, reference)
        assert (code, "200" in output) == (1, False)
