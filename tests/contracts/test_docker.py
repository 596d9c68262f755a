"""Tests specific to the real Engine adapter: truncated, slow and malformed responses, and socket handling."""

import asyncio
import gc
import json
import os
import socket
import struct
import threading
import time
from collections.abc import AsyncIterator, Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

from swarmpy.adapters.docker import DockerEngine, client, healthchecks, inspect_cache, networks
from swarmpy.adapters.docker.decoding import (
    MAX_TTY_LINE,
    container_from_inspect,
    decode_error,
    multiplexed_frames,
    split_reference,
    tty_frames,
)
from swarmpy.adapters.docker.engine import LOG_FRAMES_PER_YIELD
from swarmpy.agent.description import describe_node
from swarmpy.ports import (
    DownloadError,
    EngineError,
    EngineUnavailableError,
    LogFrame,
    LogQuery,
    NameConflictError,
    ObservedContainer,
    RateLimitError,
)

VERSION = b'{"ApiVersion":"1.41"}'


class ScriptedServer:
    """A Unix socket server that answers GET /version, and replies to everything else with `answer`."""

    def __init__(self, path: Path, answer: bytes) -> None:
        self.path, self.answer = path, answer
        self._server = socket.socket(socket.AF_UNIX)
        self._server.bind(str(path))
        self._server.listen()
        self._thread = threading.Thread(target=self._serve)
        self._thread.start()

    def _serve(self) -> None:
        while True:
            connection, _ = self._server.accept()
            with connection, suppress(ConnectionError):  # the client may have disconnected
                head = b""
                while b"\r\n\r\n" not in head:
                    piece = connection.recv(65536)
                    if not piece:
                        break
                    head += piece
                if not head:
                    return
                if b" /version" in head or b"/version HTTP" in head:
                    length = str(len(VERSION)).encode()
                    connection.sendall(b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: " + length)
                    connection.sendall(b"\r\n\r\n" + VERSION)
                else:
                    connection.sendall(self.answer)

    def close(self) -> None:
        with socket.socket(socket.AF_UNIX) as last:
            last.connect(str(self.path))
        self._thread.join()
        self._server.close()


@pytest.fixture
async def scripted(tmp_path: Path) -> AsyncIterator[Callable[[bytes], DockerEngine]]:
    made: list[tuple[ScriptedServer, DockerEngine]] = []

    def start(answer: bytes) -> DockerEngine:
        path = Path(os.path.relpath(tmp_path)) / "s"
        made.append((ScriptedServer(path, answer), DockerEngine(f"unix://{path.resolve()}")))
        return made[-1][1]

    yield start
    for script, engine in made:
        await engine.close()
        script.close()


def chunked(*pieces: bytes) -> bytes:
    body = b"".join(b"%x\r\n%s\r\n" % (len(piece), piece) for piece in pieces)
    return b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + body + b"0\r\n\r\n"


async def test_truncated_event_means_engine_unavailable(scripted: Callable[[bytes], DockerEngine]) -> None:
    whole = b'{"Action":"start","Actor":{"ID":"c","Attributes":{"k":"v"}}}\n'
    engine = scripted(chunked(whole, b'{"Action":"di'))
    seen: list[str] = []

    async def watch() -> None:
        async for event in engine.events():
            seen.append(event.action)  # noqa: PERF401  keep the events received before the exception

    with pytest.raises(EngineUnavailableError, match="truncated after"):
        await watch()
    assert seen == ["start"]


async def test_truncated_pull_means_engine_unavailable(
    scripted: Callable[[bytes], DockerEngine],
) -> None:
    engine = scripted(chunked(b'{"status":"Pulling"}\r\n', b'{"status":"Pul'))
    with pytest.raises(EngineUnavailableError, match="truncated after"):
        await engine.pull("web:1")


async def test_registry_error_names_the_image(scripted: Callable[[bytes], DockerEngine]) -> None:
    engine = scripted(chunked(b'{"error":"toomanyrequests: slow down"}\r\n'))
    with pytest.raises(EngineError, match=r"^cannot pull web:1: toomanyrequests: slow down$") as refused:
        await engine.pull("web:1")
    assert not isinstance(refused.value, EngineUnavailableError)


@pytest.mark.parametrize(
    ("lines", "offered"),
    [
        (b'{"status":"Pulling from web","id":"1"}\r\n{"error":"unexpected EOF"}\r\n', True),
        (b'{"error":"write /var/lib/docker/tmp/a: no space left on device"}\r\n', True),
        (b'{"error":"manifest unknown"}\r\n', False),
    ],
)
async def test_a_failed_download_differs_from_a_failed_lookup(
    scripted: Callable[[bytes], DockerEngine], lines: bytes, offered: bool
) -> None:
    with pytest.raises(EngineError) as refused:
        await scripted(chunked(lines)).pull("web:1")
    assert isinstance(refused.value, DownloadError) == offered


@pytest.mark.parametrize(
    "error",
    [
        "toomanyrequests: You have reached your pull rate limit.",
        "error from registry: retry-after: 563.2us, allowed: 44000/minute",
        "error from registry: You have reached your unauthenticated pull rate limit.",
        "unexpected status from GET request to https://registry.test/v2/web: 429 Too Many Requests",
    ],
)
async def test_a_rate_limit_is_recognized_after_progress(
    scripted: Callable[[bytes], DockerEngine], error: str
) -> None:
    lines = b'{"status":"Pulling from web","id":"1"}\r\n{"error":"%s"}\r\n' % error.encode()
    with pytest.raises(RateLimitError):
        await scripted(chunked(lines)).pull("web:1")


async def test_overlapping_networks_are_reported(scripted: Callable[[bytes], DockerEngine]) -> None:
    said = (
        "failed to create shim task: OCI runtime create failed: runc create failed: error running hook #0: exit "
        'status 1, stderr: time=\\"2026-12-18\\" level=fatal msg=\\"failed to add interface veth1 to sandbox: '
        "cannot program address 172.18.0.4/16 in sandbox interface because it conflicts with existing route "
        '{Ifindex: 11 Dst: 172.18.0.0/16 Src: 172.18.0.13 Gw: <nil> Flags: [] Table: 254}\\": unknown'
    )
    body = f'{{"message": "{said}"}}'.encode()
    head = b"HTTP/1.1 500 Error\r\nContent-Type: application/json\r\nConnection: close\r\nContent-Length: "
    engine = scripted(head + str(len(body)).encode() + b"\r\n\r\n" + body)
    with pytest.raises(
        EngineError, match=r"^two of the container's networks have overlapping subnets \(172.18.0.4/16 and"
    ):
        await engine.start("c1")


async def test_non_json_response_raises_port_error(
    scripted: Callable[[bytes], DockerEngine],
) -> None:
    engine = scripted(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\noops")
    with pytest.raises(EngineError):
        await engine.info()
    with pytest.raises(EngineError):
        await engine.containers([])


async def test_unexpected_response_shape_raises_port_error(
    scripted: Callable[[bytes], DockerEngine],
) -> None:
    engine = scripted(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}")
    with pytest.raises(EngineError):
        await engine.inspect("c")


async def test_hung_start_does_not_block_listing(scripted: Callable[[bytes], DockerEngine]) -> None:
    """The Engine blocks an inspect until the container's start completes, which here it never does."""
    listed = (
        b'[{"Id":"c1","Names":["/web.1"],"State":"created","Status":"Created","Labels":{"k":"v"},'
        b'"NetworkSettings":{"Networks":{"none":{"EndpointID":""}}}}]'
    )
    engine = scripted(
        b"HTTP/1.1 200 OK\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(listed) + listed
    )
    [found] = await engine.containers([])
    assert found == ObservedContainer("c1", "web.1", {"k": "v"}, "created", networks=(("none", ""),))


async def test_absent_engine_leaks_no_sockets(tmp_path: Path) -> None:
    """A leaked socket fails the test through its warning."""
    engine = DockerEngine(f"unix://{tmp_path}/none")
    for _ in range(20):
        with pytest.raises(EngineUnavailableError, match=f"unix://{tmp_path}/none is not responding"):
            await engine.info()
    gc.collect()
    await engine.close()


def test_stopped_container_has_no_health() -> None:
    """The Engine reports every stopped container that has a health check as unhealthy."""
    state = {"Status": "exited", "Running": False, "Health": {"Status": "unhealthy", "FailingStreak": 3}}
    assert container_from_inspect({"Id": "c", "State": state}).health == ""
    state = {**state, "Status": "running", "Running": True}
    assert container_from_inspect({"Id": "c", "State": state}).health == "unhealthy"


@pytest.mark.parametrize(
    ("retries", "streak", "health"), [(0, 2, "starting"), (10, 9, "starting"), (1, 1, "unhealthy")]
)
def test_a_paused_container_is_not_unhealthy(retries: int, streak: int, health: str) -> None:
    """The Engine reports it as unhealthy and keeps the failing streak. One failed check must not end the
    task.
    """
    state = {"Status": "paused", "Running": True, "Health": {"Status": "unhealthy", "FailingStreak": streak}}
    config = {"Healthcheck": {"Test": ["CMD", "x"], "Retries": retries}}
    assert container_from_inspect({"Id": "c", "State": state, "Config": config}).health == health


async def test_abandoned_calls_are_bounded(
    dockerd: tuple[Dockerd, DockerEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    """An abandoned call counts toward the limit, or calls to a hung Engine would pile up."""
    monkeypatch.setattr(client, "MAX_REQUESTS", 2)
    told, engine = dockerd
    await engine.close()
    engine.client = client.DockerClient(engine.url)
    told.states, told.stuck = {"a": {}}, {"a": "nothing"}
    for _ in range(5):
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(engine.inspect("a"), 0.05)
    assert len(told.inspected) == engine.client.in_flight == 2
    told.stuck.clear()
    told.ended.set()
    assert (await engine.inspect("a")).pid == 7


@pytest.mark.parametrize("said", [b"<html>", b'{"message":"authorization denied"}'])
async def test_invalid_version_response_means_engine_unavailable(tmp_path: Path, said: bytes) -> None:
    """Such a response must not permanently stop the event stream."""

    async def answer(_: web.Request) -> web.Response:
        return web.Response(status=503, body=said)

    app = web.Application()
    app.router.add_get("/version", answer)
    runner = web.AppRunner(app)
    await runner.setup()
    await web.UnixSite(runner, str(tmp_path / "s")).start()
    engine = DockerEngine(f"unix://{tmp_path}/s")
    for ask in (anext(engine.events()), engine.start("c"), engine.info()):
        with pytest.raises(EngineUnavailableError, match="unexpected response to GET /version"):
            await ask
    await engine.close()
    await runner.cleanup()


async def test_large_log_output_yields_to_the_event_loop(dockerd: tuple[Dockerd, DockerEngine]) -> None:
    """Without yielding, a large log blocks the daemon's event loop for half a second."""
    told, engine = dockerd
    told.states, told.output = {"c": {}}, (struct.pack(">BxxxL", 1, 6) + b"hello\n") * 5000
    turns = 0

    async def others() -> None:
        nonlocal turns
        while True:
            turns += 1
            await asyncio.sleep(0)

    counting = asyncio.create_task(others())
    frames = [frame async for frame in engine.logs("c", LogQuery())]
    counting.cancel()
    assert len(frames) == 5000
    assert turns >= 5000 // LOG_FRAMES_PER_YIELD


class Dockerd:
    """A scriptable fake Engine."""

    def __init__(self) -> None:
        self.states: dict[str, dict[str, Any] | None] = {}
        """Inspect response by container; None makes the inspect fail."""
        self.words: dict[str, tuple[str, str]] = {}
        """State and status in the container listing."""
        self.places: dict[str, dict[str, str]] = {}
        """Networks that all containers are connected to, with their options."""
        self.plugins: list[dict[str, Any]] | None = None
        """Managed plugins; None if the endpoint is unsupported."""
        self.error = ""
        """Error message for rejecting a create as a conflict."""
        self.stuck: dict[str, str] = {}
        """Containers whose inspect hangs after sending "nothing" or the "head", or is "cut" off."""
        self.inspected: list[str] = []
        self.slow = 0.0
        """Seconds that an inspect takes."""
        self.broken = asyncio.Event()
        """Ends the hung inspects without a response."""
        self.stopping, self.ended = 0, asyncio.Event()
        self.output = b""
        """Log output of every container."""
        self.made: list[str] = []
        """Created networks. Each takes 0.3 s."""
        self.release = "28.0.0"
        self.paused: list[tuple[str, str]] = []
        """Pause and unpause calls, each with its container."""

    def app(self) -> web.Application:
        app = web.Application()
        for root in ("", "/v1.41"):
            app.router.add_get(root + "/version", self._version)
            app.router.add_get(root + "/info", self._info)
            app.router.add_get(root + "/plugins", self._plugins)
            app.router.add_get(root + "/events", self._events)
            app.router.add_get(root + "/networks", self._networks)
            app.router.add_post(root + "/networks/create", self._make_network)
            app.router.add_get(root + "/containers/json", self._list)
            app.router.add_get(root + "/containers/{id}/json", self._inspect)
            app.router.add_get(root + "/containers/{id}/logs", self._logs)
            app.router.add_post(root + "/containers/create", self._create)
            app.router.add_post(root + "/containers/{id}/stop", self._stop)
            app.router.add_post(root + "/containers/{id}/{how:(un)?pause}", self._pause)
            app.router.add_delete(root + "/containers/{id}", self._remove)
        return app

    async def _version(self, _: web.Request) -> web.Response:
        return web.json_response({"ApiVersion": "1.41", "Version": self.release})

    async def _pause(self, request: web.Request) -> web.Response:
        self.paused.append((request.match_info["how"], request.match_info["id"]))
        return web.Response(status=204)

    async def _info(self, _: web.Request) -> web.Response:
        return web.json_response({"Name": "w1", "Plugins": {"Volume": ["local"], "Authorization": None}})

    async def _plugins(self, _: web.Request) -> web.Response:
        if self.plugins is None:
            return web.json_response({"message": "page not found"}, status=404)
        return web.json_response(self.plugins)

    async def _events(self, request: web.Request) -> web.StreamResponse:
        response = web.StreamResponse()
        await response.prepare(request)
        await self.ended.wait()
        return response

    async def _networks(self, _: web.Request) -> web.Response:
        made = [{"Name": name, "Id": name, "Created": "", "Labels": {networks.NETWORK_LABEL: "n1"}}
                for name in self.made]  # fmt: skip
        return web.json_response([*({"Name": name} for name in self.places), *made])

    async def _make_network(self, request: web.Request) -> web.Response:
        await asyncio.sleep(0.3)
        self.made.append((await request.json())["Name"])
        return web.json_response({"Id": self.made[-1]}, status=201)

    async def _list(self, _: web.Request) -> web.Response:
        places = {"Networks": {name: {"EndpointID": ""} for name in self.places}}
        return web.json_response(
            [
                {"Id": key, "State": state, "Status": said, "NetworkSettings": places}
                for key, (state, said) in self.words.items()
            ]
        )

    async def _inspect(self, request: web.Request) -> web.StreamResponse:
        key = request.match_info["id"]
        self.inspected.append(key)
        if key in self.stuck:
            response = web.StreamResponse()
            if self.stuck[key] == "head":
                await response.prepare(request)
            if self.stuck[key] == "cut" and request.transport is not None:
                request.transport.abort()
            await self.ended.wait()
            return response
        await asyncio.sleep(self.slow)
        if self.states[key] is None:
            return web.json_response(
                {"message": f"RWLayer of container {key} is unexpectedly nil"}, status=500
            )
        state = {"Running": True, "Status": "running", "Pid": 7, "StartedAt": "2026-12-21T00:00:00Z"}
        places = {name: {"EndpointID": "", "DriverOpts": options} for name, options in self.places.items()}
        state = {**state, **self.states[key]}
        return web.json_response(
            {
                "Id": key,
                "Config": {"Tty": False},
                "State": state,
                "NetworkSettings": {"Networks": places},
            }
        )

    async def _logs(self, _: web.Request) -> web.Response:
        return web.Response(body=self.output)

    async def _create(self, _: web.Request) -> web.Response:
        if self.error:
            return web.json_response({"message": self.error}, status=409)
        await asyncio.sleep(0.5)
        return web.json_response({"Id": "c1"}, status=201)

    async def _stop(self, _: web.Request) -> web.Response:
        self.stopping += 1
        await self.ended.wait()
        return web.Response(status=204)

    async def _remove(self, request: web.Request) -> web.Response:
        del self.words[request.match_info["id"]]
        return web.Response(status=204)


@pytest.fixture
async def dockerd(tmp_path: Path) -> AsyncIterator[tuple[Dockerd, DockerEngine]]:
    told = Dockerd()
    runner = web.AppRunner(told.app())
    await runner.setup()
    await web.UnixSite(runner, str(tmp_path / "s")).start()
    engine = DockerEngine(f"unix://{tmp_path}/s")
    yield told, engine
    told.ended.set()
    await engine.close()
    await runner.cleanup()


async def test_failed_inspect_hides_no_other_container(
    dockerd: tuple[Dockerd, DockerEngine],
) -> None:
    """One damaged container must not stop the node from starting, stopping or observing others."""
    told, engine = dockerd
    told.words = {"a": ("running", "Up"), "b": ("exited", "Exited (137) 2 days ago"), "c": ("running", "Up")}
    told.states = {"a": {}, "b": None, "c": None}
    watching = asyncio.create_task(anext(engine.events()))
    await asyncio.sleep(0)
    told.words["c"] = ("running", "Up 2 seconds (health: starting)")
    seen = {item.id: (item.state, item.exit_code, item.pid) for item in await engine.containers([])}
    assert [item.health for item in await engine.containers([])] == ["", "", "starting"], (
        "no probe succeeded yet"
    )
    assert seen == {"a": ("running", 0, 7), "b": ("exited", 137, 0), "c": ("running", 0, 0)}
    told.states["c"] = {}
    assert {item.id: item.pid for item in await engine.containers([])} == {"a": 7, "b": 0, "c": 7}
    told.states["c"], told.words["c"] = None, ("running", "Up 2 seconds (unhealthy)")
    assert [item.health for item in await engine.containers([])] == ["", "", "starting"], (
        "it may have been paused"
    )
    told.ended.set()
    await asyncio.gather(watching, return_exceptions=True)


@pytest.mark.parametrize("after", ["nothing", "head"])
async def test_hung_inspect_does_not_block_listing(
    dockerd: tuple[Dockerd, DockerEngine], monkeypatch: pytest.MonkeyPatch, after: str
) -> None:
    """A hung shim must not make every listing fail after two minutes."""
    monkeypatch.setattr(inspect_cache, "INSPECT_TIMEOUT", 0.2)
    told, engine = dockerd
    told.words = {"a": ("running", "Up"), "b": ("running", "Up"), "c": ("running", "Up")}
    told.states, told.stuck = {"a": {}, "b": {}, "c": {}}, {"c": after}

    async def look() -> dict[str, tuple[str, int, int]]:
        async with asyncio.timeout(30):
            return {item.id: (item.state, item.pid, item.exit_code) for item in await engine.containers([])}

    assert await look() == {"a": ("running", 7, 0), "b": ("running", 7, 0), "c": ("running", 0, 0)}
    told.stuck["b"] = after
    for _ in range(3):
        assert (await look())["b"] == ("running", 7, 0), "what was seen last counts"
    assert (told.inspected.count("b"), told.inspected.count("c")) == (2, 1), "it is left alone for a while"
    told.words["b"] = ("exited", "Exited (137) 1 second ago")
    assert (await look())["b"] == ("exited", 0, 137)
    told.stuck.clear()
    monkeypatch.setattr(inspect_cache, "FIRST_RETRY_INTERVAL", 0.0)
    assert (await look())["c"] == ("running", 7, 0)


async def test_exited_container_waits_for_slow_inspect(
    dockerd: tuple[Dockerd, DockerEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    """After a reboot, inspects are slow and the listing does not show why a container exited.

    Relying on the listing would mark the task complete, and it would not be replaced.
    """
    monkeypatch.setattr(inspect_cache, "INSPECT_TIMEOUT", 0.01)
    told, engine = dockerd
    told.words, told.states = {"a": ("exited", "Exited (0) 1 minute ago")}, {"a": {"Status": "exited"}}
    told.slow = 0.5
    assert [item.pid for item in await engine.containers([])] == [7], "it was inspected"


async def test_engine_that_only_lists_is_unavailable(
    dockerd: tuple[Dockerd, DockerEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspect_cache, "INSPECT_TIMEOUT", 0.1)
    told, engine = dockerd
    told.words = dict.fromkeys("abcdefgh", ("running", "Up"))
    told.stuck = dict.fromkeys("abcdefgh", "nothing")
    with pytest.raises(EngineUnavailableError, match="lists containers"):
        await engine.containers([])
    assert len(told.inspected) == inspect_cache.MAX_TIMEOUTS


async def test_cached_state_of_hung_container_is_not_fresh(
    dockerd: tuple[Dockerd, DockerEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(inspect_cache, "INSPECT_TIMEOUT", 0.2)
    told, engine = dockerd
    told.words, told.states = {"a": ("running", "Up")}, {"a": {}}
    watching = asyncio.create_task(anext(engine.events()))
    await asyncio.sleep(0)
    assert [item.pid for item in await engine.containers([])] == [7]
    await engine.disconnect("a", "front")  # invalidates the cached inspect
    told.stuck = {"a": "nothing"}
    assert [item.pid for item in await engine.containers([])] == [7]
    told.stuck, told.states = {}, {"a": {"Pid": 8}}
    monkeypatch.setattr(inspect_cache, "RETRY_INTERVAL", 0.0)
    assert [item.pid for item in await engine.containers([])] == [8]
    told.ended.set()
    await asyncio.gather(watching, return_exceptions=True)


async def test_engine_exit_during_listing_is_unavailable(dockerd: tuple[Dockerd, DockerEngine]) -> None:
    """This raises the same error as a response that times out."""
    told, engine = dockerd
    told.words, told.stuck = {"a": ("running", "Up")}, {"a": "cut"}
    with pytest.raises(EngineUnavailableError):
        await engine.containers([])


async def test_standalone_attachment_is_visible_before_start(
    dockerd: tuple[Dockerd, DockerEngine],
) -> None:
    """Listings omit it, and the address of a created but unstarted container must stay reserved."""
    told, engine = dockerd
    told.places = {"front": {"io.swarmpy.task": "g1"}}
    told.words, told.states = {"a": ("created", "Created")}, {"a": {"Status": "created", "Running": False}}
    [standalone] = await engine.connected_containers(without="io.swarmpy.task")
    assert standalone.options == told.places


async def test_failed_inspect_hides_no_other_standalone_container(
    dockerd: tuple[Dockerd, DockerEngine],
) -> None:
    """The node's other standalone containers must still be reported and release their attachments."""
    told, engine = dockerd
    told.places = {"front": {"io.swarmpy.task": "g1"}}
    told.words = {"a": ("running", "Up"), "b": ("exited", "Exited (137) 2 days ago")}
    told.states = {"a": {}, "b": None}
    assert "a" in [item.id for item in await engine.connected_containers(without="io.swarmpy.task")]


async def test_standalone_attachment_survives_failed_inspect(
    dockerd: tuple[Dockerd, DockerEngine],
) -> None:
    """Listings omit the attachment, so forgetting it would disconnect the container permanently."""
    told, engine = dockerd
    told.places = {"front": {"io.swarmpy.task": "g1"}}
    told.words, told.states = {"a": ("running", "Up")}, {"a": {}}
    before = await engine.connected_containers(without="io.swarmpy.task")
    told.states = {"a": None}
    assert await engine.connected_containers(without="io.swarmpy.task") == before
    told.words = {"a": ("exited", "Exited (137) 1 second ago")}
    [standalone] = await engine.connected_containers(without="io.swarmpy.task")
    assert (standalone.state, standalone.options) == ("exited", told.places)
    told.places = {"back": {}}
    assert [item.options for item in await engine.connected_containers(without="io.swarmpy.task")] == [{}]


async def test_hung_standalone_inspect_does_not_block_listing(
    dockerd: tuple[Dockerd, DockerEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise every listing fails after two minutes, and no task starts after a daemon restart."""
    monkeypatch.setattr(inspect_cache, "INSPECT_TIMEOUT", 0.2)
    told, engine = dockerd
    told.places = {"front": {"io.swarmpy.task": "g1"}}
    told.words = {"a": ("running", "Up"), "b": ("exited", "Exited (0) 1 day ago"), "c": ("running", "Up")}
    told.states, told.stuck = {"a": {}, "b": {}, "c": {}}, {"b": "nothing"}

    async def look() -> dict[str, int]:
        async with asyncio.timeout(30):
            found = await engine.connected_containers(without="io.swarmpy.task")
            return {item.id: len(item.options) for item in found}

    assert await look() == {"a": 1, "b": 0, "c": 1}
    told.stuck["c"] = "head"
    for _ in range(3):
        assert await look() == {"a": 1, "b": 0, "c": 1}, "what was seen last counts"
    assert (told.inspected.count("b"), told.inspected.count("c")) == (1, 2), "it is left alone for a while"


async def test_failed_health_checks_after_pause_are_detected(dockerd: tuple[Dockerd, DockerEngine]) -> None:
    """The Engine reports it as unhealthy from the pause on, so no event signals the failure."""
    told, engine = dockerd
    told.words = {"a": ("running", "Up 2 days (unhealthy)")}
    told.states = {"a": {"Health": {"Status": "unhealthy", "FailingStreak": 0}}}
    watching = asyncio.create_task(anext(engine.events()))
    await asyncio.sleep(0)
    assert [item.health for item in await engine.containers([])] == ["starting"]
    told.states = {"a": {"Health": {"Status": "unhealthy", "FailingStreak": 3}}}
    assert [item.health for item in await engine.containers([])] == ["unhealthy"]
    told.ended.set()
    await asyncio.gather(watching, return_exceptions=True)


@pytest.mark.parametrize("release", ["20.10.24+dfsg1", "23.0.1"])
async def test_stalled_health_checks_are_restarted(
    dockerd: tuple[Dockerd, DockerEngine], release: str
) -> None:
    """Engines before 23 stop health checks after a live restore, so a container would stay healthy forever.

    Containers whose checks still run are left alone, regardless of clock skew.
    """
    told, engine = dockerd
    told.release, told.words = release, dict.fromkeys("abc", ("running", "Up"))
    told.states = {key: {"Health": {"Status": "healthy", "Log": [{"End": "long ago"}]}} for key in "ab"}
    told.states["c"] = {"Health": {"Status": "starting"}}
    hour_ago = time.monotonic() - 3600
    seen: healthchecks.LastProbes = {"a": ("long ago", hour_ago), "b": ("before that", hour_ago)}
    for _ in range(3):
        seen = await healthchecks.restart_stalled(engine.client, seen)
    assert told.paused == ([("pause", "a"), ("unpause", "a")] if release.startswith("20") else [])


async def test_daemon_shutdown_leaves_no_container_paused(
    dockerd: tuple[Dockerd, DockerEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    told, engine = dockerd
    told.release, told.words, told.states = "20.10.24", {"a": ("running", "Up")}, {"a": {}}
    monkeypatch.setattr(healthchecks, "POLL_INTERVAL", 0.01)
    monkeypatch.setattr(healthchecks, "OVERDUE_GRACE", 0.0)
    monkeypatch.setattr(healthchecks, "DEFAULT_PERIOD_NS", 0)
    monkeypatch.setattr(healthchecks, "_unpause", lambda *_: asyncio.Event().wait())
    watching = asyncio.create_task(anext(engine.events()))
    while not told.paused:
        await asyncio.sleep(0.01)
    await engine.close()
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)
    assert told.paused == [("pause", "a"), ("unpause", "a")]


async def test_slow_stops_do_not_block_other_calls(
    dockerd: tuple[Dockerd, DockerEngine],
) -> None:
    told, engine = dockerd
    stopping = [asyncio.create_task(engine.stop(str(number), 40)) for number in range(100)]
    async with asyncio.timeout(30):
        while told.stopping < 100:
            await asyncio.sleep(0.01)
        assert await engine.containers([]) == []
    told.ended.set()
    await asyncio.gather(*stopping)


async def test_create_waits_for_slow_volume_population(
    dockerd: tuple[Dockerd, DockerEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("swarmpy.adapters.docker.client.READ_TIMEOUT", 0.2)
    assert await dockerd[1].create("web.1", {"Image": "x"}) == "c1"


async def test_only_name_conflicts_are_waited_for(dockerd: tuple[Dockerd, DockerEngine]) -> None:
    """A volume driver conflict is permanent. Waiting would leave the task in "preparing" forever."""
    told, engine = dockerd
    told.error = 'create data: conflict: driver "local" already has volume "data"'
    with pytest.raises(EngineError, match="already has volume") as refused:
        await engine.create("web.1", {"Image": "x"})
    assert not isinstance(refused.value, NameConflictError)
    told.error = 'Conflict. The container name "/web.1" is already in use by container "c7".'
    with pytest.raises(NameConflictError):
        await engine.create("web.1", {"Image": "x"})


async def test_network_is_created_once_after_first_caller_cancels(
    dockerd: tuple[Dockerd, DockerEngine],
) -> None:
    """The Engine rejects a network name that is ambiguous."""
    told, engine = dockerd
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(engine.ensure_network("front", "n1"), 0.1)
    await engine.ensure_network("front", "n1")
    assert told.made == ["front"]


async def test_error_of_abandoned_call_is_not_reported(
    dockerd: tuple[Dockerd, DockerEngine], caplog: pytest.LogCaptureFixture
) -> None:
    told, engine = dockerd
    told.error = "no"
    creating = asyncio.create_task(engine.create("web.1", {"Image": "x"}))
    while not engine.client.in_flight:
        await asyncio.sleep(0)
    creating.cancel()
    while engine.client.in_flight:
        await asyncio.sleep(0.01)
    del creating
    gc.collect()
    assert not caplog.records


async def test_stream_end_reaches_the_reader(dockerd: tuple[Dockerd, DockerEngine]) -> None:
    _, engine = dockerd
    watching = asyncio.ensure_future(anext(engine.events()))
    while not engine.client._responses:
        await asyncio.sleep(0.01)
    await engine.close()
    with pytest.raises(EngineUnavailableError):
        await asyncio.wait_for(watching, 5)


async def test_managed_plugins_are_reported(dockerd: tuple[Dockerd, DockerEngine]) -> None:
    """GET /info lists only the other plugins. A service that needs a managed one could not be scheduled."""
    told, engine = dockerd
    assert (await engine.info())["Plugins"]["Volume"] == ["local"], "an Engine without them is as good"

    def plugin(name: str, *types: str, enabled: bool = True) -> dict[str, Any]:
        return {"Name": name, "Enabled": enabled, "Config": {"Interface": {"Types": list(types)}}}

    told.plugins = [
        plugin("rexray/ebs:latest", "docker.volumedriver/1.0"),
        plugin("grafana/loki:3", "docker.logdriver/1.0"),
        plugin("both:latest", "docker.networkdriver/1.0", "docker.volumedriver/1.0", "docker.authz/1.0"),
        plugin("off:latest", "docker.volumedriver/1.0", enabled=False),
    ]
    assert describe_node(await engine.info()).plugins == (
        ("Log", "grafana/loki:3"),
        ("Network", "both:latest"),
        ("Volume", "local"),
        ("Volume", "both:latest"),
        ("Volume", "rexray/ebs:latest"),
    )


async def test_removed_container_leaves_no_cached_state(dockerd: tuple[Dockerd, DockerEngine]) -> None:
    told, engine = dockerd
    told.words = {"a": ("exited", "Exited (0) now")}
    await engine.remove("a")
    assert not engine._task_cache._generations


async def byte_stream(*pieces: bytes) -> AsyncIterator[bytes]:
    for piece in pieces:
        yield piece


async def test_unterminated_tty_line_is_not_buffered_whole() -> None:
    first = byte_stream(b"2026-01-01T00:00:00Z a b", *[b"x" * 65536] * 20, b"\n2026-01-01T00:00:01Z c d")
    frames = [frame async for frame in tty_frames(first, timestamps=True)]
    assert max(len(frame.data) for frame in frames) <= MAX_TTY_LINE + 65536
    assert b"".join(frame.data for frame in frames) == b"a b" + b"x" * 65536 * 20 + b"\nc d"
    assert [frame.time[-3:] for frame in frames] == ["00Z"] * (len(frames) - 1) + ["01Z"]


async def test_long_tty_line_has_one_timestamp() -> None:
    """The Engine adds a timestamp every 16 KiB, which must not appear inside the text."""
    stamp, text = b"2026-01-01T00:00:00.000000000Z ", b"2026-01-01 " + b"x" * (16384 - 11)
    for count in (3, 40):
        raw = stamp + stamp.join([text] * count) + b"\n"
        chunks = [raw[start : start + 9999] for start in range(0, len(raw), 9999)]
        frames = [frame async for frame in tty_frames(byte_stream(*chunks), timestamps=True)]
        assert b"".join(frame.data for frame in frames) == text * count + b"\n"
        assert {frame.time for frame in frames} == {stamp.decode().strip()}


async def test_damaged_log_message_is_not_container_output() -> None:
    """The Engine sends it on the third stream, without a timestamp."""

    def framed(kind: int, data: bytes) -> bytes:
        return struct.pack(">BxxxL", kind, len(data)) + data

    reason = b"Error grabbing logs: invalid character 'x'\n"
    frames = multiplexed_frames(
        byte_stream(framed(2, b"2026-01-01T00:00:00Z a\n") + framed(3, reason)), timestamps=True
    )
    assert await anext(frames) == LogFrame("stderr", b"a\n", "2026-01-01T00:00:00Z")
    with pytest.raises(EngineError, match=r"^Error grabbing logs: invalid character 'x'$"):
        await anext(frames)


@pytest.mark.parametrize(
    ("sentence", "away"),
    [
        ("rpc error: code = Unavailable desc = transport is closing", True),
        (
            'connection error: desc = "dial unix containerd.sock: connect: connection refused": unavailable',
            True,
        ),
        ("VolumeDriver.Mount: nfs: unavailable", False),
        ("error while mounting volume: VolumeDriver.Mount: rpc error: code = Unavailable desc = nfs", False),
    ],
)
def test_unavailable_volume_plugin_is_not_an_engine_outage(sentence: str, away: bool) -> None:
    """An Engine outage is retried indefinitely, but a volume error fails the task."""
    assert (
        isinstance(decode_error(500, json.dumps({"message": sentence}).encode()), EngineUnavailableError)
        is away
    )


async def test_persistent_unavailable_response_becomes_an_error(
    scripted: Callable[[bytes], DockerEngine], monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a task on a node without containerd would stay in "starting" with no explanation."""
    body = b'{"message":"connection refused: unavailable"}'
    engine = scripted(
        b"HTTP/1.1 500 Error\r\nConnection: close\r\nContent-Length: %d\r\n\r\n" % len(body) + body
    )
    with pytest.raises(EngineUnavailableError, match="connection refused"):
        await engine.start("c1")
    monkeypatch.setattr(client, "MAX_OUTAGE", 0.0)
    with pytest.raises(EngineError, match="connection refused") as refused:
        await engine.start("c1")
    assert not isinstance(refused.value, EngineUnavailableError)


@pytest.mark.parametrize(
    ("image", "parts"),
    [
        ("web", ("web", "latest")),
        ("web:1", ("web", "1")),
        ("registry:5000/web", ("registry:5000/web", "latest")),
        ("registry:5000/team/web:1", ("registry:5000/team/web", "1")),
        ("registry:5000/web:1@sha256:ab", ("registry:5000/web:1", "sha256:ab")),
    ],
)
def test_image_reference_is_split(image: str, parts: tuple[str, str]) -> None:
    """The Engine pulls all tags of a name that has no tag."""
    assert split_reference(image) == parts


@pytest.mark.parametrize(
    ("newest", "oldest", "spoken"),
    [("1.41", "1.12", "1.41"), ("1.54", "1.44", "1.51"), ("1.70", "1.60", "1.60")],
)
async def test_pull_error_detail_on_newest_api_version(tmp_path, newest, oldest, spoken) -> None:
    async def version(_: web.Request) -> web.Response:
        return web.json_response({"ApiVersion": newest, "MinAPIVersion": oldest})

    async def pull(_: web.Request) -> web.Response:
        return web.Response(
            text='{"status": "Pulling"}\n{"errorDetail": {"message": "web: no space left"}}\n'
        )

    app = web.Application()
    app.add_routes([web.get("/version", version), web.post(f"/v{spoken}/images/create", pull)])
    runner = web.AppRunner(app)
    await runner.setup()
    await web.UnixSite(runner, tmp_path / "d.sock").start()
    engine = DockerEngine(f"unix://{tmp_path}/d.sock")
    try:
        with pytest.raises(EngineError, match="no space left"):
            await engine.pull("web:1")
    finally:
        await engine.close()
        await runner.cleanup()
