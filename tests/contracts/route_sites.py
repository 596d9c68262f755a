"""The fixture `site` of the route contracts, on the fake proxy or on HAProxy."""

import asyncio
import os
import shutil
import subprocess
import tempfile
from dataclasses import replace
from pathlib import Path

import aiohttp
import pytest

from swarmpy.features.routes.adapter.proxy import runtime
from swarmpy.features.routes.adapter.proxy.process import MasterProcess
from swarmpy.features.routes.adapter.proxy.proxy import HAProxy
from swarmpy.model.routes import Certificates
from swarmpy.sim.fakes.routes.proxy import SimProxy
from tests import haproxies
from tests.contracts.proxy_site import Reply, Site, config, self_signed

root = pytest.mark.root
PASSWORD = (
    "ann:$6$saltsalt$TVLlQcbpFVof5W3Yz4DTP6gRstiNuHwwTt6GLc1E5n0U0aDehy0S5knV8wiOQSpT0Y77vwPZN.Pq.H91p5hVO1"
)
"""The password is "secret"."""


class Real(Site):
    def __init__(self, namespace: str, directory: Path) -> None:
        super().__init__(namespace)
        self.directory, self.process = directory, MasterProcess(directory)
        self.proxy = HAProxy(directory)

    async def apply(self, routes, certificates=None, **settings):
        return await self.proxy.apply(self.namespace, config(routes, certificates, **settings))

    async def get(self, host: str, path: str = "/") -> Reply:
        return await self.curl(f"http://{host}{path}")

    async def answers(self, count: int, *, preview: bool = False) -> list[str | int]:
        """Return who answered each request: a task, or the proxy with a status."""
        found = []
        async with self.client() as client:
            for _ in range(count):
                async with client.get("/", headers={"Swarmpy-Canary": "always"} if preview else {}) as reply:
                    found.append((await reply.json())["task"] if reply.ok else reply.status)
        return found

    async def websocket(self) -> asyncio.Task:
        """Open one, and return a task that ends when it is closed."""
        opened = asyncio.Event()

        async def run():
            async with self.client() as client, client.ws_connect("/ws") as connection:
                opened.set()
                await connection.receive()

        task = asyncio.create_task(run())
        await opened.wait()
        return task

    async def workers(self) -> list[int]:
        return runtime.parse_workers(await runtime.ask(self.process.socket, "show proc"))

    def client(self, scheme: str = "http") -> aiohttp.ClientSession:
        connector = aiohttp.TCPConnector(socket_factory=lambda _address: self.socket())
        return aiohttp.ClientSession(f"{scheme}://127.0.0.1", connector=connector, headers={"Host": "a.test"})


class Fake:
    def __init__(self) -> None:
        self.proxy, self.entered, self.release = SimProxy(), asyncio.Event(), asyncio.Event()

    async def apply(self, routes, node=None):
        return await self.proxy.apply("", config(routes, node=node))

    async def websocket(self) -> asyncio.Task:
        opened = asyncio.create_task(self.proxy.stream("a.test"))
        await asyncio.sleep(0)
        return opened

    async def get(self, host: str, path: str = "/") -> Reply:
        asyncio.get_running_loop().call_soon(self.entered.set)
        try:
            entry = await self.proxy.request(host, path, 0.3 if path == "/slow" else 0)
        except ConnectionError:
            return Reply(0)
        return Reply(entry.status, seen={"task": entry.task_id})

    async def answers(self, count: int, *, preview: bool = False) -> list[str | int]:
        entries = [await self.proxy.request("a.test", preview=preview) for _ in range(count)]
        return [entry.task_id or entry.status for entry in entries]


@pytest.fixture
async def site(request, monkeypatch):
    if getattr(request, "param", "") == "fake":
        yield Fake()
        return
    if other := os.environ.get(haproxies.VARIABLE):
        monkeypatch.setattr("swarmpy.model.haproxy.SEARCH_PATH", other)
    parent = Path(tempfile.mkdtemp())  # pytest's directories are closed to other users
    parent.chmod(0o755)
    (namespace := parent / "net").touch()
    await asyncio.to_thread(
        subprocess.run, ["unshare", f"--net={namespace}", "ip", "link", "set", "lo", "up"], check=True
    )
    made = Real(str(namespace), parent / "routes")
    await made.start()
    yield made
    await made.proxy.stop()
    await made.stop()
    await asyncio.to_thread(subprocess.run, ["umount", namespace], check=True)
    shutil.rmtree(parent)


both = pytest.mark.parametrize("site", ["fake", pytest.param("real", marks=root)], indirect=True)
A = "a.test,tls=off"
AT_ONCE = f"{A},hold-timeout=0"


async def outcomes(site, task: str) -> tuple[int, int, int]:
    total = (await site.proxy.task_counters())[task].total
    return total.requests, total.errors, total.unanswered


TIMEOUT = 8
OTHER = {"b.test": "t3"}
"""Adding this route takes a reload."""
versions = pytest.mark.parametrize("version", ["--http1.1", "--http2"])


async def logged(site):
    entries = [entry async for entry in site.proxy.access_log(follow=False)]
    return [(entry.path, entry.status, entry.task_id, entry.reason) for entry in entries]


async def until_logged(site, count):
    """HAProxy logs a request after it has sent the response."""
    async with asyncio.timeout(TIMEOUT):
        while len(entries := await logged(site)) < count:
            await asyncio.sleep(0.02)
    return entries


async def until_open(site, count):
    """Wait until the current worker has so many requests to routes."""
    async with asyncio.timeout(TIMEOUT):
        while True:
            lines = await runtime.ask_worker(site.process.socket, (await site.workers())[0], ["show sess"])
            if sum(" be=web:" in line for line in lines) >= count:
                return
            await asyncio.sleep(0.02)


async def hold(site, routes, seconds=60):
    """Apply `routes` with a hold on the first."""
    plain = config(routes)
    first = replace(plain.backends[0], held_until=asyncio.get_running_loop().time() + seconds)
    held = replace(plain, backends=(first, *plain.backends[1:]))
    await site.proxy.apply(getattr(site, "namespace", ""), held)
    return first.name


def certificates():
    return Certificates({"a.test": self_signed("a.test")})


async def until_ended(site, task, routes, **options):
    """Reconcile as the agent does, until the task has ended."""
    async with asyncio.timeout(TIMEOUT):
        while not task.done():
            await site.apply(routes, **options)
            await asyncio.wait([task], timeout=0.1)
    return task.result()


def cookies(size: int) -> tuple[str, str]:
    return "-H", "Cookie: " + "; ".join(f"c{n:03}={'x' * 993}" for n in range(size // 1000))
