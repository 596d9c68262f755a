"""The applications' user: writes and reads through HTTPS on every node, with a WebSocket or a stream open.

It runs on the lab's client node, and never repeats a request. `Client` is the test's handle on it.
"""

import asyncio
import itertools
import json
import random
import re
import ssl
import subprocess
import sys
import time
from collections.abc import AsyncIterator, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import asdict, dataclass
from pathlib import Path

import aiohttp

from swarmpy.lab import lab as labs
from swarmpy.lab import nodes
from swarmpy.lab.layout import CLIENT, Lab
from swarmpy.lab.processes import timeout_scale

HOST = "shop.test"
INTERVAL = 0.25
"""Seconds between two writes, and between two reads. They do not wait for earlier responses."""
TIMEOUT = 60


@dataclass
class Exchange:
    """A request and its outcome. Opening the WebSocket is one too, which ends with its first message."""

    request: str
    node: str
    started: float
    seconds: float = 0
    status: int = 0
    release: str = ""
    """The release that answered. Empty if the proxy or nginx did, or nobody."""
    unavailable: str = ""
    body: str = ""
    failed: bool = True
    closed_release: str = ""
    """For /live: the release that the previous connection went to."""
    page_release: str = ""
    """For a script: the release whose page asked for it."""
    cookies: str = ""

    def __str__(self) -> str:
        at = time.strftime("%T", time.gmtime(self.started)) + f"{self.started % 1:.2f}"[1:]
        answer = f"{self.status} from {self.release or 'no release'} after {self.seconds:.1f} s"
        return f"{at} {self.request} via {self.node}: {answer}: {self.body[:120]!r}"


class Client:
    def __init__(self, process: subprocess.Popen[str]) -> None:
        self._process = process

    def collect(self) -> list[Exchange]:
        """Wait for the requests in progress, and return all that were not collected before."""
        return self._call("collect")

    def read_back(self) -> list[Exchange]:
        """Read every acknowledged write."""
        return self._call("read_back")

    def get(self, path: str) -> list[Exchange]:
        """Request a page from every node, apart from the regular traffic."""
        return self._call("get", path)

    def visit(self, paths: list[str]) -> None:
        """Add these requests to the regular traffic, all at once."""
        self._call("visit", *paths)

    def _call(self, *command: str) -> list[Exchange]:
        print(json.dumps(command), file=self._process.stdin, flush=True)
        return [Exchange(**fields) for fields in json.loads(self._process.stdout.readline())]


@contextmanager
def running(lab: Lab, ca_file: Path, live: str, page: str = "") -> Iterator[Client]:
    addresses = json.dumps({node.name: node.address for node in lab.members})
    program = [sys.executable, __file__, str(ca_file), live, addresses, str(timeout_scale()), page]
    command = labs.node_command(lab, lab.node(CLIENT), program)
    pipe = subprocess.PIPE
    with subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, env=nodes.environment(lab)) as process:
        yield Client(process)  # it exits when its input is closed


class _User:
    def __init__(self, session: aiohttp.ClientSession, addresses: dict[str, str]) -> None:
        self._session = session
        self._addresses = addresses
        self._random = random.Random(1)
        self._acknowledged: list[str] = []
        self._exchanges: list[asyncio.Future[Exchange]] = []

    async def browse(self, interval: float, page: str) -> None:
        for number in itertools.count():
            self._start(self._write(f"note-{number}"))
            if self._acknowledged:
                self._start(self._read(self._random.choice(self._acknowledged)))
            if page:
                self._start(self._load(page))
            await asyncio.sleep(interval)

    async def stay_connected(self, live: str) -> None:
        """Keep /live open, and open it again when it closes, as a browser's script would."""
        messages = self._websocket if live == "websocket" else self._events
        release = ""
        had_message = False
        while True:
            exchange = Exchange("GET /live", self._any_node(), time.time(), closed_release=release)
            opened = asyncio.get_running_loop().create_future()
            self._exchanges.append(opened)
            try:
                async for release in messages(exchange):
                    if not opened.done():
                        exchange.release = release
                        exchange.failed = False
                        opened.set_result(_ended(exchange))
            except (aiohttp.ClientError, OSError) as error:
                exchange.body = repr(error)
                # A stop-first update closes event streams, which may hit one before its first message.
                if had_message and exchange.status == 200 and isinstance(error, aiohttp.ClientPayloadError):
                    exchange.failed = False
            had_message = opened.done()
            if not had_message:
                opened.set_result(_ended(exchange))
                await asyncio.sleep(1)

    async def collect(self) -> list[Exchange]:
        exchanges, self._exchanges = self._exchanges, []
        return await asyncio.gather(*exchanges)

    async def read_back(self) -> list[Exchange]:
        limit = asyncio.Semaphore(4)

        async def read(key: str) -> Exchange:
            async with limit:
                return await self._read(key)

        return await asyncio.gather(*map(read, self._acknowledged))

    async def get(self, path: str) -> list[Exchange]:
        return await asyncio.gather(*(self._send("GET", path, node) for node in self._addresses))

    async def visit(self, *paths: str) -> list[Exchange]:
        for path in paths:
            self._start(self._send("GET", path, self._any_node()))
        return []

    def _start(self, request: Coroutine[None, None, Exchange]) -> None:
        self._exchanges.append(asyncio.create_task(request))

    def _any_node(self) -> str:
        return self._random.choice(list(self._addresses))

    async def _write(self, key: str) -> Exchange:
        exchange = await self._send("POST", f"/notes/{key}", self._any_node(), text_of(key))
        exchange.failed = exchange.status != 201
        if not exchange.failed:
            self._acknowledged.append(key)
        return exchange

    async def _read(self, key: str) -> Exchange:
        exchange = await self._send("GET", f"/notes/{key}", self._any_node())
        exchange.failed |= exchange.body != text_of(key)
        return exchange

    async def _load(self, path: str) -> Exchange:
        """Load a page and then its script, which must be that of the page's release."""
        page = await self._send("GET", path, self._any_node(), Accept="text/html")
        if page.failed:
            return page
        [source] = re.findall(r'src="([^"]+)"', page.body)
        browser = {"Cookie": page.cookies, "Sec-Fetch-Dest": "script"}
        script = await self._send("GET", source, self._any_node(), **browser)
        script.page_release = page.release
        script.failed |= page.release not in script.body
        return script

    async def _send(
        self, method: str, path: str, node: str, body: str | None = None, **headers: str
    ) -> Exchange:
        exchange = Exchange(f"{method} {path}", node, time.time())
        url = f"https://{self._addresses[node]}{path}"
        if self._random.random() < 0.2:
            headers["Connection"] = "close"
        try:
            async with self._session.request(
                method, url, data=body, headers=headers, server_hostname=HOST
            ) as response:
                exchange.body = await response.text()
                exchange.cookies = "; ".join(f"{one.key}={one.value}" for one in response.cookies.values())
                _note_answer(exchange, response)
                exchange.failed = response.status != 200
        except (aiohttp.ClientError, OSError) as error:
            exchange.body = repr(error)
        return _ended(exchange)

    async def _websocket(self, exchange: Exchange) -> AsyncIterator[str]:
        url = f"wss://{self._addresses[exchange.node]}/live"
        try:
            async with self._session.ws_connect(url, server_hostname=HOST) as socket:
                exchange.status = 101
                await socket.send_str("which release?")
                while (message := await socket.receive(TIMEOUT)).type is aiohttp.WSMsgType.TEXT:
                    yield message.data
                    await asyncio.sleep(0.5)
                    await socket.send_str("which release?")
        except aiohttp.WSServerHandshakeError as error:
            _note_answer(exchange, error)

    async def _events(self, exchange: Exchange) -> AsyncIterator[str]:
        url = f"https://{self._addresses[exchange.node]}/live"
        timeout = aiohttp.ClientTimeout(sock_read=TIMEOUT)
        async with self._session.get(url, server_hostname=HOST, timeout=timeout) as response:
            _note_answer(exchange, response)
            async for line in response.content:
                if line.startswith(b"data: "):
                    yield line.decode().split()[1]


def text_of(key: str) -> str:
    return f"the text of {key}"


def _note_answer(exchange: Exchange, answer: aiohttp.ClientResponse | aiohttp.ClientResponseError) -> None:
    exchange.status = answer.status
    exchange.release = answer.headers.get("X-Release", "")
    exchange.unavailable = answer.headers.get("X-Unavailable", "")


def _ended(exchange: Exchange) -> Exchange:
    exchange.seconds = time.time() - exchange.started
    return exchange


async def _main(ca_file: str, live: str, addresses: str, scale: str, page: str) -> None:
    connector = aiohttp.TCPConnector(ssl=ssl.create_default_context(cafile=ca_file), limit=0)
    timeout = aiohttp.ClientTimeout(total=TIMEOUT * float(scale))
    async with aiohttp.ClientSession(connector=connector, timeout=timeout, headers={"Host": HOST}) as session:
        session._retry_connection = False  # aiohttp would repeat a GET whose connection breaks
        user = _User(session, json.loads(addresses))
        async with asyncio.TaskGroup() as group:
            work = (user.browse(INTERVAL * float(scale), page), user.stay_connected(live))
            tasks = [group.create_task(one) for one in work]
            while line := await asyncio.to_thread(sys.stdin.readline):
                name, *arguments = json.loads(line)
                exchanges = await getattr(user, name)(*arguments)
                print(json.dumps([asdict(exchange) for exchange in exchanges]), flush=True)
            for task in tasks:
                task.cancel()


if __name__ == "__main__":
    asyncio.run(_main(*sys.argv[1:]))
