"""When the agent asks the Engine for foreign writers."""

import asyncio

from swarmpy.agent.foreign_writers import MIN_INTERVAL, RESUBSCRIBE_TIME, ForeignWriters
from swarmpy.model.objects import ForeignWriter, NodeDescription
from swarmpy.plan.agent.tasks.container import CLUSTER_LABEL
from swarmpy.ports import EngineEvent, EngineUnavailableError
from tests.contracts.engines import SimHarness

WRITER = ForeignWriter("data", "old")


class CountingVolumes:
    def __init__(self):
        self.writers, self.calls, self.is_down = [], 0, False

    async def foreign_writers(self, _cluster_id):
        self.calls += 1
        if self.is_down:
            raise EngineUnavailableError("down")
        return self.writers


def test_it_asks_only_after_a_foreign_event_or_a_gap():
    async def scenario(_engine):
        volumes = CountingVolumes()
        reports = []
        part = ForeignWriters(
            volumes, "ours", lambda: reports.append(part.describe(NodeDescription()).foreign_writers)
        )
        running = asyncio.create_task(part.run())
        part.on_engine_event(EngineEvent("start", "task", {CLUSTER_LABEL: "ours"}))
        await asyncio.sleep(120)
        assert volumes.calls == 0

        volumes.writers = [WRITER]
        for _ in range(20):
            part.on_engine_event(EngineEvent("start", "old", {}))
            await asyncio.sleep(MIN_INTERVAL / 25)
        await asyncio.sleep(60)
        assert (volumes.calls, reports) == (2, [(WRITER,)])

        volumes.writers, volumes.is_down = [], True
        part.engine_disconnected()
        await asyncio.sleep(RESUBSCRIBE_TIME + 10)
        assert reports == [(WRITER,)], "a failure keeps the last answer"
        volumes.is_down = False
        await asyncio.sleep(2 * MIN_INTERVAL)
        assert reports == [(WRITER,), ()]
        running.cancel()

    house = SimHarness()
    house.run(scenario)
    house.close()
