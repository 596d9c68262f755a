"""The caller's identity and the default audit line of API requests."""

import asyncio
import logging
import os
import pwd
import socket

import aiohttp
import pytest

from swarmpy.plan.api_socket import LISTENER_NAME
from swarmpy.ports.audit import current_caller
from tests.api.conftest import SPEC, Rig


@pytest.fixture
def lines(caplog):
    caplog.set_level(logging.INFO, "swarmpy.audit")
    return lambda: [record.getMessage() for record in caplog.records if record.name == "swarmpy.audit"]


@pytest.fixture
def callers(rig: Rig, monkeypatch):
    """The callers of the commands that reach the control plane."""
    found, submit = [], rig.control.submit

    async def recording(command):
        found.append(current_caller.get())
        return await submit(command)

    monkeypatch.setattr(rig.control, "submit", recording)
    return found


async def test_a_command_carries_the_peers_credentials_and_is_left_to_the_leader(rig: Rig, callers, lines):
    await rig.create()
    (caller,) = callers
    assert (caller.uid, caller.pid, caller.task) == (os.getuid(), os.getpid(), "")
    assert (caller.user, caller.node) == (pwd.getpwuid(os.getuid()).pw_name, rig.local.view().node_id)
    assert lines() == []


async def test_a_request_on_a_tasks_socket_names_the_task(rig: Rig, callers):
    path = rig.socket.parent / "task1" / LISTENER_NAME
    path.parent.mkdir()
    listener = socket.socket(socket.AF_UNIX)
    listener.bind(str(path))
    loop = asyncio.get_running_loop()
    async with (
        await loop.create_server(lambda: rig.server.accept("cluster"), sock=listener),
        aiohttp.ClientSession(connector=aiohttp.UnixConnector(path=str(path))) as session,
        session.post("http://docker/services/create", json=SPEC) as reply,
    ):
        assert reply.status == 201
    assert [(caller.task, caller.user) for caller in callers] == [("task1", "")]


async def test_a_change_without_a_command_gets_the_default_line(rig: Rig, lines):
    assert (await rig.call("POST", "/swarm/leave?force=1"))[0] == 200
    (line,) = lines()
    assert line.startswith("API request served: method=POST path=/swarm/leave status=200 caller_node=")
    assert f"caller_uid={os.getuid()} " in line


async def test_reads_and_refused_requests_are_not_logged(rig: Rig, lines):
    assert (await rig.call("GET", "/services"))[0] == 200
    assert (await rig.call("DELETE", "/services/missing"))[0] == 404
    assert lines() == []


async def test_a_read_that_offers_an_upgrade_is_not_logged(rig: Rig, lines):
    assert (await rig.call("GET", "/services", headers={"Upgrade": "h2c"}))[0] == 200
    assert lines() == []
