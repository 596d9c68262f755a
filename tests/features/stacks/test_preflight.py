"""One try of an admin or a deployer names variables, external objects, and clashes with the nodes."""

from contextlib import asynccontextmanager
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from swarmpy.api import host_ports
from swarmpy.model.network.host_usage import HostPort, HostUsage
from swarmpy.model.objects import ForeignWriter
from swarmpy.model.streams.local_networks import FIND
from swarmpy.state.changes import Put
from tests.api.access.conftest import team

__all__ = ["team"]

FILE = """
services:
  web:
    image: app
    ports: ["2222:22"]
    environment: ["KEY=${NO_KEY?}"]
    networks: [default, edge]
  db:
    image: app
    volumes: ["/srv/db:/data"]
    secrets: [shop_key]
    networks: [default, edge, data]
networks: {edge: {external: true}, data: {external: true}}
secrets: {shop_key: {external: true}}
"""


@pytest.fixture
def busy(team, monkeypatch):
    """The nodes run another project, which has a port, a folder and the network `shop_default`."""
    monkeypatch.setattr(host_ports, "REPORT_TIMEOUT", 0)
    control = team.admin.control
    host = HostUsage(ports=(HostPort(2222, 2222, "tcp", "", "program sshd"),))
    writers = (ForeignWriter("/srv/db", "old-db-1", "old"),)
    control.evolve(
        [
            Put(replace(one, description=replace(one.description, host=host, foreign_writers=writers)))
            for one in team.state.nodes
        ]
    )
    unreachable = control.open_stream

    @asynccontextmanager
    async def find():
        yield SimpleNamespace(recv=AsyncMock(return_value={"names": ["shop_default"]}))

    control.open_stream = lambda node, kind, body: (
        find() if kind == FIND.kind else unreachable(node, kind, body)
    )
    return team


async def test_an_admin_gets_all_in_one_try(busy):
    before = busy.state
    code, output = await busy.deploy_file("swarmpy", busy.admin, FILE)
    assert (code, busy.state is before) == (1, True)
    for text in (
        "NO_KEY",
        "network edge not found",
        "network data not found",
        "secret not found: shop_key",
        "used by program sshd",
        "container old-db-1",
        "'docker network rm shop_default'",
    ):
        assert output.count(text) == 1, output


async def test_a_deployer_learns_of_a_clash_only_with_the_grant(busy):
    _, output = await busy.deploy_file("swarmpy", busy.ci, FILE)
    assert "NO_KEY" in output
    assert "docker network rm shop_default" in output
    assert "sshd" not in output
    assert "old-db-1" not in output
    await busy.grant("port=2222", "bind=/srv/db")
    _, output = await busy.deploy_file("swarmpy", busy.ci, FILE)
    assert "sshd" in output
    assert "old-db-1" in output
