"""`swarmpy user`, `swarmpy context`, the `tcp://` client and the docker CLI, against the real listener."""

import asyncio
import json
import socket
import stat
import time
from contextlib import suppress
from pathlib import Path

import pytest

from swarmpy.client.errors import CommandError
from swarmpy.client.tcp import Address, Managers
from swarmpy.features.users import pki
from swarmpy.model import user_tokens
from tests.features.users.conftest import USERS, Remote, read_to_end


async def test_user_commands(remote: Remote) -> None:
    created = await remote.local("user", "create", "ci", "--role=deployer", "--stack=shop", "--expires=90d")
    assert user_tokens.pin_of(created.out.strip()) == pki.digest(remote.rig.control.current.cluster.api.cert)
    await remote.local("user", "update", "ci", "--stack-add=blog", "--grant-add=exec")
    row = (await remote.local("user", "ls")).out.splitlines()[1]
    assert row.split() == ["ci", "deployer", "blog,", "shop", "exec", "active", "2024-02-12T22:13:20Z"]
    assert json.loads((await remote.local("user", "inspect", "ci")).out)[0]["Stacks"] == ["blog", "shop"]
    assert f" API Port: {remote.port}\n" in (await remote.local("info")).out
    removed = await remote.local("user", "rm", "ci", "nobody")
    assert (removed.code, removed.out, "user nobody not found" in removed.err) == (1, "ci\n", True)


@pytest.mark.parametrize(
    ("path", "body", "message"),
    [
        ("", {"Name": "V", "Role": "admin"}, "already exists"),
        ("", {"Name": "a b", "Role": "admin"}, "invalid user name"),
        ("", {"Name": "a" * 65, "Role": "admin", "DockerHost": "m1"}, "invalid user name"),
        ("", {"Name": "a", "Role": "deployer"}, "at least one stack"),
        ("", {"Name": "a", "Role": "deployer", "Stacks": ["*"]}, "invalid stack name"),
        ("", {"Name": "a", "Role": "admin", "Stacks": ["shop"]}, "takes no stacks"),
        ("", {"Name": "a", "Role": "admin", "ExpiresIn": -1}, "ExpiresIn"),
        ("", {"Name": "a", "Role": "admin", "DockerHost": "m1:2376"}, "invalid host"),
        ("", {"Name": "a", "Role": "viewer", "Stack": ["shop"]}, "unknown field"),
        ("/v", {"RemoveStacks": ["shop"]}, "would see all stacks"),
        ("/v", {"RemoveStacks": ["shpo"]}, "has no stack shpo"),
        ("/v", {"Role": "deployer", "AllStacks": True}, "is for viewers"),
    ],
)
async def test_bad_requests_change_nothing(remote: Remote, path: str, body: dict, message: str) -> None:
    await remote.user("v", "viewer", Stacks=["shop"])
    before = remote.rig.control.current
    status, reply = await remote.rig.call("POST", USERS + path, body)
    assert (status in (400, 409), message in reply["message"]) == (True, True), reply
    assert remote.rig.control.current is before


@pytest.mark.parametrize(
    ("role", "words", "message"),
    [
        ("deployer", "rm blog", "'swarmpy user update --stack-add blog ci'"),
        ("deployer", "rm shop blog", "'swarmpy user update --stack-add blog ci'"),
        ("deployer", "deploy --build -c FILE blog", "'swarmpy user update --stack-add blog ci'"),
        ("viewer", "deploy --build -c FILE shop", "needs the role deployer"),
    ],
)
async def test_a_stack_that_the_user_cannot_change_is_refused_first(
    remote: Remote, tmp_path: Path, role: str, words: str, message: str
) -> None:
    token = await remote.user("ci", role, Stacks=["shop"])
    (file := tmp_path / "compose.yaml").write_text("services: {web: {build: .}}")
    variables = {"SWARMPY_HOST": remote.host, "SWARMPY_TOKEN": token, "DOCKER_HOST": f"unix://{tmp_path}/no"}
    result = await remote.swarmpy("stack", *words.replace("FILE", str(file)).split(), **variables)
    assert (result.code, message in result.err, "Nothing found" in result.err) == (1, True, False), result.err


async def test_an_admin_rotates_its_own_token(remote: Remote) -> None:
    old = await remote.user()
    new = await remote.swarmpy("user", "rotate", "root", SWARMPY_HOST=remote.host, SWARMPY_TOKEN=old)
    assert [(await remote.get(USERS, token))[0] for token in (old, new.out.strip())] == [401, 200]


async def test_contexts(remote: Remote) -> None:
    token, file = await remote.user(), remote.home / ".config/swarmpy/contexts.json"
    gone = f"unix://{remote.home}/gone.sock"
    await remote.swarmpy("context", "create", "prod", remote.host, "--token-file=-", stdin=f"{token}\n")
    await remote.swarmpy("context", "create", "gone", gone)
    await remote.swarmpy("context", "use", "prod")
    assert [stat.S_IMODE(path.stat().st_mode) for path in (file, file.parent)] == [0o600, 0o700]
    listed = (await remote.swarmpy("context", "ls")).out
    assert listed.splitlines()[-1].split() == ["prod", "*", remote.host]
    results = await asyncio.gather(
        remote.swarmpy("node", "ls"),
        remote.swarmpy("--context", "prod", "node", "ls", SWARMPY_HOST=gone, SWARMPY_TOKEN="x"),
        remote.swarmpy("node", "ls", SWARMPY_CONTEXT="gone"),
        remote.swarmpy("node", "ls", SWARMPY_HOST=gone, SWARMPY_CONTEXT="prod"),
        remote.swarmpy("-H", gone, "node", "ls", SWARMPY_HOST=remote.host),
    )
    assert [(done.code, gone in done.err) for done in results] == [(0, False)] * 2 + [(1, True)] * 3


def ping(managers: Managers, method: str = "GET") -> int:
    with managers.request(method, "/_ping", {}, b"", 60) as (_, response):
        response.read()
        return response.status


def close_idle(managers: Managers) -> None:
    for link in managers._idle:
        link.source.close()


async def test_token_is_sent_only_to_its_cluster(remote: Remote) -> None:
    token, received = await remote.user(), asyncio.Queue()

    async def record(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        received.put_nowait(await read_to_end(reader))
        writer.close()

    context = pki.server_context(*pki.create_root(time.time_ns()), ["127.0.0.1"])
    async with await asyncio.start_server(record, "127.0.0.1", 0, ssl=context) as server:
        other = Address(*server.sockets[0].getsockname())
        with pytest.raises(CommandError, match="not a manager of the token's cluster"):
            await asyncio.to_thread(ping, Managers((other,), token))
        assert (
            await asyncio.to_thread(ping, Managers((other, Address("127.0.0.1", remote.port)), token)) == 200
        )
    while not received.empty():
        assert received.get_nowait() == b""


@pytest.mark.parametrize(
    ("answer", "method", "fails_over"),
    [
        (b"HTTP/1.1 503 x\r\nX-Swarmpy-Not-Served: 1\r\nContent-Length: 0\r\n\r\n", "POST", True),
        (b"HTTP/1.1 503 x\r\nContent-Length: 0\r\nConnection: close\r\n\r\n", "POST", False),
        (b"", "GET", True),
        (b"", "POST", False),
    ],
)
async def test_only_what_had_no_effect_goes_to_the_next_manager(
    remote: Remote, answer: bytes, method: str, fails_over: bool
) -> None:
    token, api = await remote.user(), remote.rig.control.current.cluster.api

    async def failing(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(answer)
        writer.close()

    context = pki.server_context(api.cert, api.key, [])
    async with await asyncio.start_server(failing, "127.0.0.1", 0, ssl=context) as server:
        with socket.socket() as down:
            down.bind(("127.0.0.1", 0))
            addresses = (down.getsockname(), server.sockets[0].getsockname(), ("127.0.0.1", remote.port))
            managers, status = Managers(tuple(Address(*one) for one in addresses), token), 503
            with suppress(OSError):
                status = await asyncio.to_thread(ping, managers, method)
    assert (status != 503) == fails_over


async def test_a_connection_is_used_again(remote: Remote) -> None:
    managers = Managers((Address("127.0.0.1", remote.port),), await remote.user("v", "viewer"))
    await asyncio.to_thread(ping, managers)
    first = list(managers._idle)
    await asyncio.to_thread(ping, managers)
    assert managers._idle == first != []
    close_idle(managers)


@pytest.mark.docker_cli
async def test_docker_context(remote: Remote) -> None:
    file = remote.home / "root.dockercontext"
    flags = ("--role=admin", f"--docker-context={file}", "--docker-host=localhost")
    assert (await remote.local("user", "create", "root", *flags)).code == 0
    assert stat.S_IMODE(file.stat().st_mode) == 0o600
    assert (await remote.run("docker", "context", "import", "prod", str(file))).code == 0
    docker = ("docker", "--context", "prod")
    created = await remote.run(
        *docker, "service", "create", "-d", "--no-resolve-image", "--name=web", "nginx"
    )
    assert created.code == 0, created.err
    assert "web" in (await remote.run(*docker, "service", "ls")).out
    await remote.rig.call("DELETE", f"{USERS}/root")
    refused = await remote.run(*docker, "service", "ls")
    assert (refused.code, "its user was removed" in refused.err) == (1, True), refused.err


async def test_an_unwritable_context_file_creates_no_user(remote: Remote) -> None:
    done = await remote.local(
        "user", "create", "a", "--role=admin", f"--docker-context={remote.home}/no/file"
    )
    assert (done.code, done.out, len(remote.rig.control.current.users)) == (1, "", 0)
