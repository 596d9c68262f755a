"""Tests of the simulated libnetwork, which connects containers through the driver before they run."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from swarmpy.ports import (
    EndpointRequest,
    EngineError,
    EngineUnavailableError,
    JoinResponse,
    Link,
    NetworkError,
    VethPort,
)
from swarmpy.sim.fakes.dockerd import Dockerd
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.fakes.kernel import Kernel
from swarmpy.sim.fakes.libnetwork import Libnetwork
from swarmpy.sim.runtime.clock import SimClock
from swarmpy.sim.runtime.loop import Process, SimLoop
from swarmpy.sim.runtime.trace import Trace

LINK = Link("n1", 4096, 1450, "192.0.2.1", gateways=("10.0.1.1/24",))


class Harness:
    """An Engine, a kernel and a minimal endpoint handler."""

    def __init__(self) -> None:
        self.loop = SimLoop()
        trace = Trace(self.loop.time)
        self.failures: list[BaseException] = []
        self.kernel = Kernel(
            self.loop, "w1", "seed", trace, "192.0.2.1", lambda _, item: self.failures.append(item)
        )
        self.daemon = Dockerd(self.loop, "w1", "seed", SimClock(self.loop.time), trace)
        self.daemon.images.add("web:1")
        Libnetwork(self.daemon, self.kernel)
        self.engine = SimEngine(self.daemon)
        self.process = Process("agent")
        self.ports = self.kernel.ports(self.process)
        self.refuses = ""
        self.seen: list[str] = []

    async def create(self, endpoint: EndpointRequest) -> tuple[tuple[str, ...], str]:
        self.seen.append("create")
        return ("10.0.1.7/24",), "02:00:00:00:00:07"

    async def join(self, endpoint: EndpointRequest) -> JoinResponse:
        self.seen.append("join")
        if self.refuses:
            raise NetworkError(self.refuses)
        assert not self.kernel.has_namespace(endpoint.sandbox)
        return JoinResponse(
            await self.ports.overlay.add_veth(
                VethPort(endpoint.endpoint_id, "n1", "02:00:00:00:00:07", 1450)
            ),
            "eth",
        )

    async def leave(self, endpoint_id: str) -> None:
        self.seen.append("leave")
        await self.ports.overlay.remove_veth("n1", endpoint_id)

    def die(self) -> None:
        self.loop.kill(self.process)
        self.kernel.on_process_exit()

    async def container(self) -> str:
        await self.ports.overlay.ensure(LINK)
        await self.ports.driver.start(self)
        await self.engine.ensure_network("blue", "n1")
        ends = {"blue": {"DriverOpts": {"io.swarmpy.network": "n1"}}}
        return await self.engine.create(
            "c", {"Image": "web:1", "NetworkingConfig": {"EndpointsConfig": ends}}
        )

    @property
    def free_ends(self) -> list[str]:
        """The sandbox of each veth peer, or "" for the host."""
        return [port.sandbox for port in self.kernel.stack._ports()]

    def run(self, scenario: Callable[[Harness, str], Coroutine[Any, Any, None]]) -> None:
        async def main() -> None:
            await scenario(self, await self.container())

        self.loop.run(main())
        assert not self.failures
        assert not self.loop.unhandled_errors


def test_container_is_connected_before_start_and_released_on_exit() -> None:
    async def scenario(stand: Harness, key: str) -> None:
        starting = asyncio.ensure_future(stand.engine.start(key))
        assert await stand.ports.sandboxes.wait_for(stand.daemon.find(key).sandbox_of(1), timeout=5.0)
        assert stand.daemon.find(key).state == "created"
        await starting
        assert stand.seen == ["create", "join"]
        assert stand.free_ends == [stand.daemon.find(key).sandbox]
        await stand.engine.stop(key, 1.0)
        await asyncio.sleep(0.5)
        assert "leave" in stand.seen
        assert stand.free_ends == list(stand.kernel.namespaces) == []

    Harness().run(scenario)


def test_driver_error_fails_start_without_leaks() -> None:
    async def scenario(stand: Harness, key: str) -> None:
        stand.refuses = "out of kernel memory"
        with pytest.raises(EngineError, match="out of kernel memory"):
            await stand.engine.start(key)
        await asyncio.sleep(0.5)
        assert stand.daemon.find(key).state == "created"
        assert stand.free_ends == list(stand.kernel.namespaces) == []

    Harness().run(scenario)


def test_unavailable_driver_fails_start_and_leaks_links_on_exit() -> None:
    async def scenario(stand: Harness, key: str) -> None:
        await stand.engine.start(key)
        stand.die()
        await stand.engine.stop(key, 1.0)
        await asyncio.sleep(40.0)
        assert stand.free_ends == [""]
        assert stand.kernel.namespaces == {}
        started = stand.loop.time()
        with pytest.raises(EngineError, match="connection refused"):
            await stand.engine.start(key)
        assert 14.0 < stand.loop.time() - started < 17.0

    Harness().run(scenario)


def test_engine_crash_during_start_is_cleaned_up_on_restart() -> None:
    async def scenario(stand: Harness, key: str) -> None:
        starting = asyncio.ensure_future(stand.engine.start(key))
        await stand.ports.sandboxes.wait_for(stand.daemon.find(key).sandbox_of(1), timeout=5.0)
        stand.daemon.crash()
        with pytest.raises(EngineUnavailableError):
            await starting
        await asyncio.sleep(1.0)
        assert stand.daemon.find(key).state == "created"
        stand.daemon.restart()
        await asyncio.sleep(1.0)
        assert stand.free_ends == list(stand.kernel.namespaces) == []

    Harness().run(scenario)


def test_engine_crash_with_live_restore_keeps_links() -> None:
    async def scenario(stand: Harness, key: str) -> None:
        await stand.engine.start(key)
        path = stand.daemon.find(key).sandbox
        stand.daemon.crash()
        await asyncio.sleep(1.0)
        assert stand.free_ends == [path]
        stand.daemon.exit_container(stand.daemon.find(key), 1)
        await asyncio.sleep(1.0)
        assert stand.free_ends == [path], "no cleanup while the Engine is down"
        stand.daemon.restart()
        await asyncio.sleep(1.0)
        assert stand.free_ends == list(stand.kernel.namespaces) == []

    Harness().run(scenario)
