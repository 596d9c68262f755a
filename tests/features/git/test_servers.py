"""Logins to an HTTPS git server and to a registry, both on the loopback."""

import asyncio
import base64
import json
import ssl
import subprocess
import sys
from contextlib import asynccontextmanager

import pytest
from aiohttp import web

from swarmpy.features.git.adapter.registries import EngineRegistries
from swarmpy.features.git.leader.pinning import Pinning
from swarmpy.model.errors import Unavailable
from swarmpy.model.objects import Build
from swarmpy.ports import EngineError
from tests.features.git.server import Project
from tests.plan.harness import PlanHarness

DIGEST = f"sha256:{'a' * 64}"
LIST_BRANCHES = """
import asyncio, sys
from swarmpy.features.git.adapter.repositories import GitRepositories
from swarmpy.model.objects import GitRepository
for token in sys.argv[2:]:
    print(asyncio.run(GitRepositories().list_branches(GitRepository(url=sys.argv[1], token=token))))
"""


def basic(pair):
    return f"Basic {base64.b64encode(pair.encode()).decode()}"


@asynccontextmanager
async def serving(handler, tls=None):
    runner = web.ServerRunner(web.Server(handler))
    await runner.setup()
    try:
        await web.TCPSite(runner, "127.0.0.1", 0, ssl_context=tls).start()
        yield f"127.0.0.1:{runner.addresses[0][1]}"
    finally:
        await runner.cleanup()


@pytest.mark.root
@pytest.mark.slow
async def test_git_logs_in_with_the_token(tmp_path):
    project = Project(tmp_path / "git")
    commit = project.push("First")
    (trusted := tmp_path / "certs").mkdir()
    certificate = trusted / "ca-certificates.crt"
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=git -addext subjectAltName=IP:127.0.0.1"
    subprocess.run(
        [*request.split(), "-keyout", tmp_path / "key", "-out", certificate], check=True, capture_output=True
    )
    tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    tls.load_cert_chain(certificate, tmp_path / "key")

    async def handler(request):
        if request.headers.get("Authorization") == basic("x-access-token:busy"):
            return web.Response(status=429)
        if request.headers.get("Authorization") != basic("x-access-token:right:/@token"):
            return web.Response(status=401, headers={"WWW-Authenticate": 'Basic realm="git"'})
        refs = subprocess.check_output(
            ["git", "upload-pack", "--stateless-rpc", "--advertise-refs", project.origin]
        )
        kind = "application/x-git-upload-pack-advertisement"
        return web.Response(body=b"001e# service=git-upload-pack\n0000" + refs, content_type=kind)

    async with serving(handler, tls) as address:
        process = await asyncio.create_subprocess_exec(
            *("unshare", "--mount", "sh", "-c", f'mount --bind {trusted} /etc/ssl/certs && exec "$@"', "sh"),
            *(
                sys.executable,
                "-c",
                LIST_BRANCHES,
                f"https://{address}/shop.git",
                "right:/@token",
                "wrong-token",
                "busy",
            ),
            stdout=subprocess.PIPE,
        )
        accepted, refused, limited = (await process.communicate())[0].decode().splitlines()
    assert commit in accepted
    assert "Authentication failed" in refused
    assert "https://USER@HOST/PATH" in refused
    assert "wrong-token" not in refused
    assert ("throttled=True" in refused, "throttled=True" in limited) == (False, True)


class Engine:
    async def request(self, _method, _path):
        return {"RegistryConfig": {}}

    def stream(self, *_args, **_options):
        raise EngineError("the Engine got no manifest either")


def login(password):
    return base64.urlsafe_b64encode(json.dumps({"username": "user", "password": password}).encode()).decode()


async def look_up(address, auth=""):
    return await EngineRegistries(Engine()).look_up(f"{address}/a/b:1", auth)


async def test_a_registry_is_asked_only_with_head():
    methods = set()

    async def handler(request):
        authorization = request.headers.get("Authorization")
        if request.path == "/token":
            allowed = (
                authorization == basic("user:password") and request.query["scope"] == "repository:a/b:pull"
            )
            return web.json_response({"token": "granted"} if allowed else {}, status=200 if allowed else 401)
        methods.add((request.method, request.path))
        if authorization == "Bearer granted":
            return web.Response(headers={"Docker-Content-Digest": DIGEST})
        challenge = f'Bearer realm="http://{request.host}/token",service="test",scope="repository:a/b:pull"'
        return web.Response(status=401, headers={"WWW-Authenticate": challenge})

    async with serving(handler) as address:
        assert (await look_up(address, login("password"))).digest == DIGEST
        assert "a private image needs" in (await look_up(address)).error
        assert "may have expired" in (await look_up(address, login("old"))).error
    assert methods == {("HEAD", "/v2/a/b/manifests/1")}


@pytest.mark.parametrize("asks_for_login", ["registry", "target"])
async def test_a_redirect_is_followed_without_the_login(asks_for_login):
    challenge = {"WWW-Authenticate": 'Basic realm="test"'}
    logins = []

    async def target(request):
        logins.append(request.headers.get("Authorization"))
        if asks_for_login == "target":
            return web.Response(status=401, headers=challenge)
        return web.Response(headers={"Docker-Content-Digest": DIGEST})

    async def registry(request):
        if asks_for_login == "registry" and request.headers.get("Authorization") != basic("user:password"):
            return web.Response(status=401, headers=challenge)
        return web.Response(status=307, headers={"Location": f"http://{elsewhere}{request.path}"})

    async with serving(target) as elsewhere, serving(registry) as address:
        answer = await look_up(address, login("password"))
    assert answer.digest == {"registry": DIGEST, "target": ""}[asks_for_login]
    assert set(logins) == {None}


async def test_a_commit_waits_only_for_a_registry_that_is_down():
    log = []
    build = Build(id="b", stack="shop", number=1, commit="a")
    pinning = Pinning(PlanHarness().state, build, EngineRegistries(Engine()), {}, log.append)

    async def handler(request):
        return web.Response(status=int(request.path[-3:]))

    async def pin(status):
        container = {"Image": f"{address}/app:{status}"}
        await pinning.pin_all([{"Name": "shop_web", "TaskTemplate": {"ContainerSpec": container}}])

    async with serving(handler) as address:
        await pin(404)
        assert "no such repository or tag" in log.pop()
        for status in (429, 503):
            with pytest.raises(Unavailable, match=f"is down: HTTP status {status}"):
                await pin(status)
    with pytest.raises(Unavailable, match=f"is down: no answer from {address}"):
        await pin(404)
