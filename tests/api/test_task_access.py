"""Which requests a manager relays to a task's node, and what it accepts from that node."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import replace as with_fields
from types import SimpleNamespace
from typing import Any

import aiohttp
import pytest
from msgspec.structs import replace

from swarmpy.api.task_access import relay
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task, TaskStatus
from swarmpy.state.changes import Put
from tests.api.conftest import Rig

CONTAINER = "ab" * 32
TASK = Task(
    id="t" * 25, service_id="s" * 25, service_name="web", slot=1,
    status=TaskStatus(state=TaskState.RUNNING, container_id=CONTAINER),
)  # fmt: skip
EXEC = "e" * 64 + TASK.id.encode().hex()


class Agent:
    """The agent of a running task. It answers each stream with `messages`."""

    def __init__(self, rig: Rig) -> None:
        self.opened: list[str] = []
        self.messages: list[dict[str, Any]] = []
        state = rig.control.current
        task = replace(TASK, node_id=next(iter(state.nodes)).id)
        rig.control.current = state.with_changes((Put(task, "test"),), state.version + 1, 1)
        rig.control.open_stream = self._open

    @asynccontextmanager
    async def _open(self, _node: object, kind: str, _params: object) -> AsyncIterator[Agent]:
        self.opened.append(kind)
        yield self

    async def send(self, _body: object) -> None:
        await asyncio.sleep(0)

    async def recv(self) -> dict[str, Any]:
        return self.messages.pop(0)


async def test_the_read_only_socket_reaches_no_task(rig: Rig) -> None:
    agent, path = Agent(rig), str(rig.socket.with_name("task.sock"))
    server = await asyncio.get_running_loop().create_unix_server(lambda: rig.server.accept("read-only"), path)
    async with server, aiohttp.ClientSession(connector=aiohttp.UnixConnector(path)) as session:
        task_socket = with_fields(rig, session=session)
        for method, route in (
            ("POST", f"/containers/{CONTAINER}/exec"), ("POST", f"/exec/{EXEC}/start"),
            ("POST", f"/exec/{EXEC}/resize"), ("GET", f"/exec/{EXEC}/json"),
            *(("GET", f"/containers/{CONTAINER}/{name}") for name in ("logs", "top", "stats", "changes", "export")),
            *((method, f"/containers/{CONTAINER}/archive") for method in ("HEAD", "GET", "PUT")),
            ("GET", f"/swarmpy/v1/targets/{TASK.id}"), ("POST", f"/swarmpy/v1/targets/{TASK.id}/connect?port=80"),
        ):  # fmt: skip
            assert (await task_socket.call(method, route))[0] == 403
        assert (await task_socket.call("GET", f"/containers/{CONTAINER}/json"))[0] == 404
    assert not agent.opened


@pytest.mark.parametrize("reference", [TASK.id, TASK.name])
async def test_inspecting_a_task_still_shows_the_task(rig: Rig, reference: str) -> None:
    agent = Agent(rig)
    agent.messages = [{"status": 200}, {"data": b'{"Id": "c", "NodeID": "forged"}'}, {"eof": True}]
    status, shown = await rig.call("GET", f"/containers/{reference}/json")
    assert (status, shown) == (200, {"Id": "c"} | (await rig.call("GET", f"/tasks/{TASK.id}"))[1])
    agent.messages = [{"status": "broken"}]
    assert (await rig.call("GET", f"/containers/{reference}/json"))[0] == 404


@pytest.mark.parametrize("reference", [CONTAINER, CONTAINER[:12], TASK.id, TASK.name])
async def test_a_container_that_cannot_be_inspected_is_not_found(rig: Rig, reference: str) -> None:
    unreachable, path = rig.control.open_stream, f"/containers/{reference}/json"
    Agent(rig).messages = [{"status": 500}, {"data": b'{"message": "disk error"}'}, {"eof": True}]
    status, body = await rig.call("GET", path)
    assert (status, "disk error" in body["message"]) == (404, True)
    rig.control.open_stream = unreachable
    status, body = await rig.call("GET", path)
    assert (status, "is not reachable" in body["message"]) == (404, True)


@pytest.mark.parametrize(
    "messages",
    [
        [{"status": 101}],
        [{"status": 201, "path_stat": "a\r\nConnection: keep-alive"}],
        [{"status": 201}, {"data": "text"}],
        [{"status": 201}, *[{"data": bytes(1 << 20)}] * 5],
        [{"status": 201}, {"data": b"[]"}, {"eof": True}],
        [{"status": 201}, {"data": b'{"Id": "../../services"}'}, {"eof": True}],
    ],
)
async def test_a_malformed_response_from_a_node_is_an_error(rig: Rig, messages: list[dict[str, Any]]) -> None:
    Agent(rig).messages = messages
    status, body = await rig.call("POST", f"/containers/{CONTAINER}/exec", {"Cmd": ["true"]})
    assert (status, "malformed" in body["message"]) == (503, True)


@pytest.mark.parametrize("port", ["", "0", "65536", "http", "-1"])
async def test_an_invalid_port_is_refused(rig: Rig, port: str) -> None:
    assert (await rig.call("POST", f"/swarmpy/v1/targets/web/connect?port={port}"))[0] == 400


@pytest.mark.parametrize("reference", ["web", "web.1", TASK.id, TASK.id[:12], TASK.name])
async def test_stats_accepts_the_references_of_exec(rig: Rig, reference: str) -> None:
    service, sampled = await rig.create(), []
    state = rig.control.current
    task = replace(TASK, service_id=service, node_id=next(iter(state.nodes)).id, desired=TaskState.RUNNING)
    tasks = [task, replace(task, id="u" * 25, slot=2)]
    rig.control.current = state.with_changes([Put(item, "test") for item in tasks], state.version + 1, 1)

    async def usage(_state: object, selected: list[Task]) -> Any:
        sampled.extend(item.slot for item in selected)
        return SimpleNamespace(samples={}, missing={})

    rig.control.usage = usage
    assert (await rig.call("GET", f"/swarmpy/v1/stats?service={reference}"))[0] == 200
    assert set(sampled) == ({1, 2} if reference == "web" else {1})
    assert (await rig.call("GET", "/swarmpy/v1/stats?service=web.3"))[0] == 404


async def test_a_silent_session_survives_a_half_close_and_ends_with_its_client(monkeypatch) -> None:
    monkeypatch.setattr(relay, "HANGUP_INTERVAL", 0.001)
    sent: asyncio.Queue[object] = asyncio.Queue()
    stream: Any = SimpleNamespace(send=sent.put, recv=asyncio.Event().wait)
    client, ours = socket.socketpair()
    with client, ours:
        ours.setblocking(False)
        session = asyncio.create_task(relay.splice(ours, stream))
        client.shutdown(socket.SHUT_WR)
        assert await sent.get() == {"eof": True}
        assert not (await asyncio.wait([session], timeout=0.05))[0]
        client.close()
        await session
