"""Restores of volumes on whole nodes in virtual time, with a failure at each step."""

import asyncio

import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.api.volume_restores import run_request
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.commands import CancelRestore, ConfigureSnapshots
from swarmpy.model.errors import AlreadyExists, FailedPrecondition
from swarmpy.model.objects import Repository, SnapshotSettings
from swarmpy.model.snapshots import Manifest, SavedVolume
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.sim.fakes.dependencies import SimDependencies
from swarmpy.sim.fakes.snapshots.gateway import SimGateway
from tests.node.volume_harness import NAMES, Database


class Backups(Database):
    """The database, with a stand-in for restic that takes five seconds to restore a volume."""

    def __init__(self, monkeypatch, managers):
        super().__init__(size=10, managers=managers)
        self.saved, self.broken = {}, False
        self.gateway = SimGateway({})
        monkeypatch.setattr(
            SimDependencies, "restic", property(lambda _: self, lambda *_: None), raising=False
        )

    def in_cluster(self, _control):
        return self

    async def restore(self, repository, snapshot, target):
        assert self.gateway.directory(repository), "a worker reads through the gateway"
        stagings = (item for box in self.stage.machines.values() for item in box.volumes.staging)
        staging = next(item for item in stagings if item.path == target)
        staging.data = b"torn"
        await asyncio.sleep(5)
        if self.broken:
            raise ResticError("a pack is damaged")
        staging.data = self.saved[snapshot]

    async def state(self):
        return await self.on(self.server, self.control(self.server).read_state)

    async def take_snapshot(self):
        await self.deploy()
        settings = SnapshotSettings(repository=Repository(location="/backups", password="secret"))
        await self.on("m1", lambda: self.control("m1").submit(ConfigureSnapshots(settings=settings)))
        self.saved = dict(self.latest)
        entry = SavedVolume(
            name="", node_id=self.nodes[self.source].id, node_name=self.source, restic_id="", snapshot_id="s",
            taken_at=1, users=next(iter((await self.state()).volumes)).users,
        )  # fmt: skip
        entries = tuple(replace(entry, name=name, restic_id=name) for name in NAMES)
        self.manifest = Manifest(id="s", cluster_id="c", taken_at=1, volumes=entries)

    async def request(self, **options):
        key = f"restore{next(self._ids)}"
        state = await self.state()
        command = sources.request(state, self.manifest, self.manifest.volumes[0], key, **options)
        restores = {name: replace(one, skips_snapshot=True) for name, one in command.restores.items()}
        command = replace(command, restores=restores)  # see test_guards.py

        async def emit(event):
            self.events.append(event)

        work = run_request(
            self.control(self.server), sources.with_remainder(state, self.manifest, command), emit
        )
        return self.stage.loop.spawn(self.box(self.server).process, work)


@pytest.fixture
def db(monkeypatch, request):
    return Backups(monkeypatch, managers=getattr(request, "param", 1))


@pytest.mark.full
@pytest.mark.parametrize("db", [3], indirect=True)
@pytest.mark.parametrize("step", ["ready", "staged", "commit", "end"])
@pytest.mark.parametrize("victim", ["server", "leader", "target"])
def test_failure_during_the_restore_of_a_lost_node_starts_no_task_without_its_data(db, victim, step):
    async def scenario():
        await db.take_snapshot()
        db.box(db.source).kill()
        await asyncio.sleep(45)
        request = await db.request()
        await db.wait_for_message(step)
        db.box(getattr(db, victim)).kill()
        await asyncio.sleep(8)
        db.box(getattr(db, victim)).start()
        await asyncio.sleep(90)
        if victim == "target" and not db.running(db.target):
            assert request.exception()
            assert all(
                db.box(db.target).volumes.content.get(name, data) == data for name, data in db.saved.items()
            )
            await (await db.request(overwrite=True))
        db.box(db.source).start()
        await asyncio.sleep(30)
        assert (db.running(), db.starts, db.stale_starts) == (
            db.running(db.target),
            [db.source, db.target],
            [],
        )
        assert db.box(db.source).volumes.content == db.saved
        assert not db.box(db.target).volumes.staging
        assert not (await db.state()).restoring_volumes()

    db.run(scenario)


def test_data_is_replaced_only_on_request_and_only_by_a_whole_copy(db):
    async def scenario():
        await db.take_snapshot()
        volumes = db.box(db.source).volumes
        volumes.content["data"] = b"newer"
        with pytest.raises(AlreadyExists, match="use --overwrite"):
            await (await db.request())
        db.broken = True
        with pytest.raises(FailedPrecondition, match="a pack is damaged"):
            await (await db.request(overwrite=True))
        db.broken = False
        request = await db.request(overwrite=True)
        await db.wait_for_message("bytes")
        await db.on("m1", lambda: db.control("m1").submit(CancelRestore(name="data")))
        with pytest.raises(FailedPrecondition, match="was cancelled"):
            await request
        await asyncio.sleep(10)
        assert (volumes.content["data"], volumes.staging, db.starts) == (b"newer", [], [db.source])
        await (await db.request(overwrite=True))
        assert (db.starts, db.stale_starts) == ([db.source, db.source], [])

    db.run(scenario)
