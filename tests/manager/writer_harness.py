"""A leading writer over an in-memory log, with a clock that the test advances."""

import asyncio

from swarmpy.manager.store import Store
from swarmpy.manager.writer import Writer
from swarmpy.model.commands import CreateService, InitCluster
from swarmpy.model.objects import Cluster, NodeDescription
from swarmpy.plan.levels import PREVIOUS_LEVEL
from tests.features.rules import RULES
from tests.manager.fakes import LocalLog

SPEC = (
    '{"Name":"%s","TaskTemplate":{"ContainerSpec":{"Image":"web:1"}},"Mode":{"Replicated":{"Replicas":%d}}}'
)


class StepClock:
    """A manually advanced clock."""

    def __init__(self) -> None:
        self.wall, self.mono = 1_000, 0.0

    def now(self) -> int:
        return self.wall

    def monotonic(self) -> float:
        return self.mono


class WriterHarness:
    """A leading writer over an in-memory log."""

    def __init__(self) -> None:
        self.store = Store()
        self.log = LocalLog(self.store)
        self.clock = StepClock()
        self.writer = Writer(self.log, self.store, self.clock, rules=RULES)
        self.task = asyncio.create_task(self.writer.lead())

    async def begin(self) -> None:
        await self.writer.ready.wait()
        await self.writer.submit(
            InitCluster(
                cluster=Cluster(id="c", feature_level=PREVIOUS_LEVEL),
                node_id="m1",
                address="10.0.0.1",
                manager_address="10.0.0.1:2377",
                certificate="",
                description=NodeDescription(hostname="m1"),
            )
        )


def create(name: str, replicas: int = 3, **more: str) -> CreateService:
    return CreateService(id=f"id-{name}", spec=SPEC % (name, replicas), **more)
