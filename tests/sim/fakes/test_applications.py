"""The simulated Engine repeats health checks as Docker does, against a model of the application."""

import asyncio
from collections.abc import Awaitable, Callable

import pytest

from swarmpy.model.specs import SECOND
from swarmpy.sim.fakes.applications import Applications, Program
from swarmpy.sim.fakes.containers import Container
from swarmpy.sim.fakes.environment import Simulation
from swarmpy.state.cluster_state import ClusterState


class Host:
    """One Engine with the image of a database, which starts in 1 s and recovers in 45 s more."""

    def __init__(self) -> None:
        self.sim = Simulation(0)
        self.machine = self.sim.add_machine("m1", "192.168.0.1", lambda _: asyncio.sleep(0))
        self.applications = Applications(self.sim, ClusterState)
        self.applications.add("db", Program(recovery_time=45))
        self.machine.dockerd.images.add("db")

    def start(self, **check: int) -> Container:
        daemon = self.machine.dockerd
        config = {"Image": "db", "Healthcheck": {"Test": ["CMD", "check"], **check}}
        key = daemon.create(f"db{len(daemon.containers)}", config)
        daemon.start(key)
        return daemon.containers[key]

    async def changes(self, seconds: float) -> list[tuple[int, str]]:
        """Return the second and the new status of each health event."""
        daemon = self.machine.dockerd
        _, events = daemon.subscribe()
        began = self.sim.loop.now
        seen = []
        with pytest.raises(TimeoutError):  # noqa: PT012  the loop has no other end
            async with asyncio.timeout(seconds):
                while event := await events.get():
                    assert event.action == "health_status"
                    seen.append((round(self.sim.loop.now - began), daemon.find(event.container_id).health))
        return seen


def run(scene: Callable[[Host], Awaitable[None]]) -> None:
    host = Host()
    host.sim.loop.run(scene(host))
    assert not host.sim.loop.unhandled_errors


@pytest.mark.parametrize(
    ("check", "expected"),
    [
        ({"Interval": 5 * SECOND, "Retries": 5}, [(25, "unhealthy"), (50, "healthy")]),
        (
            {"Interval": 5 * SECOND, "Retries": 2, "StartPeriod": 22 * SECOND},
            [(30, "unhealthy"), (50, "healthy")],
        ),
        ({"Retries": 1, "StartPeriod": 60 * SECOND}, [(50, "healthy")]),
        ({}, [(60, "healthy")]),
    ],
)
def test_health_during_a_recovery(check: dict[str, int], expected: list[tuple[int, str]]) -> None:
    async def scene(host: Host) -> None:
        host.applications.crash(host.start())
        host.start(**check)
        assert await host.changes(100) == expected

    run(scene)


def test_start_period_ends_with_the_first_success() -> None:
    async def scene(host: Host) -> None:
        host.start(Interval=10 * SECOND, StartPeriod=300 * SECOND)
        assert await host.changes(6) == [(5, "healthy")]
        host.applications.broken.add("db")
        assert await host.changes(40) == [(29, "unhealthy")]
        host.applications.broken.clear()
        assert await host.changes(40) == [(9, "healthy")]

    run(scene)


@pytest.mark.parametrize(("runs_for", "next_start"), [(40, 46), (50, 1)])
def test_stopped_recovery_starts_over(runs_for: int, next_start: int) -> None:
    async def scene(host: Host) -> None:
        host.applications.crash(host.start())
        recovering = host.start()
        await asyncio.sleep(runs_for)
        await host.machine.make_engine().stop(recovering.id, 10)
        assert host.start().listens_at - host.sim.loop.now == pytest.approx(next_start)

    run(scene)


def test_only_a_restart_cures_a_deadlock() -> None:
    async def scene(host: Host) -> None:
        container = host.start(Interval=5 * SECOND)
        assert await host.changes(6) == [(5, "healthy")]
        container.is_deadlocked = True
        assert await host.changes(300) == [(14, "unhealthy")]
        await host.machine.make_engine().stop(container.id, 10)
        assert container.exit_code == 137
        host.start(Interval=20 * SECOND)
        assert await host.changes(100) == [(60, "healthy")]

    run(scene)
