"""The freezes of snapshots that nobody asked for, on whole nodes in virtual time."""

import asyncio
import json
from contextlib import asynccontextmanager

import pytest

from swarmpy.features.snapshots.plan.schedule import rests
from swarmpy.features.snapshots.port.live_volumes import FreezeTimeoutError
from swarmpy.model import commands as c
from swarmpy.model.ids import derive_id
from swarmpy.model.objects import Snapshot, SnapshotScope
from swarmpy.plan.problem_types import HOUR
from swarmpy.plan.volumes.saved import history
from swarmpy.sim.fakes.snapshots import restic as fakes
from swarmpy.sim.workloads.clients import service_spec
from tests.node.cluster_harness import ClusterHarness


class Replicas(ClusterHarness):
    """Two replicas with a volume each, in a cluster with no setting. A freeze takes a second."""

    def __init__(self, monkeypatch):
        super().__init__(managers=1, workers=1)
        self.limits, self.frozen, self.most_frozen, self.times_out = [], 0, 0, False
        self.needs = 0
        original = fakes.SimLiveVolumes.freeze

        @asynccontextmanager
        async def freeze(live, volumes, writers, limit):
            self.limits.append(limit)
            if limit < self.needs:
                raise FreezeTimeoutError("too slow")
            async with original(live, volumes, writers, limit) as found:
                yield found

        async def copy(_freeze):
            self.frozen += 1
            self.most_frozen = max(self.most_frozen, self.frozen)
            await asyncio.sleep(1)
            self.frozen -= 1
            if self.times_out:
                raise FreezeTimeoutError("too slow")

        monkeypatch.setattr(fakes.SimLiveVolumes, "freeze", freeze)

        async def end(freeze):
            await original_end(freeze)
            return self.needs

        original_end = fakes._Freeze.end
        monkeypatch.setattr(fakes._Freeze, "copy", copy)
        monkeypatch.setattr(fakes._Freeze, "end", end)

    async def submit(self, command):
        await self.on("m1", lambda: self.control("m1").submit(command))

    async def deploy(self):
        spec = json.loads(service_spec("db", replicas=2, image="web:1", mark="1"))
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = [
            {"Source": "data{{.Task.Slot}}", "Target": "/data"}
        ]
        await self.submit(c.CreateService(id=derive_id("db"), spec=json.dumps(spec)))
        await self.until(lambda: len(self.running()) == 2)

    async def snapshot(self, *, scheduled):
        self.limits, self.most_frozen = [], 0
        run = Snapshot(id=derive_id(self.stage.loop.time()), scheduled=scheduled)
        await self.submit(c.StartSnapshot(snapshot=run))
        await asyncio.sleep(15)
        return await self.last()

    async def last(self):
        return history(await self.on("m1", self.control("m1").read_state))[-1]


@pytest.fixture
def cluster(monkeypatch):
    return Replicas(monkeypatch)


def test_replicas_are_frozen_briefly_and_in_turn_unless_somebody_asks(cluster):
    async def scenario():
        await cluster.deploy()
        await asyncio.sleep(140)
        first = await cluster.last()
        assert (first.scheduled, first.state, first.stored) == (True, "complete", 2)
        assert (cluster.limits, cluster.most_frozen) == ([1.8, 1.8], 1)
        assert (await cluster.snapshot(scheduled=False)).state == "complete"
        assert (cluster.limits, cluster.most_frozen) == ([10, 10], 2)

    cluster.run(scenario)


def test_a_volume_that_needs_a_long_freeze_gets_it_once_a_day(cluster):
    async def scenario():
        await cluster.deploy()
        cluster.needs = 4
        await asyncio.sleep(150)
        run = await cluster.last()
        assert (run.state, run.stored, sorted(cluster.limits)) == ("complete", 2, [1.8, 1.8, 10, 10])
        assert list(rests(run.volumes).values()) == [23 * HOUR] * 2
        assert ((await cluster.snapshot(scheduled=True)).state, cluster.limits) == ("complete", [])

    cluster.run(scenario)


def test_after_a_timeout_only_a_request_freezes_again(cluster):
    async def scenario():
        await cluster.deploy()
        cluster.times_out = True
        for freezes in (4, 0):
            run = await cluster.snapshot(scheduled=True)
            assert (len(cluster.limits), ["too slow" in one.error for one in run.volumes]) == (
                freezes,
                [True] * 2,
            )
        cluster.times_out = False
        assert (await cluster.snapshot(scheduled=False)).state == "complete"

    cluster.run(scenario)


def test_a_stacks_long_snapshot_that_interrupts_the_clusters_does_not_hold_it_up(cluster, monkeypatch):
    original = fakes.SimRestic.backup

    async def backup(restic, *args, tags, **options):
        if "snapshot=long" in tags:
            await asyncio.sleep(1000)
        return await original(restic, *args, tags=tags, **options)

    async def scenario():
        await cluster.deploy()
        state = await cluster.on("m1", cluster.control("m1").read_state)
        await cluster.submit(c.StartSnapshot(snapshot=Snapshot(id="whole", scheduled=True)))
        await cluster.until(lambda: cluster.frozen)
        volumes = tuple((one.name, one.node_id) for one in state.volumes)
        scope = SnapshotScope(reason="request", stack="app", volumes=volumes)
        await cluster.submit(c.StartSnapshot(snapshot=Snapshot(id="long", scope=scope)))
        await asyncio.sleep(90)
        runs = (await cluster.on("m1", cluster.control("m1").read_state)).snapshots
        assert (runs["whole"].state, runs["whole"].errors, runs["long"].state) == ("partial", (), "running")
        assert "another snapshot" in runs["whole"].skipped[0]

    monkeypatch.setattr(fakes.SimRestic, "backup", backup)
    cluster.run(scenario)
