"""A stack on whole nodes in virtual time. Two of its services write their image's tag all the time."""

import asyncio
import itertools
import json

from swarmpy.api.context import ApiContext
from swarmpy.api.resources.services import ServicesApi
from swarmpy.features.data_rollback.api import Body, DataRollbackApi
from swarmpy.features.snapshots.api.volume_restores import find_own_manifest, run_request
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.ids import derive_id
from swarmpy.model.objects import Snapshot
from swarmpy.plan.releases import history
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.ports import VolumeError
from swarmpy.ports.audit import current_caller
from swarmpy.sim.fakes import volumes as fake_volumes
from swarmpy.sim.fakes.snapshots.restic import frozen_containers
from tests.features.rules import RULES
from tests.features.snapshots.stack_specs import spec_of
from tests.node.cluster_harness import ClusterHarness

HOMES = {"data": "w1", "files": "w2"}
SERVICES = {"shop_db": "data", "shop_web": "files", "shop_front": ""}


class Shop(ClusterHarness):
    def __init__(self, monkeypatch, managers=1):
        super().__init__(managers, workers=2)
        self.monkeypatch = monkeypatch
        self.stage.restic.restore = self._restore
        self.written = dict.fromkeys(HOMES, b"")
        """Each volume's content after the last write of version 2."""
        self.is_watching = False
        self.ids = itertools.count()

    async def _restore(self, _repository, snapshot, target):
        await asyncio.sleep(1)
        stagings = (one for box in self.stage.machines.values() for one in box.volumes.staging)
        next(one for one in stagings if one.path == target).data = self.stage.restic.files[snapshot]

    def content(self):
        return {name: self.box(node).volumes.content.get(name, b"") for name, node in HOMES.items()}

    def containers(self):
        """Yield each container of the shop that is running, with its machine and its image's tag."""
        for box in self.stage.machines.values():
            for key, one in box.dockerd.containers.items():
                is_running = one.state == "running" and key not in frozen_containers(box.program_state)
                if is_running and "shop_" in one.name:
                    yield box, one, b"2" if one.image.startswith("web:2") else b"1"

    async def _write(self):
        while True:
            await asyncio.sleep(0.05)
            for box, container, tag in self.containers():
                if self.is_watching:  # no version runs on any of the other's data
                    assert {b"2" in text for text in self.content().values()} == {tag == b"2"}
                for name in container.written_volumes:
                    box.volumes.content[name] += tag
                    if tag == b"2":
                        self.written[name] = box.volumes.content[name]

    @property
    def leader(self):
        return next(box.name for box in self.stage.running if box.is_leader())

    async def call(self, work):
        box = self.box(self.server)
        new_id = lambda _: derive_id("request", next(self.ids))  # noqa: E731
        context = ApiContext(self.node(self.server), None, box.clock, None, lambda _: None, lambda: RULES)
        self.monkeypatch.setattr(ApiContext, "new_id", new_id)
        return await self.stage.loop.spawn(box.process, work(context))

    async def state(self):
        return await self.on(self.server, self.control(self.server).read_state)

    async def latest(self):
        return history.latest(await self.state(), "shop")

    async def submit(self, name, pid, image, **options):
        volume = SERVICES.get(name, options.pop("volume", ""))
        spec = json.loads(spec_of(name, image, volume=volume, **options))
        spec["TaskTemplate"]["Placement"] = {"Constraints": [f"node.hostname=={HOMES.get(volume, 'w2')}"]}
        command = c.CreateService(id=derive_id(name), spec=json.dumps(spec))
        if old := (await self.state()).service_named(name):
            command = c.UpdateService(service=old.id, version=old.version, spec=json.dumps(spec))

        async def request(context):
            current_caller.set(Caller(uid=0, pid=pid))
            await ServicesApi(context)._submit_spec(command)

        await self.call(request)

    async def deploy(self, version):
        for name in SERVICES:
            await self.submit(name, version, f"web:{version}")
        await self.ended()

    async def ended(self):
        async with asyncio.timeout(300):
            while (release := await self.latest()).state == "running":
                await asyncio.sleep(0.5)
        await self.until(lambda: len(list(self.containers())) >= len(SERVICES), 90)
        await asyncio.sleep(2)
        return release

    async def roll_back(self, *, dry_run=False, **fields):
        async def request(context):
            api = DataRollbackApi(context, lambda: self.stage.restic.in_cluster(context.control))
            self.steps, reply = await api.start("shop", Body(**fields), dry_run=dry_run)
            return reply

        return await self.call(request)

    async def snapshot(self):
        """Take a snapshot of the cluster, and return its ID."""
        key = derive_id("snapshot", next(self.ids))
        await self.call(lambda context: context.submit(c.StartSnapshot(snapshot=Snapshot(id=key))))
        while not (await self.state()).snapshots[key].ended:
            await asyncio.sleep(0.5)
        return key

    async def restore(self, name, snapshot_id, events=None):
        """Do what `snapshot restore --overwrite --at ID` does, and add what it prints to `events`."""

        async def emit(event):
            if events is not None:
                events.append(event)

        async def request(context):
            state = await context.control().read_state()
            restic = self.stage.restic.in_cluster(context.control)
            manifest = await find_own_manifest(restic, state, state.cluster.id, snapshot_id, 1)
            entry = sources.choose_entry(state, manifest, name)
            command = sources.request(state, manifest, entry, context.new_id(), overwrite=True)
            await run_request(context.control(), [command], emit)

        await self.call(request)

    def after_two_releases(self, scenario):
        async def main():
            self.server = self.follower_or_leader()
            writing = asyncio.create_task(self._write())
            await self.deploy(1)
            self.early = self.content()
            await self.deploy(2)
            self.is_watching = True
            await scenario()
            assert not writing.done(), writing.exception()
            writing.cancel()

        self.run(main)

    def assert_version(self, tag):
        assert [one for _, _, one in self.containers()] == [tag] * len(SERVICES)
        for name, data in self.content().items():
            assert data.startswith(self.early[name] if tag == b"1" else self.written[name])
            assert (b"2" in data) == (tag == b"2")


def slow_commits(monkeypatch, fails=lambda _name: False):
    commit = fake_volumes._Staging.commit

    async def slowly(self, target):
        await asyncio.sleep(0.5)
        if fails(target.name):
            raise VolumeError("Input/output error")
        await commit(self, target)
        await asyncio.sleep(0.5)

    monkeypatch.setattr(fake_volumes._Staging, "commit", slowly)
