"""Tests of the simulated Engine: containers, events and daemon failures."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from swarmpy.ports import EngineError, EngineUnavailableError, LogQuery, NameConflictError
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.sim.runtime.loop import Process, SimLoop
from swarmpy.sim.runtime.trace import Trace


def run_scenario(scenario: Callable[[SimLoop, Dockerd, SimEngine], Coroutine[Any, Any, Any]]) -> Any:
    loop = SimLoop()
    daemon = Dockerd(loop, "w1", "seed", SimClock(loop.time), Trace(loop.time))
    return loop.run(scenario(loop, daemon, SimEngine(daemon)))


async def run_container(engine: SimEngine, image: str, name: str = "c", **config: Any) -> str:
    await engine.pull(image)
    key = await engine.create(name, {"Image": image, "Labels": {"k": "v"}, **config})
    await engine.start(key)
    return key


def test_container_lifecycle() -> None:
    async def scenario(loop: SimLoop, daemon: Dockerd, engine: SimEngine) -> None:
        with pytest.raises(EngineError, match="No such image"):
            await engine.create("c", {"Image": "web"})
        key = await run_container(engine, "web:1")
        assert [seen.id for seen in await engine.containers(["k=v"])] == [key]
        assert await engine.containers(["k=other"]) == []
        assert (await engine.inspect(key)).state == "running"
        with pytest.raises(NameConflictError):
            await engine.create("c", {"Image": "web:1"})
        await engine.stop(key, 10)
        assert (await engine.inspect(key)).exit_code == 0
        await engine.remove(key)
        await engine.remove(key)
        with pytest.raises(EngineError) as missing:
            await engine.inspect(key)
        assert missing.value.missing

    run_scenario(scenario)


def test_image_determines_behavior() -> None:
    async def scenario(loop: SimLoop, daemon: Dockerd, engine: SimEngine) -> None:
        with pytest.raises(EngineError, match="pull access denied"):
            await engine.pull("missing:1")
        crash = await run_container(engine, "crash", "one")
        job = await run_container(engine, "registry:5000/job:2", "two")
        probed = await run_container(engine, "web", "three", Healthcheck={"Test": ["CMD", "true"]})
        assert (await engine.inspect(probed)).health == "starting"
        await asyncio.sleep(5)
        assert (await engine.inspect(crash)).exit_code == 1
        assert (await engine.inspect(job)).state == "exited"
        assert (await engine.inspect(probed)).health == "healthy"

    run_scenario(scenario)


def test_kill_after_grace_period() -> None:
    async def scenario(loop: SimLoop, daemon: Dockerd, engine: SimEngine) -> None:
        key = await run_container(engine, "stubborn")
        before = loop.time()
        await engine.stop(key, 1)
        assert loop.time() - before < 1.1
        assert (await engine.inspect(key)).exit_code == 137

    run_scenario(scenario)


def test_host_port_conflict() -> None:
    async def scenario(loop: SimLoop, daemon: Dockerd, engine: SimEngine) -> None:
        ports = {"PortBindings": {"80/tcp": [{"HostPort": "8080"}]}}
        key = await run_container(engine, "web", "one", HostConfig=ports)
        assert (await engine.inspect(key)).ports == (("tcp", 80, 8080),)
        with pytest.raises(EngineError, match="already allocated"):
            await run_container(engine, "web", "two", HostConfig=ports)

    run_scenario(scenario)


def test_events_and_crash_with_live_restore() -> None:
    async def scenario(loop: SimLoop, daemon: Dockerd, engine: SimEngine) -> list[str]:
        seen: list[str] = []

        async def watch() -> None:
            try:
                async for event in engine.events():
                    seen.append(event.action)  # noqa: PERF401  keeps the events received before the error
            except EngineUnavailableError:
                seen.append("gone")

        watching = asyncio.create_task(watch())
        await asyncio.sleep(0)
        key = await run_container(engine, "web")
        daemon.crash()
        await watching
        with pytest.raises(EngineUnavailableError):
            await engine.info()
        with pytest.raises(EngineUnavailableError):
            await engine.events().__anext__()
        daemon.restart()
        assert (await engine.inspect(key)).state == "running"
        daemon.live_restore = False
        daemon.crash()
        daemon.restart()
        assert (await engine.inspect(key)).state == "exited"
        return seen

    assert run_scenario(scenario) == ["create", "start", "gone"]


def test_request_completes_after_client_dies() -> None:
    async def scenario(loop: SimLoop, daemon: Dockerd, engine: SimEngine) -> None:
        await engine.pull("web")
        process = Process("agent")

        async def agent() -> None:
            await SimEngine(daemon, process).create("c", {"Image": "web"})

        loop.spawn(process, agent())
        await asyncio.sleep(0)
        loop.kill(process)
        await asyncio.sleep(1)
        assert len(daemon.containers) == 1

    run_scenario(scenario)


def test_hung_engine_responds_after_recovery() -> None:
    async def scenario(loop: SimLoop, daemon: Dockerd, engine: SimEngine) -> None:
        daemon.hang()
        with pytest.raises(TimeoutError):
            async with asyncio.timeout(5):
                await engine.info()
        task = asyncio.create_task(engine.version())
        await asyncio.sleep(1)
        daemon.unhang()
        assert (await task)["Version"]

    run_scenario(scenario)


def test_logs_follow_until_exit() -> None:
    async def scenario(loop: SimLoop, daemon: Dockerd, engine: SimEngine) -> list[bytes]:
        key = await run_container(engine, "job")
        return [frame.data async for frame in engine.logs(key, LogQuery(follow=True))]

    assert run_scenario(scenario) == [b"hello from c\n"]
