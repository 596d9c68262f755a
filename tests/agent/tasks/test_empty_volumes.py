"""How soon the agent notices the first write to an image's volume."""

import asyncio

import pytest

from swarmpy.agent.tasks.image_volumes import MAX_INTERVAL, ImageVolumeMonitor
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.messages import AssignedTask
from swarmpy.model.objects import TaskStatus
from swarmpy.plan.agent.tasks.model import InspectVolumes, LocalTask
from tests.adapters.raft.fakes import run_virtual

NAMES = dict.fromkeys(("id", "service_id", "service_name", "node_id", "template", "endpoint"), "t")
TASK = LocalTask(assigned=AssignedTask(**NAMES, slot=1, desired=TaskState.RUNNING), status=TaskStatus())


class SlowVolumes:
    """Its first `slow` reads take a second each."""

    def __init__(self, slow):
        self.slow, self.reads, self.has_data = slow, 0, False

    async def kept_files(self, _name, _owner):
        return ()

    async def is_written(self, _name):
        self.reads += 1
        if self.reads <= self.slow:
            await asyncio.sleep(1)
        return self.has_data


@pytest.mark.parametrize(("slow", "idle", "delay"), [(2, 10, 3), (1000, 1000, MAX_INTERVAL + 1)])
def test_one_stall_delays_no_report_and_a_slow_volume_is_seldom_read(slow, idle, delay):
    async def scenario():
        volumes, reported = SlowVolumes(slow), asyncio.Event()
        monitor = ImageVolumeMonitor(volumes, {"t": TASK}, reported.set)
        await monitor.inspect(InspectVolumes("t", "image", (("/data", "name"),), (), is_final=False))
        await asyncio.sleep(idle)
        volumes.has_data = True
        await asyncio.sleep(delay)
        return reported.is_set(), volumes.reads < 20

    assert run_virtual(scenario()) == (True, True)
