"""What a session can do, what ends it, and what a client gets without one."""

import asyncio
import os
from contextlib import AsyncExitStack, suppress
from pathlib import Path

import aiohttp
import pytest

from swarmpy.features.dashboard.adapter import child
from swarmpy.features.dashboard.plan import sessions
from swarmpy.model import codec
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.plan.problem_types import MINUTE
from swarmpy.state.changes import Put
from swarmpy.web.operations import ACTIONS, QUERIES
from tests.api.conftest import rig
from tests.features.dashboard.hosted import DOWNLOAD, HOST, ORIGIN, USERS, filled, hosted, set_dashboard
from tests.features.users.conftest import remote

__all__ = ["hosted", "remote", "rig"]
pytestmark = pytest.mark.slow


async def is_closed(feed):
    async for _ in feed:
        pass
    return feed.closed


async def test_a_session_acts_as_its_user_and_nowhere_else(remote, hosted, caplog):
    caplog.set_level("INFO")
    rig = hosted.rig
    own = await rig.create(Name="shop_web", Labels={NAMESPACE_LABEL: "shop"})
    token = await hosted.user()
    session = await hosted.sign_in(token)
    assert (await hosted.call("POST", f"services/{own}/scale", session, {"replicas": 3}))[0] == 200
    assert rig.control.current.services[own].view.replicas == 3
    async with hosted.connect("feed", session) as feed:
        assert (await feed.receive_json())["permissions"]["user"] == "ann"

    assert (await hosted.call("GET", "routes", token))[0] == 401, "a token only signs in"
    assert (await hosted.call("POST", "sign-in", session, {}))[0] == 401, "a session opens no other"
    assert (await remote.get("/services", session))[0] == 401, "the API's listener takes no session"
    assert (await hosted.call("GET", "services", session))[0] == 404, "the web server is no proxy"
    stored = codec.encode(list(rig.control.current.users))
    assert not [text for text in (token, session) if text.encode() in stored or text in caplog.text]


async def test_each_way_to_end_a_session_ends_its_streams(hosted):
    rig = hosted.rig

    async def pass_time(minutes):
        rig.clock.time += minutes * MINUTE

    async def restore():
        rig.control.evolve([Put(user.with_suspension(on=True)) for user in rig.control.current.users])
        await rig.call("POST", f"{USERS}/{name}", {"Resume": True})

    endings = {
        "sign-out": lambda: hosted.call("POST", "sign-out", session, {}),
        "rm": lambda: rig.call("DELETE", f"{USERS}/{name}"),
        "rotate": lambda: rig.call("POST", f"{USERS}/{name}/rotate", {"Grace": 60 * MINUTE}),
        "root": lambda: rig.call("POST", "/swarmpy/v1/listener", {"RotateRoot": True}),
        "expired": lambda: pass_time(31),
        "idle": lambda: pass_time(61),
        "restored": restore,
        "promoted": lambda: rig.call("POST", f"{USERS}/{name}", {"Role": "admin"}),
        "moved": lambda: set_dashboard(rig, f"new.{HOST},tls=internal"),
    }
    for name, end in endings.items():
        session = await hosted.sign_in(await hosted.user(name, ExpiresIn=30 * MINUTE * (name == "expired")))
        async with hosted.connect("feed", session) as feed:
            await feed.receive_json()
            await end()
            assert await is_closed(feed), name
        assert (await hosted.call("GET", "session", session))[0] == 401, name


async def test_a_changed_role_applies_to_an_open_page(hosted):
    own = await hosted.rig.create(Name="shop_web", Labels={NAMESPACE_LABEL: "shop"})
    session = await hosted.sign_in(await hosted.user())
    async with hosted.connect("feed", session) as feed:
        await feed.receive_json()
        await hosted.rig.call("POST", f"{USERS}/ann", {"Role": "viewer"})
        while (await feed.receive_json()).get("permissions", {}).get("role") != "viewer":
            pass
    assert (await hosted.call("POST", f"services/{own}/restart", session, {}))[0] == 403


async def test_use_keeps_a_session_for_twelve_hours_at_most(hosted):
    session = await hosted.sign_in(await hosted.user())
    statuses = []
    for _ in range(15):
        hosted.rig.clock.time += 50 * MINUTE
        statuses.append((await hosted.call("POST", "renew", session, {}))[0])
    assert statuses == [200] * 14 + [401]


async def test_a_page_that_only_polls_renews_nothing(hosted):
    session = await hosted.sign_in(await hosted.user())
    statuses = []
    for path in ("session", "routes", "routes"):
        hosted.rig.clock.time += 25 * MINUTE
        statuses.append((await hosted.call("GET", path, session))[0])
    assert statuses == [200, 200, 401]


async def test_a_user_has_a_bounded_number_of_sessions(hosted):
    token = await hosted.user()
    replies = [await hosted.call("POST", "sign-in", token, {}) for _ in range(11)]
    assert [status for status, _ in replies] == [200] * 10 + [429]
    for _ in range(15):
        hosted.rig.clock.time += MINUTE
        await hosted.sign_in(token)
    assert [len(user.sessions) for user in hosted.rig.control.current.users] == [sessions.MAX_SESSIONS]
    assert (await hosted.call("GET", "session", replies[0][1]["session"]))[0] == 401


async def test_a_sibling_host_can_neither_use_nor_open_a_session(hosted):
    token = await hosted.user()
    session = await hosted.sign_in(token)
    for origin in ("https://shop.example.com", f"http://{HOST}", f"{ORIGIN}:8443", "null", None):
        assert (await hosted.call("POST", "sign-in", token, {}, Origin=origin))[0] == 403
        assert (await hosted.call("POST", "sign-out", session, {}, Origin=origin))[0] == 403
        with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
            await hosted.connect("feed", session, origin)
    assert (await hosted.call("GET", "routes", session, Origin="https://shop.example.com"))[0] == 403
    assert (await hosted.call("GET", "routes", "", Cookie=f"session={session}"))[0] == 401


async def test_without_a_session_there_are_only_the_pages(hosted):
    paths = [("GET", path) for path in (*QUERIES, "session", "feed", "services/{id}/logs")]
    paths += [("POST", path) for path in (*ACTIONS, DOWNLOAD, "renew")]
    for number, (method, path) in enumerate(paths):
        for credential in ("", "0" * 64):
            status, reply = await hosted.call(
                method, filled(path), credential, {}, address=f"10.0.0.{number}"
            )
            assert (status, "sign in" in reply["message"]) == (401, True), path
    async with hosted.http.get(f"http://{HOST}/") as reply:
        assert "default-src 'none'" in reply.headers["Content-Security-Policy"]
        assert HOST not in await reply.text()


async def test_a_flood_hardly_reaches_the_daemon_and_locks_nobody_out(hosted, monkeypatch):
    async def counted():
        reads.append(1)
        return await read()

    token = await hosted.user()
    session = await hosted.sign_in(token)
    reads, read = [], hosted.rig.control.read_state_and_managers
    monkeypatch.setattr(hosted.rig.control, "read_state_and_managers", counted)
    began = asyncio.get_running_loop().time()
    for number in range(300):
        status, _ = await hosted.call("GET", "session", f"{number:064}", address=f"10.0.0.{number % 20}")
        assert status in (401, 429)
    seconds = asyncio.get_running_loop().time() - began
    assert len(reads) <= child.UNKNOWN_IN_TOTAL.burst + seconds * child.UNKNOWN_IN_TOTAL.per_second
    assert (await hosted.call("GET", "routes", session, address="10.0.0.1"))[0] == 200
    assert (await hosted.call("POST", "sign-in", token, {}, address="10.0.0.1"))[0] == 200


async def test_an_expired_token_is_limited_like_any_other(hosted):
    token = await hosted.user(ExpiresIn=30 * MINUTE)
    await hosted.sign_in(token)
    hosted.rig.clock.time += 31 * MINUTE
    while (status := (await hosted.call("POST", "sign-in", token, {}))[0]) != 429:
        assert status == 401


async def test_a_session_has_a_bounded_number_of_pages(hosted):
    session = await hosted.sign_in(await hosted.user())
    async with AsyncExitStack() as stack:
        for _ in range(child.MAX_PAGES):
            await (await stack.enter_async_context(hosted.connect("feed", session))).receive_json()
        assert await is_closed(await stack.enter_async_context(hosted.connect("feed", session)))


async def test_the_web_server_runs_only_while_the_dashboard_is_on(hosted):
    session = await hosted.sign_in(await hosted.user())
    async with hosted.connect("feed", session) as feed:
        await set_dashboard(hosted.rig, "")
        assert await is_closed(feed)
    while (hosted.rig.socket.parent / "dashboard").exists():
        await asyncio.sleep(0.01)


def process_with_argument(argument: Path) -> Path:
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            if bytes(argument) in (process / "cmdline").read_bytes().split(b"\0"):
                return process
    raise ProcessLookupError(argument)


@pytest.mark.skipif(os.geteuid() != 0, reason="needs root")
async def test_the_web_server_has_no_privilege_and_no_file_but_its_socket(hosted):
    await hosted.sign_in(await hosted.user())
    private = hosted.rig.socket.parent / "dashboard/private"
    process = process_with_argument(private / "api.sock")
    lines = (line.partition(":") for line in (process / "status").read_text().splitlines())
    status = {name: value.split() for name, _, value in lines}
    assert status["Uid"] == status["Gid"] == [str(child.USER_ID)] * 4
    assert (status["Groups"], int(status["CapPrm"][0], 16)) == ([], 0)
    assert (private.stat().st_uid, private.stat().st_mode & 0o777) == (0, 0o710)
    with suppress(PermissionError):  # a container's root may lack CAP_SYS_PTRACE
        assert os.listdir(process / "root") == os.listdir(process / "cwd") == ["api.sock"]
