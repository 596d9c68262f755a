"""A cluster with the stacks `shop` and `billing`, and a socket for each user that stands in for the listener.

Every name and value of `billing` contains "billing", so that a test can tell whether a reply shows any.
"""

import asyncio
import base64
import copy
import dataclasses
import os
import shutil
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from msgspec.structs import replace

from swarmpy.api.errors import error_middleware
from swarmpy.api.router import Request
from swarmpy.cli.main import main
from swarmpy.migrations.state import convert
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.objects import Blob, Image, User
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.ports.audit import current_caller, current_user
from swarmpy.state.changes import Put
from tests.api.conftest import Rig
from tests.plugins.prerequisites import require

STACK = "com.docker.stack.namespace"
PASSWORD = "billing-password"
CREDENTIALS = base64.urlsafe_b64encode(b'{"username":"billing","password":"x"}').decode()
USERS = (
    User(id="ci", name="ci", role="deployer", stacks=("shop",)),
    User(id="dev", name="dev", role="deployer", stacks=("shop",), grants=("exec",)),
    User(id="guest", name="guest", role="viewer", stacks=("shop",)),
    User(id="auditor", name="auditor", role="viewer"),
    User(id="root", name="root", role="admin"),
)


def encoded(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def merged(base: Any, patch: Any) -> Any:
    if not (isinstance(base, dict) and isinstance(patch, dict)):
        return copy.deepcopy(patch)
    return copy.deepcopy(base) | {key: merged(base.get(key), value) for key, value in patch.items()}


def container(**fields: Any) -> dict[str, Any]:
    return {"TaskTemplate": {"ContainerSpec": fields}}


def service(name: str = "shop_web", *patches: dict[str, Any], stack: str = "") -> dict[str, Any]:
    labels = {STACK: stack or name.partition("_")[0]}
    spec = {"Name": name, "Labels": labels, **container(Image="nginx:1.25", Labels=labels)}
    for patch in patches:
        spec = merged(spec, patch)
    return spec


def named(name: str, **fields: Any) -> dict[str, Any]:
    return {"Name": name, "Labels": {STACK: name.partition("_")[0]}, **fields}


def image(digit: str) -> Image:
    layer = Blob(f"sha256:{digit * 63}0", 10)
    return Image(id=digit * 64, os="linux", architecture="amd64", config_size=1, layers=(layer,))


@dataclasses.dataclass
class Team:
    """`admin` is the local socket."""

    admin: Rig
    users: dict[str, Rig]
    directory: Path
    capfd: pytest.CaptureFixture[str]

    def __getattr__(self, name: str) -> Rig:
        return self.users[name]

    @property
    def state(self) -> Any:
        return self.admin.control.current

    async def grant(self, *grants: str, stack: str = "shop") -> None:
        status, reply = await self.admin.call("POST", f"/swarmpy/v1/stacks/{stack}/grants", {"Add": grants})
        assert status == 200, reply

    async def push(self, user: str, name: str, pushed: Image) -> None:
        """Submit the command that ends a push."""
        token = current_caller.set(Caller(user_id=user, user=user))
        try:
            await self.admin.control.submit(c.RecordImage(image=pushed, name=name))
        finally:
            current_caller.reset(token)

    async def run(self, cli: str, user: Rig, *words: str) -> tuple[int, str]:
        """Run `swarmpy` or `docker`, and return its exit code and output."""
        if cli == "swarmpy":
            self.capfd.readouterr()
            code = await asyncio.to_thread(main, ["-H", f"unix://{user.socket}", *words])
            return code, "".join(self.capfd.readouterr())
        require("docker_cli")
        env = {
            "DOCKER_HOST": f"unix://{user.socket}",
            "PATH": os.environ["PATH"],
            "HOME": str(self.directory),
        }
        process = await asyncio.create_subprocess_exec(
            shutil.which("docker"), *words, env=env, stdin=asyncio.subprocess.DEVNULL,
            stdout=asyncio.subprocess.PIPE, stderr=asyncio.subprocess.STDOUT,
        )  # fmt: skip
        output, _ = await process.communicate()
        return process.returncode, output.decode()

    async def deploy_file(self, cli: str, user: Rig, text: str, stack: str = "shop") -> tuple[int, str]:
        (path := self.directory / "compose.yaml").write_text(f'version: "3.8"\n{text}')
        detach = ["--detach"] * (cli == "swarmpy")
        return await self.run(
            cli, user, "stack", "deploy", *detach, "--resolve-image=never", "-c", str(path), stack
        )


async def deploy(user: Rig, stack: str = "shop", query: str = "", **body: Any) -> tuple[int, Any]:
    return await user.call("POST", f"/swarmpy/v1/stacks/{stack}/deploy{query}", body)


async def update(
    user: Rig, name: str, *patches: dict[str, Any], query: str = "", **more: Any
) -> tuple[int, Any]:
    status, found = await user.call("GET", f"/services/{name}")
    assert status == 200, found
    spec = found["Spec"]
    for patch in patches:
        spec = merged(spec, patch)
    path = f"/services/{name}/update?version={found['Version']['Index']}{query}"
    return await user.call("POST", path, spec, **more)


async def _serve_as(rig: Rig, name: str, stack: AsyncExitStack) -> Rig:
    async def serve(request: Request) -> web.StreamResponse:
        current_user.set(rig.control.current.users[name])
        current_caller.set(Caller(user_id=name, user=name))
        return await error_middleware(request, rig.server.routes.serve)

    loop, path = asyncio.get_running_loop(), rig.socket.with_name(f"{name}.sock")
    http = web.Server(serve, request_factory=partial(Request, loop=loop), handler_cancellation=True)
    stack.push_async_callback(http.shutdown, 0.1)
    stack.callback((await loop.create_unix_server(http, str(path))).close)
    session = aiohttp.ClientSession(connector=aiohttp.UnixConnector(path=str(path)))
    return dataclasses.replace(rig, socket=path, session=await stack.enter_async_context(session))


async def _deploy_billing(rig: Rig) -> None:
    await rig.control.submit(c.RecordImage(image=image("b"), name="billing-api"))
    secret = {"SecretName": "billing_key", "File": {"Name": "key"}}
    mounts = [{"Type": "volume", "Source": "billing_data", "Target": "/data"}]
    database = service(
        "billing_db",
        container(Image="registry.example.com/billing/db:1", Env=[f"PASSWORD={PASSWORD}"], Mounts=mounts),
        {"TaskTemplate": {"Networks": [{"Target": "billing_net", "Aliases": ["db"]}]}},
    )
    api = service(
        "billing_api",
        container(Image="billing-api", Secrets=[secret]),
        {"Labels": {"io.swarmpy.routes": "billing.example.com,port=80,tls=off"}},
        {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 9000}]}},
    )
    status, reply = await deploy(
        rig,
        "billing",
        Networks=[named("billing_net", Driver="overlay")],
        Secrets=[named("billing_key", Data=encoded(PASSWORD))],
        Configs=[named("billing_conf", Data=encoded(PASSWORD))],
        Services=[database, api],
        RegistryAuth={"billing_db": CREDENTIALS},
    )
    assert status == 200, reply


@pytest.fixture
async def team(
    rig: Rig, tmp_path: Path, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> AsyncIterator[Team]:
    monkeypatch.setenv("HOME", str(tmp_path))
    nodes = rig.control.current.nodes
    rig.control.evolve(
        [
            Put(replace(one, description=replace(one.description, feature_level=FEATURE_LEVEL)))
            for one in nodes
        ]
    )
    rig.control.evolve(list(convert(rig.control.current).changes))
    for user in USERS:
        await rig.control.submit(c.CreateUser(user=user))
    await _deploy_billing(rig)
    async with AsyncExitStack() as stack:
        yield Team(
            rig, {user.name: await _serve_as(rig, user.name, stack) for user in USERS}, tmp_path, capfd
        )
