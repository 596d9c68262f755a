"""How many containers a node asks its Engine about in one tick."""

import asyncio
from contextlib import closing
from types import SimpleNamespace

import pytest

from swarmpy.features.history.agent.meters import MAX_READS, ServiceMeter
from swarmpy.model.streams.usage import Counters
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import ObservedContainer
from swarmpy.sim.runtime.loop import SimLoop

NAMES = [f"task{number}" for number in range(MAX_READS)]


class Node:
    """Runs one task of each service. Its Engine never answers about the containers in `hung`."""

    def __init__(self, loop):
        self.loop = loop
        self.hung = set()
        self.asked = []
        state = SimpleNamespace(tasks={}, task_containers=[])
        for name in NAMES:
            state.tasks[name] = SimpleNamespace(assigned=SimpleNamespace(service_id=name, template=b"{}"))
            container = ObservedContainer(name, name, {TASK_LABEL: name}, "running", pid=1)
            state.task_containers.append(container)
        clock = SimpleNamespace(monotonic=loop.time)
        self.meter = ServiceMeter(SimpleNamespace(state=state, engine=self, clock=clock))

    async def usage(self, container_id):
        self.asked.append(container_id)
        await asyncio.sleep(3600 if container_id in self.hung else 0.1)
        return Counters(at=1)

    def tick(self):
        """Return the number of reads, and of services with figures."""
        self.asked.clear()
        measured = self.loop.run_until_complete(self.meter.measure())
        return len(self.asked), len(measured)


@pytest.fixture
def node():
    with closing(SimLoop()) as loop:
        yield Node(loop)


def test_reads_back_off_until_an_overloaded_engine_recovers(node):
    node.hung.update(NAMES)
    assert [node.tick() for _ in range(6)] == [(20, 0), (10, 0), (5, 0), (2, 0), (1, 0), (1, 0)]
    node.hung.clear()
    assert [node.tick() for _ in range(6)] == [(1, 1), (2, 3), (4, 7), (8, 15), (16, 20), (20, 20)]


def test_one_hung_container_leaves_the_others_measured(node):
    node.hung.add(NAMES[0])
    for _ in range(10):
        asked = set()
        for _ in range(3):
            _reads, measured = node.tick()
            assert measured == MAX_READS - 1
            asked.update(node.asked)
        assert asked == set(NAMES)


def test_the_engine_is_asked_only_about_what_the_kernel_does_not_report(node):
    async def read(pids):
        return {key: Counters(at=1) for key in pids if key != NAMES[3]}

    node.meter.kernel = SimpleNamespace(read=read)
    assert node.tick() == (1, MAX_READS)
    assert node.asked == [NAMES[3]]
