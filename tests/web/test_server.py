"""The dashboard's guards, operations and shared feed, without a browser."""

import asyncio
import json
import logging
import socket
import tomllib
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from swarmpy.api.resources import summary
from swarmpy.cli.main import main
from swarmpy.client.api import Client
from swarmpy.model.commands import UpdateService
from swarmpy.web import application, feed
from swarmpy.web.operations import ACTIONS, QUERIES
from swarmpy.web.upstream import Upstream, connections_of
from tests.api.conftest import Rig
from tests.api.fakes import NO_LEADER
from tests.cli.ssh.server import Ssh
from tests.web.browser import dashboard_process
from tests.web.conftest import update_service
from tests.web.visitor import Visitor, visit

READS = ["session", "feed", "services/{id}/logs", *QUERIES]
ROUTES = [*(("GET", path) for path in READS), *(("POST", path) for path in ACTIONS)]


@pytest.fixture
async def visitor(rig: Rig) -> AsyncIterator[Visitor]:
    async with visit(rig) as made:
        yield made


async def receive(websocket: Any, field: str) -> dict[str, Any]:
    while not (message := await websocket.receive_json()).get(field):
        pass
    return message


async def test_every_operation_checks_token_host_and_origin(rig: Rig, visitor: Visitor) -> None:
    key = await rig.create()
    refusals = [
        (401, {"Authorization": None}),
        (401, {"Authorization": "Bearer "}),
        (401, {"Authorization": "Bearer é"}),
        (401, {"Authorization": f"Bearer {visitor.token[:-1]}"}),
        (401, {"Authorization": None, "Cookie": f"token={visitor.token}"}),
        (403, {"Host": "rebound.example", "Origin": "http://rebound.example"}),
        (403, {"Host": "localhost.example:80", "Origin": None}),
        (403, {"Origin": "http://127.0.0.1:1"}),
        (403, {"Origin": "null"}),
    ]
    parts = {"id": key, "stack": "shop", "number": 1, "range": "day"}
    parts |= {"scope": "service", "name": "web", "since": 1, "until": 2, "text": "61"}
    for method, path in ROUTES:
        for status, headers in [*refusals, *([(403, {"Origin": None})] if method == "POST" else [])]:
            reply = await visitor.call(method, path.format(**parts), {"replicas": 9}, **headers)
            assert reply[0] == status, (path, headers)
    assert len(rig.control.commands) == 1
    tunnel = {"Host": "localhost:9000", "Origin": "http://localhost:9000"}
    assert (await visitor.call("GET", "session", **tunnel))[0] == 200


async def test_websockets_are_guarded_and_the_token_is_never_logged(
    visitor: Visitor, caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.DEBUG)
    for status, options in [
        (401, {"protocols": ["swarmpy", "wrong"]}),
        (400, {"protocols": [visitor.token]}),
        (403, {"origin": "http://127.0.0.1:1"}),
        (403, {"origin": None}),
    ]:
        with pytest.raises(aiohttp.WSServerHandshakeError) as refusal:
            await visitor.connect("feed", **options)
        assert refusal.value.status == status
    reader, writer = await asyncio.open_connection("127.0.0.1", int(visitor.origin.rpartition(":")[2]))
    writer.write(f"GET / HTTP/1.1\r\nAuthorization: Bearer {visitor.token}\0\r\n\r\n".encode())
    assert b" 400 " in await reader.readline()
    writer.close()
    assert visitor.token not in caplog.text


async def test_only_listed_operations_and_assets_exist(visitor: Visitor) -> None:
    for path in (
        "swarm",
        "swarm/unlockkey",
        "secrets",
        "services/..%2Fswarm",
        "services/a%3Fb",
        "..%2Fserver.py",
    ):
        assert (await visitor.call("GET", path))[0] == 404, path
    assert (await visitor.call("DELETE", "services/web"))[0] == 405
    for path in ("/", "/views/logs.js", "/missing"):
        async with visitor.session.get(visitor.origin + path) as reply:
            assert reply.headers["Content-Security-Policy"].startswith(
                "default-src 'none'; script-src 'self';"
            )
            assert reply.headers["Referrer-Policy"] == "no-referrer"
            assert "Set-Cookie" not in reply.headers
            assert visitor.token not in await reply.text()


async def test_read_only_refuses_every_action(rig: Rig) -> None:
    key = await rig.create()
    async with visit(rig, read_only=True) as visitor:
        for path in ACTIONS:
            status, body = await visitor.call(
                "POST", path.format(id=key, stack="shop", number=1), {"replicas": 9}
            )
            assert (status, "read-only" in body["message"]) == (403, True)
        assert (await visitor.call("GET", f"services/{key}"))[0] == 200
    assert len(rig.control.commands) == 1


async def test_details_hide_credentials_but_show_that_they_changed(rig: Rig, visitor: Visitor) -> None:
    def template(password: str) -> dict[str, Any]:
        driver = {"Name": "local", "Options": {"o": f"password={password}"}}
        mount = {
            "Type": "volume",
            "Source": "data",
            "Target": "/v",
            "VolumeOptions": {"DriverConfig": driver},
        }
        return {
            "ContainerSpec": {"Image": "i", "Env": [f"PASSWORD={password}"], "Mounts": [mount]},
            "LogDriver": {"Name": "splunk", "Options": {"splunk-token": password}},
        }

    key = await rig.create(TaskTemplate=template("hunter2"))
    await update_service(rig, key, TaskTemplate=template("hunter3"))
    _, details = await visitor.call("GET", f"services/{key}")
    assert "hunter" not in json.dumps(details)
    assert {"title": "Environment", "lines": ["PASSWORD"]} in details["settings"]
    assert [change["title"] for change in details["changes"]] == ["Environment", "Mounts", "Other settings"]


@pytest.mark.parametrize("body", [[], {}, *({"replicas": n} for n in (-1, 1.5, "3", True, 100_001))])
async def test_scale_refuses_bad_numbers(rig: Rig, visitor: Visitor, body: Any) -> None:
    key = await rig.create()
    assert (await visitor.call("POST", f"services/{key}/scale", body))[0] == 400
    assert len(rig.control.commands) == 1


async def test_scale_refuses_a_global_service(rig: Rig, visitor: Visitor) -> None:
    key = await rig.create(Mode={"Global": {}})
    status, body = await visitor.call("POST", f"services/{key}/scale", {"replicas": 1})
    assert (status, "only replicated" in body["message"]) == (400, True)


async def test_scale_refuses_an_autoscaled_service(rig: Rig, visitor: Visitor) -> None:
    template = {"ContainerSpec": {"Image": "i"}, "Resources": {"Reservations": {"NanoCPUs": 10**8}}}
    key = await rig.create(Labels={"io.swarmpy.autoscale": "min=1,max=4,cpu=70"}, TaskTemplate=template)
    status, body = await visitor.call("POST", f"services/{key}/scale", {"replicas": 3})
    assert (status, "is autoscaled" in body["message"]) == (400, True)


async def test_action_keeps_a_concurrent_change(rig: Rig, visitor: Visitor) -> None:
    key, submit = await rig.create(), rig.control.submit

    async def after_another_update(command: UpdateService) -> Any:
        rig.control.submit = submit
        await update_service(rig, key, Labels={"by": "another"})
        return await submit(command)

    rig.control.submit = after_another_update
    assert await visitor.call("POST", f"services/{key}/scale", {"replicas": 0}) == (200, {"warnings": []})
    spec = rig.control.current.services[key].view
    assert (spec.replicas, spec.labels) == (0, {"by": "another"})


async def test_restart_keeps_the_rollback_target(rig: Rig, visitor: Visitor) -> None:
    key = await rig.create()
    await visitor.call("POST", f"services/{key}/scale", {"replicas": 5})
    assert (await visitor.call("POST", f"services/{key}/restart", {}))[0] == 200
    assert rig.control.current.services[key].view.task_template.force_update == 1
    seen = {"revision": (await visitor.call("GET", f"services/{key}"))[1]["revision"]}
    await visitor.call("POST", f"services/{key}/rollback", seen)
    assert rig.control.current.services[key].view.replicas == 2


async def test_rollback_applies_only_to_what_the_user_saw(rig: Rig, visitor: Visitor) -> None:
    key = await rig.create()
    await visitor.call("POST", f"services/{key}/scale", {"replicas": 5})
    seen = {"revision": (await visitor.call("GET", f"services/{key}"))[1]["revision"]}
    assert (await visitor.call("POST", f"services/{key}/rollback", seen))[0] == 200
    assert (await visitor.call("POST", f"services/{key}/rollback", seen))[0] == 409
    assert rig.control.current.services[key].view.replicas == 2


async def test_pages_share_one_stream_that_ends_with_the_last(
    rig: Rig, visitor: Visitor, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(summary, "HEARTBEAT_INTERVAL", 3600)
    waiting, wait_changed = 0, rig.control.wait_changed
    most, idle = 0, asyncio.Event()

    async def counted(since: int, *, timeout: float) -> Any:
        nonlocal waiting, most
        waiting += 1
        most = max(most, waiting)
        try:
            return await wait_changed(since, timeout=timeout)
        finally:
            waiting -= 1
            idle.set()

    rig.control.wait_changed = counted
    gone = await rig.create(Name="gone")
    async with visitor.connect("feed") as first:
        await receive(first, "reset")
        await rig.call("DELETE", f"/services/{gone}")
        await receive(first, "services")
        async with visitor.connect("feed") as second:
            assert (await receive(second, "reset"))["services"] == {}
            key = await rig.create()
            for page in (first, second):
                assert key in (await receive(page, "services"))["services"]
            while not waiting:
                await asyncio.sleep(0.01)
            idle.clear()
    await idle.wait()
    assert (most, waiting) == (1, 0)


@pytest.mark.slow
async def test_events_are_not_repeated_after_a_reconnection(rig: Rig, visitor: Visitor) -> None:
    rig.clock.time = 2 * rig.control.current.at
    await rig.create(Name="before")
    async with visitor.connect("feed") as page:
        assert [event["name"] for event in (await receive(page, "events"))["events"]] == ["before"]
        await rig.server.stop()
        await receive(page, "problem")
        await rig.server.start(rig.socket)
        await receive(page, "reset")
        await rig.create(Name="after")
        assert [event["name"] for event in (await receive(page, "events"))["events"]] == ["after"]


async def test_slow_page_gets_a_snapshot_instead_of_a_backlog(
    rig: Rig, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(feed, "MAX_BACKLOG", 1)
    connections = connections_of(Client(f"unix://{rig.socket}"))
    upstream = Upstream(connections, "daemon", is_user=False)
    shared = feed.Feed(upstream)
    slow, fast = shared.messages(), shared.messages()
    await anext(slow)
    for name in "abc":
        key = await rig.create(Name=name)
        while key not in json.loads(await anext(fast)).get("services", ()):
            pass
    message = json.loads(await anext(slow))
    assert (message["reset"], len(message["services"])) == (True, 3)
    await slow.aclose()
    await fast.aclose()
    await connections.close()


@pytest.mark.slow
async def test_command_serves_on_loopback_with_a_new_token_each_time(rig: Rig) -> None:
    host = f"unix://{rig.socket}"
    async with (
        aiohttp.ClientSession() as session,
        dashboard_process(host) as url,
        dashboard_process(host, "--read-only") as other_url,
    ):
        one, other = Visitor(session, url), Visitor(session, other_url)
        assert url.startswith("http://127.0.0.1:")
        assert [(await item.call("GET", "session"))[1]["read_only"] for item in (one, other)] == [False, True]
        assert (await other.call("GET", "session", Authorization=f"Bearer {one.token}"))[0] == 401


@pytest.mark.ssh
async def test_command_works_over_ssh(rig: Rig, ssh: Ssh) -> None:
    key = await rig.create()
    async with aiohttp.ClientSession() as session, dashboard_process(f"ssh://manager{rig.socket}") as url:
        visitor = Visitor(session, url)
        async with visitor.connect("feed") as websocket:
            assert (await receive(websocket, "reset"))["services"][key]["total"] == 2
            assert (await visitor.call("POST", f"services/{key}/scale", {"replicas": 3}))[0] == 200
            assert (await receive(websocket, "services"))["services"][key]["total"] == 3


async def test_command_reports_what_keeps_it_from_starting(
    rig: Rig, capsys: pytest.CaptureFixture[str]
) -> None:
    async def error(*flags: str, host: str = f"unix://{rig.socket}") -> str:
        assert await asyncio.to_thread(main, ["-H", host, "dashboard", *flags]) == 1
        return capsys.readouterr().err

    with socket.create_server(("127.0.0.1", 0)) as taken:
        assert "already in use; choose another --port" in await error("-p", str(taken.getsockname()[1]))
    assert "invalid --port 65536" in await error("--port", "65536")
    assert "Cannot connect" in await error(host=f"unix://{rig.socket}.missing")
    rig.local.become("active")
    assert "is not a manager" in await error()


def test_all_assets_are_package_data() -> None:
    project = tomllib.loads((Path(__file__).parents[2] / "pyproject.toml").read_text())
    patterns = project["tool"]["setuptools"]["package-data"]["swarmpy.web"]
    shipped = {path for pattern in patterns for path in application.STATIC.parent.glob(pattern)}
    assert shipped == {path for path in application.STATIC.rglob("*") if path.is_file()}
    assert {path.suffix for path in shipped} == set(application.CONTENT_TYPES)


async def test_an_error_is_shown_without_dockers_prefix(rig: Rig, visitor: Visitor) -> None:
    rig.control.broken = NO_LEADER
    status, reply = await visitor.call("GET", "services/web")
    assert (status, reply["message"]) == (503, NO_LEADER.message)
