"""The worker reports correct task states while a real Engine is killed, restarted and frozen."""

import asyncio
import json
import os
import signal
from collections.abc import AsyncIterator
from contextlib import aclosing, asynccontextmanager
from pathlib import Path

import pytest

from swarmpy.adapters.clock import SystemClock
from swarmpy.adapters.disk import FileDisk
from swarmpy.adapters.docker import DockerEngine, healthchecks
from swarmpy.adapters.linux.sockets import ProcSockets
from swarmpy.agent import journal
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.tasks.worker import Trigger, Worker
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask, Assignments
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.template import NodeContext
from swarmpy.sim.fakes.mounts import SimMounts
from tests.agent.stubs import NullTaskNetwork
from tests.contracts.engines import RealHarness, until

pytestmark = pytest.mark.lab


def task(key: str, image: str) -> AssignedTask:
    script = "trap 'exit 0' TERM; sleep 1000 & wait"
    template = {"ContainerSpec": {"Image": image, "Command": ["sh", "-c", script]}}
    return AssignedTask(
        id=key, service_id="s1", service_name="web", slot=1, node_id="n1", template=json.dumps(template),
        endpoint="{}", desired=TaskState.RUNNING,
    )  # fmt: skip


class Node:
    """A worker and its status reports."""

    def __init__(self, house: RealHarness, folder: Path) -> None:
        self.engine = DockerEngine(house.private.url)
        self.said: list[tuple[str, str]] = []
        self.disk = FileDisk(folder)
        self.managers: list[tuple[str, str]] = []
        self.worker = Worker(
            cluster_id="c1", engine=self.engine, sockets=ProcSockets(), disk=self.disk, clock=SystemClock(),
            mounts=SimMounts(), state=LocalState(), trigger=Trigger(), network=NullTaskNetwork(self.engine),
            session=self, facts=lambda: NodeContext("n1"), on_engine_status=lambda _: None,
        )  # fmt: skip

    def report(self, task_id: str, status: TaskStatus) -> None:
        self.said.append((task_id, status.state.api_name))

    async def reaches(self, key: str, state: str) -> None:
        async def there() -> bool:
            return (key, state) in self.said

        await until(there)


@asynccontextmanager
async def working(house: RealHarness, directory: Path) -> AsyncIterator[Node]:
    node = Node(house, directory)
    node.worker.restore(journal.load(node.disk))
    running = asyncio.create_task(node.worker.run())
    try:
        yield node
    finally:
        running.cancel()
        await asyncio.gather(running, return_exceptions=True)
        await node.engine.close()


async def test_the_engine_is_killed_and_comes_back(house: RealHarness, tmp_path: Path) -> None:
    tasks = (task("stays", house.image), task("ends", house.image))
    async with working(house, tmp_path) as node:
        node.worker.assign(Assignments(seq=1, full=True, tasks=tasks))
        await node.reaches("stays", "running")
        await node.reaches("ends", "running")
        before = {item.labels["com.docker.swarm.task.id"]: item for item in await node.engine.containers([])}
        said = len(node.said)
        house.kill()
        os.kill(before["ends"].pid, signal.SIGKILL)
        await asyncio.sleep(2)
        assert len(node.said) == said, "while the Engine is away nothing is concluded"
        house.revive()
        await node.reaches("ends", "failed")
        (stays,) = await node.engine.containers(["com.docker.swarm.task.id=stays"])
        assert (stays.state, stays.pid, stays.started_at) == (
            "running", before["stays"].pid, before["stays"].started_at,
        )  # fmt: skip
        assert {key for key, _ in node.said[said:]} == {"ends"}
        # The event stream has resumed: this is detected before the next poll.
        house.kill_container(stays.id)
        async with asyncio.timeout(5):
            await node.reaches("stays", "failed")


async def test_engine_and_agent_are_killed_together(house: RealHarness, tmp_path: Path) -> None:
    async with working(house, tmp_path) as node:
        node.worker.assign(Assignments(seq=1, full=True, tasks=(task("t1", house.image),)))
        await node.reaches("t1", "running")
        (before,) = await node.engine.containers([])

        async def kept() -> bool:
            return bool(journal.load(node.disk).tasks)

        await until(kept)
        house.kill()
    async with working(house, tmp_path) as node:
        await asyncio.sleep(1)
        house.revive()
        (after,) = await node.engine.containers([])
        assert after == before
        await asyncio.sleep(1)
        assert {state for _, state in node.said} <= {"running"}
        found = node.worker.container_of("t1")
        assert found is not None
        assert found.id == before.id


async def test_health_checks_continue_after_engine_restart(
    house: RealHarness, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Engines before 23 stop running them, which would leave a starting task stuck."""
    monkeypatch.setattr(healthchecks, "POLL_INTERVAL", 0.2)
    monkeypatch.setattr(healthchecks, "OVERDUE_GRACE", 0.5)
    engine = DockerEngine(house.private.url)
    check = {
        "Test": ["CMD-SHELL", "test -e /tmp/ok"],
        "Interval": 200_000_000,
        "Timeout": 2_000_000_000,
        "Retries": 99,
    }
    key = await engine.create("c1", house.body("serve", Labels={TASK_LABEL: "t1"}, Healthcheck=check))
    await engine.start(key)
    house.kill()
    house.revive()
    (Path("/proc") / str((await engine.inspect(key)).pid) / "root/tmp/ok").touch()

    async def watch() -> None:
        """Health checks are kept going for as long as the event stream is open."""
        async with aclosing(engine.events()) as events:
            async for _ in events:
                pass

    watching = asyncio.create_task(watch())

    async def healthy() -> bool:
        seen = await engine.inspect(key)
        return (seen.state, seen.health) == ("running", "healthy")

    await until(healthy)
    watching.cancel()
    await asyncio.gather(watching, return_exceptions=True)
    await engine.close()


async def test_the_engine_hangs(house: RealHarness, tmp_path: Path) -> None:
    async with working(house, tmp_path) as node:
        node.worker.assign(Assignments(seq=1, full=True, tasks=(task("t1", house.image),)))
        await node.reaches("t1", "running")
        said = len(node.said)
        house.freeze()
        node.worker.assign(Assignments(seq=2, full=False, tasks=(task("t2", house.image),)))
        await asyncio.sleep(2)
        assert {key for key, _ in node.said[said:]} <= {"t2"}
        assert ("t2", "ready") not in node.said
        house.thaw()
        await node.reaches("t2", "running")
        assert {state for key, state in node.said[said:] if key == "t1"} <= {"running"}
