"""The snapshots before releases and commands, on whole nodes in virtual time, with a database that writes."""

import asyncio
import itertools
import re
from contextlib import asynccontextmanager
from types import SimpleNamespace

import pytest

from swarmpy.api.context import ApiContext
from swarmpy.api.resources.services import ServicesApi
from swarmpy.api.volumes.moves import VolumeMoves
from swarmpy.api.volumes.operations import VolumeOperations
from swarmpy.features.snapshots.api.volume_restores import find_manifest, run_request, wait_until_stored
from swarmpy.features.snapshots.plan.problems import lost_copies
from swarmpy.features.snapshots.port.live_volumes import NoRoomError
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model import commands as c
from swarmpy.model.audit import Caller
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.ids import derive_id
from swarmpy.model.labels.snapshots import RELEASE_LABEL
from swarmpy.model.objects import Repository, Snapshot, SnapshotSettings
from swarmpy.model.streams.volumes import ImportParams
from swarmpy.plan.admission.admit import CORE
from swarmpy.plan.volume_lifecycle import sources
from swarmpy.plan.volumes.saved import history
from swarmpy.ports import VolumeError
from swarmpy.ports.audit import current_caller
from swarmpy.sim.fakes.snapshots.restic import SimLiveVolumes, frozen_containers
from swarmpy.sim.fakes.volumes import SimVolumes
from swarmpy.streams.kept_data import copy_ahead
from tests.features.snapshots.stack_specs import spec_of
from tests.node.cluster_harness import ClusterHarness

REPOSITORY = Repository(location="/backups", password="secret")
PRINTED = re.compile(r"swarmpy snapshot restore --overwrite --at (\w{12}) --from (\w+) (\w+)$")


class Shop(ClusterHarness):
    """Each running container appends its image's tag to its volume every 20 ms."""

    def __init__(self, monkeypatch, managers=1):
        super().__init__(managers=managers, workers=2)
        self.restic, self.monkeypatch, self.events = self.stage.restic, monkeypatch, []
        self.restic.restore = self._restore
        self.server = "m1"

    @property
    def data(self):
        return self.box("w1").volumes.content["data"]

    async def _restore(self, _repository, snapshot, target):
        (staging,) = (one for box in self.stage.machines.values() for one in box.volumes.staging)
        staging.data = self.restic.files[snapshot]

    async def _write(self):
        box = self.box("w1")
        while True:
            await asyncio.sleep(0.02)
            for key, container in box.dockerd.containers.items():
                if container.state == "running" and key not in frozen_containers(box.program_state):
                    for name in container.written_volumes:
                        box.volumes.content[name] += b"2" if container.image.startswith("web:2") else b"1"

    async def deploy(self):
        self._writing = asyncio.create_task(self._write())
        for name, volume in (("shop_db", "data"), ("shop_web", ""), ("blog_db", "posts")):
            await self.submit(c.CreateService(id=derive_id(name), spec=spec_of(name, volume=volume)))
        await self.until(lambda: len(self.running()) == 3)
        await self.submit(c.ConfigureSnapshots(settings=SnapshotSettings(repository=REPOSITORY)))
        await asyncio.sleep(2)
        self.nodes = {node.hostname: node for node in (await self.state()).nodes}

    def spawn(self, work):
        return self.stage.loop.spawn(self.box(self.server).process, work)

    async def submit(self, command):
        return await self.on(self.server, lambda: self.control(self.server).submit(command))

    async def state(self):
        return await self.on(self.server, self.control(self.server).read_state)

    async def scoped(self):
        return [run for run in history(await self.state(), scoped=True) if run.scope]

    async def snapshot_all(self):
        await self.submit(c.StartSnapshot(snapshot=Snapshot(id=derive_id((await self.state()).version))))

    async def release(self, name, *, pid=0, rollback="", **options):
        """Create or update a service as Docker's clients do. Return the warnings and the seconds taken."""
        old = (await self.state()).service_named(name)
        spec = spec_of(name, **options)
        command = c.CreateService(id=derive_id(name), spec=spec)
        if old is not None:
            command = c.UpdateService(service=old.id, version=old.version, spec=spec, rollback=rollback)
        box = self.box(self.server)
        context = ApiContext(self.node(self.server), None, box.clock, None, lambda _: None, lambda: CORE)

        async def request():
            current_caller.set(Caller(uid=0, pid=pid) if pid else None)
            return await ServicesApi(context)._submit_spec(command)

        began = self.stage.loop.time()
        _, warnings = await self.spawn(request())
        return [text for text in warnings if "snapshot" in text], self.stage.loop.time() - began

    async def stored(self, at):
        """Return the content of the volume `data` in a snapshot."""
        manifest = await find_manifest(self.restic, REPOSITORY, "", at)
        return next(self.restic.files[one.restic_id] for one in manifest.volumes if one.name == "data")

    async def emit(self, event):
        self.events.append(event)

    def operations(self, kind=VolumeOperations):
        return kind(self.control(self.server), lambda: derive_id(id(self.events)), self.emit)

    async def restore(self, at):
        manifest = await find_manifest(self.restic, REPOSITORY, "", at)
        state = await self.state()
        entry = sources.choose_entry(state, manifest, "data")
        command = sources.request(state, manifest, entry, derive_id(state.version), overwrite=True)
        await self.spawn(run_request(self.control(self.server), [command], self.emit))

    def slow_down(self, method, seconds, only=lambda **_: True):
        original = getattr(self.restic, method)

        async def slowly(*arguments, **options):
            await asyncio.sleep(seconds * only(**options))
            return await original(*arguments, **options)

        self.monkeypatch.setattr(self.restic, method, slowly)

    def break_repository(self):
        async def refuse(*_, **__):
            raise ResticError("connection refused")

        self.monkeypatch.setattr(type(self.restic), "snapshots", refuse)  # the leader has a copy of it

    def break_uploads(self, tag="volume"):
        backup = self.restic.backup

        async def refuse(*arguments, tags, **options):
            if tag in tags:
                raise ResticError("the storage is full")
            return await backup(*arguments, tags=tags, **options)

        self.monkeypatch.setattr(self.restic, "backup", refuse)

    @property
    def copy(self):
        return self.restic.directories["/w1/data"]

    def break_copies(self):
        async def refuse(*_):
            raise VolumeError("no room for a copy")

        self.monkeypatch.setattr(SimLiveVolumes, "update_copy", refuse)


@pytest.fixture
def shop(monkeypatch):
    return Shop(monkeypatch)


def run(shop, scenario):
    async def main():
        await shop.deploy()
        await scenario()
        shop._writing.cancel()

    shop.run(main)


def test_a_release_waits_only_for_a_local_copy_of_its_own_stack(shop):
    async def scenario():
        shop.break_repository()
        before = shop.data
        warnings, seconds = await shop.release("shop_db", image="web:2", volume="data")
        assert (warnings, seconds < 1) == ([], True)
        await asyncio.sleep(30)
        shop.monkeypatch.undo()
        await asyncio.sleep(25)
        (snapshot,) = await shop.scoped()
        kept = await shop.stored(snapshot.id)
        assert kept.startswith(before)
        assert b"2" not in kept
        assert b"2" in shop.data
        assert [one.name for one in snapshot.volumes] == ["data"]
        releases = [one.number for one in (await shop.state()).releases if one.stack == "shop"]
        assert (snapshot.state, snapshot.scope.release) == ("complete", max(releases))

    run(shop, scenario)


def test_a_restore_waits_for_the_upload_of_the_snapshot_that_a_release_has_printed(shop):
    async def scenario():
        shop.slow_down("backup", 5)
        await shop.release("shop_db", image="web:2", volume="data")
        (snapshot,) = await shop.scoped()
        assert not snapshot.ended
        await shop.spawn(wait_until_stored(shop.control("m1"), snapshot.id[:12], shop.emit))
        assert b"2" not in await shop.stored(snapshot.id)

    run(shop, scenario)


def test_only_a_new_image_or_a_job_takes_a_snapshot_and_one_client_takes_one(shop):
    async def scenario():
        await shop.release("shop_db", volume="data", env=["A=1"])
        await shop.release("other_web", image="web:2")
        assert not await shop.scoped()
        await shop.release("shop_web", image="web:2", pid=7)
        await shop.release("shop_migrate", job=True, pid=7)
        assert len(await shop.scoped()) == 1
        await shop.release("shop_migrate", job=True, pid=8)
        first, second = await shop.scoped()
        assert second.scope.release == first.scope.release + 1

    run(shop, scenario)


def test_without_a_copy_only_the_releases_that_could_not_be_undone_fail(shop):
    async def scenario():
        shop.break_copies()
        before = (await shop.state()).services
        for name, options in (
            ("shop_db", {"image": "web:2", "volume": "data"}),
            ("shop_job", {"job": True}),
        ) * 2:
            with pytest.raises(FailedPrecondition, match=r"no room.*'swarmpy set shop optional-snapshot'"):
                await shop.release(name, **options)
        assert (await shop.state()).services.rows == before.rows
        said = ["no snapshot was taken of data on node w1: no room for a copy"]
        optional = {"image": "web:2", "volume": "data", "labels": {RELEASE_LABEL: "optional"}}
        assert (await shop.release("shop_web", image="web:2"))[0] == said
        assert (await shop.release("shop_db", **optional))[0] == said
        await asyncio.sleep(30)
        assert (await shop.release("shop_db", volume="data", rollback="previous"))[0] == said

    run(shop, scenario)


def test_a_volume_without_a_copy_stops_a_release_although_its_companion_has_one(shop):
    async def refuse_one(self, volume, progress=None):
        if volume.name == "wal":
            raise VolumeError("no room for a copy")
        await update_copy(self, volume, progress)

    async def scenario():
        await shop.release("shop_db", volume="data,wal")
        await asyncio.sleep(30)
        shop.monkeypatch.setattr(SimLiveVolumes, "update_copy", refuse_one)
        with pytest.raises(FailedPrecondition, match="of wal on node w1: no room"):
            await shop.release("shop_job", job=True)
        await asyncio.sleep(10)
        (snapshot,) = await shop.scoped()
        assert (snapshot.state, await shop.stored(snapshot.id) != b"") == ("partial", True)

    update_copy = SimLiveVolumes.update_copy
    run(shop, scenario)


def test_a_stored_choice_lets_releases_go_on_without_a_copy(shop):
    async def scenario():
        shop.break_copies()
        await shop.submit(c.SetChoices(name="shop", choices=("optional-snapshot",)))
        (warning,), _ = await shop.release("shop_db", image="web:2", volume="data")
        assert warning.endswith("no room for a copy")

    run(shop, scenario)


@pytest.mark.parametrize("is_reachable", [True, False])
def test_without_room_for_a_copy_the_last_pass_goes_to_the_repository_while_frozen(shop, is_reachable):
    frozen = []

    async def refuse(*_):
        raise NoRoomError("no room for a copy")

    def read_directly(self, volume, *, copy):
        if not copy:
            frozen.append(bool(self._frozen))
            self._copies["direct"] = self._storage.content[volume.name]
        return "copy" if copy else "direct"

    async def scenario():
        shop.monkeypatch.setattr(SimLiveVolumes, "update_copy", refuse)
        shop.monkeypatch.setattr(SimLiveVolumes, "directory", read_directly)
        before = shop.data
        if not is_reachable:
            shop.break_repository()
            with pytest.raises(FailedPrecondition, match="optional-snapshot"):
                await shop.release("shop_db", image="web:2", volume="data")
            return
        (warning,), _ = await shop.release("shop_db", image="web:2", volume="data")
        await asyncio.sleep(10)
        (snapshot,) = await shop.scoped()
        kept = await shop.stored(snapshot.id)
        assert (kept.startswith(before), b"2" in kept, frozen) == (True, False, [False, True])
        assert (snapshot.state, "room for a second copy" in warning) == ("complete", True)

    run(shop, scenario)


def test_each_release_tries_afresh_to_copy_data_whose_last_snapshot_failed(shop):
    async def scenario():
        shop.break_copies()
        await shop.snapshot_all()
        await asyncio.sleep(10)
        with pytest.raises(FailedPrecondition, match="no room"):
            await shop.release("shop_a", job=True)
        shop.monkeypatch.undo()
        assert (await shop.release("shop_a", job=True))[0] == []
        await asyncio.sleep(5)
        assert await shop.stored((await shop.scoped())[-1].id)

    run(shop, scenario)


def test_a_job_waits_for_a_daemon_that_is_away_and_then_fails_unless_the_data_is_exempt(shop):
    async def scenario():
        shop.box("w1").kill()
        await asyncio.sleep(8)
        shop.stage.loop.call_later(5, shop.box("w1").start)
        assert (await shop.release("shop_a", job=True))[0] == []
        await asyncio.sleep(5)
        shop.box("w1").kill()
        await asyncio.sleep(8)
        with pytest.raises(FailedPrecondition, match=r"data on node w1.*optional-snapshot"):
            await shop.release("shop_b", job=True)
        (warning,), seconds = await shop.release("shop_b", job=True, labels={RELEASE_LABEL: "optional"})
        assert (warning.endswith("the node is down"), seconds < 1) == (True, True)
        excluding = SnapshotSettings(repository=REPOSITORY, exclude=("data",))
        await shop.submit(c.ConfigureSnapshots(settings=excluding))
        assert (await shop.release("shop_c", job=True))[0] == []

    run(shop, scenario)


def test_only_a_release_that_needs_a_copy_replaces_one_that_is_not_stored(shop):
    async def scenario():
        await shop.snapshot_all()
        await asyncio.sleep(10)
        shop.break_uploads()
        await shop.release("shop_db", image="web:2", volume="data")
        await asyncio.sleep(20)
        await shop.snapshot_all()
        await asyncio.sleep(20)
        await shop.spawn(copy_ahead(shop.control("m1").open_stream, await shop.state(), "shop"))
        (warning,), _ = await shop.release("shop_web", image="web:2")
        assert "is the way back from an earlier release" in warning
        assert (b"2" in shop.copy, b"2" in shop.data) == (False, True)
        await asyncio.sleep(300)
        state = await shop.state()
        (problem,) = lost_copies(SimpleNamespace(state=state, now=state.at, wall=shop.box("m1").clock.now()))
        assert (problem.name, "the storage is full" in problem.detail) == ("data", True)
        assert (await shop.release("shop_job", job=True))[0] == []
        assert b"2" in shop.copy
        shop.monkeypatch.undo()
        await shop.snapshot_all()
        await asyncio.sleep(20)
        first, *_, last = await shop.scoped()
        assert (first.state, first.local_keys, last.state) == ("failed", [], "complete")
        assert "its local copy was replaced" in first.errors[0]
        assert history(await shop.state())[-1].state == "complete"

    run(shop, scenario)


def test_a_volume_that_cannot_be_stored_does_not_keep_its_companion_from_being_stored(shop):
    async def scenario():
        await shop.release("shop_db", volume="data,wal")
        await asyncio.sleep(30)
        shop.break_uploads("volume=wal")
        await shop.release("shop_job", job=True)
        await asyncio.sleep(5)
        first, rest = await shop.scoped()
        assert (first.local_keys, [name for name, _ in rest.local_keys]) == ([], ["wal"])
        assert list(shop.box("w1").volumes.holds) == ["wal"]
        shop.monkeypatch.undo()
        await asyncio.sleep(20)
        assert [one.state for one in await shop.scoped()] == ["partial", "complete"]
        assert not shop.box("w1").volumes.holds

    run(shop, scenario)


def test_a_release_that_a_sick_node_holds_up_names_its_problem(shop):
    async def scenario():
        shop.monkeypatch.setattr(SimLiveVolumes, "update_copy", lambda *_: asyncio.sleep(70))
        shop.box("w1").dockerd.hang()
        with pytest.raises(FailedPrecondition) as refusal:
            await shop.release("shop_job", job=True)
        assert str(refusal.value).count("node w1 reports a problem") == 1

    run(shop, scenario)


def test_a_copy_that_takes_too_long_is_given_up(shop):
    async def scenario():
        shop.monkeypatch.setattr(SimLiveVolumes, "update_copy", lambda *_: asyncio.sleep(70))
        warnings, seconds = await shop.release("shop_web", image="web:2")
        assert "not copied within" in warnings[0]
        assert 50 < seconds <= 60
        await asyncio.sleep(30)
        assert [(one.state, one.restic_id) for one in await shop.scoped()] == [("failed", "")]

    run(shop, scenario)


@pytest.mark.parametrize("long_work", ["backup", "check"])
def test_releases_do_not_wait_for_other_work_which_still_ends(shop, long_work):
    async def scenario():
        await shop.snapshot_all()
        await asyncio.sleep(10)
        long = Snapshot(id="long", verify=long_work == "check")
        shop.slow_down(long_work, 20, lambda tags=("snapshot=long",), **_: "snapshot=long" in tags)
        await shop.submit(c.StartSnapshot(snapshot=long))
        await asyncio.sleep(5)
        for name in ("shop_a", "blog_b", "shop_c"):
            warnings, seconds = await shop.release(name, job=True)
            assert (warnings, seconds < 4) == ([], True)
        await asyncio.sleep(80)
        state = await shop.state()
        assert {(one.state, one.attempts) for one in state.snapshots} == {("complete", 1)}
        for one in await shop.scoped():
            manifest = await find_manifest(shop.restic, REPOSITORY, "", one.id)
            assert all(key in shop.restic.stored for key in manifest.restic_ids)

    run(shop, scenario)


@pytest.mark.parametrize("victim", ["leader", "w1"])
def test_an_interrupted_upload_resumes_with_the_data_from_before_the_release(monkeypatch, victim):
    shop = Shop(monkeypatch, managers=3)

    async def scenario():
        leader = next(name for name in ("m1", "m2", "m3") if shop.box(name).is_leader())
        shop.server = "m2" if leader == "m1" else "m1"
        shop.slow_down("backup", 5)
        before = shop.data
        await shop.release("shop_db", image="web:2", volume="data")
        await asyncio.sleep(2)
        box = shop.box(leader if victim == "leader" else victim)
        box.kill()
        await asyncio.sleep(45)
        box.start()
        await asyncio.sleep(45)
        (snapshot,) = await shop.scoped()
        kept = await shop.stored(snapshot.id)
        assert (snapshot.state, kept.startswith(before), b"2" in kept) == ("complete", True, False)
        assert b"2" in shop.data

    run(shop, scenario)


def test_copying_ahead_freezes_and_stores_nothing(shop):
    @asynccontextmanager
    async def freeze(*_):
        yield None

    async def scenario():
        await shop.snapshot_all()
        await asyncio.sleep(10)
        stored, before, copies = dict(shop.restic.stored), shop.data, dict(shop.restic.directories)
        shop.monkeypatch.setattr(SimLiveVolumes, "freeze", freeze)
        await shop.spawn(copy_ahead(shop.control("m1").open_stream, await shop.state(), "shop"))
        await asyncio.sleep(2)
        assert shop.restic.directories["/w1/data"].startswith(before)
        assert (shop.restic.directories["/w1/posts"], shop.restic.stored) == (copies["/w1/posts"], stored)

    run(shop, scenario)


async def by_restore(shop, **_):
    await shop.restore(None)
    return [event["message"] for event in shop.events if "message" in event]


async def by_import(shop, **options):
    async def archive():
        yield b"imported"

    params = ImportParams(name="data", overwrite=True)
    importing = shop.operations().import_(params, shop.nodes["w1"], archive(), stop=True, **options)
    return (await shop.spawn(importing)).notes


async def by_removal(shop, **options):
    await shop.submit(c.RemoveService(service=derive_id("shop_db")))
    await asyncio.sleep(15)
    kept = await shop.spawn(shop.operations().remove("data", shop.nodes["w1"], force=True, **options))
    return [*kept.notes, *kept.warnings]


@pytest.mark.parametrize("command", [by_restore, by_import, by_removal])
def test_a_command_keeps_every_write_and_prints_the_way_back(shop, command):
    async def scenario():
        await shop.snapshot_all()
        await asyncio.sleep(10)
        seen = []

        async def watch():
            while True:
                seen.append(shop.box("w1").volumes.content.get("data", b""))
                await asyncio.sleep(0.01)

        watching = asyncio.create_task(watch())
        lines = await command(shop)
        await asyncio.sleep(0.1)
        watching.cancel()
        last = next(old for old, new in itertools.pairwise(seen) if not new.startswith(old))
        ((key, node, name),) = (found.groups() for found in map(PRINTED.search, lines) if found)
        assert (await shop.stored(key), node, name) == (last, "w1", "data")
        assert (await shop.stored(None) == last) == (command is by_removal), (
            "replaced data is never the latest"
        )
        await shop.restore(key)
        assert shop.data.startswith(last)

    run(shop, scenario)


def test_data_that_cannot_be_kept_is_not_replaced_but_is_removed(shop):
    async def scenario():
        await shop.snapshot_all()
        await asyncio.sleep(10)

        async def full(*_, **__):
            raise ResticError("the storage is full")

        shop.monkeypatch.setattr(shop.restic, "backup", full)
        for command in (by_restore, by_import):
            before = shop.data
            with pytest.raises(FailedPrecondition, match=r"storage is full.*--no-snapshot"):
                await command(shop)
            await asyncio.sleep(10)
            assert shop.data.startswith(before + b"1"), "the database runs again on its data"
        assert await by_import(shop, snapshot=False) == []
        assert shop.data.startswith(b"imported")
        assert await by_removal(shop) == ["no snapshot was taken of data on node w1: the storage is full"]
        assert "data" not in shop.box("w1").volumes.content

    run(shop, scenario)


def test_a_move_keeps_the_data_that_it_overwrites(shop):
    async def scenario():
        await shop.submit(c.RemoveService(service=derive_id("shop_db")))
        await asyncio.sleep(15)
        shop.box("w2").volumes.content["data"] = b"other data"
        nodes = shop.nodes["w1"], shop.nodes["w2"]
        await shop.spawn(shop.operations(VolumeMoves).move("data", *nodes, overwrite=True))
        (snapshot,) = await shop.scoped()
        assert (await shop.stored(snapshot.id), shop.box("w2").volumes.content["data"]) == (
            b"other data",
            shop.data,
        )
        (printed,) = filter(None, (PRINTED.search(event.get("message", "")) for event in shop.events))
        assert printed.groups() == (snapshot.id[:12], "w2", "data")

    run(shop, scenario)


def test_a_release_keeps_an_imported_volume_that_no_task_has_used_yet(shop):
    async def scenario():
        shop.box("w1").volumes.content["dump"] = b"rows"
        shop.box("w1").volumes.labels["dump"], shop.box("w1").volumes.options["dump"] = {}, {}
        await shop.submit(c.RecordVolume(name="dump", node_id=shop.nodes["w1"].id))
        await shop.release("wiki_db", volume="dump")
        await asyncio.sleep(15)
        (snapshot,) = await shop.scoped()
        assert [shop.restic.files[one.restic_id] for one in snapshot.volumes] == [b"rows"]

    run(shop, scenario)


async def by_move(shop):
    await shop.submit(c.RemoveService(service=derive_id("shop_db")))
    await asyncio.sleep(15)
    shop.box("w2").volumes.content["data"] = b"other data"
    await shop.spawn(
        shop.operations(VolumeMoves).move("data", shop.nodes["w2"], shop.nodes["w1"], overwrite=True)
    )
    return [event.get("message", "") for event in shop.events]


@pytest.mark.parametrize("command", [by_import, by_move])
def test_with_snapshots_turned_off_the_node_keeps_what_a_command_replaces(shop, command):
    async def scenario():
        await shop.submit(c.ConfigureSnapshots(settings=None))
        before = shop.data
        lines = await command(shop)
        assert not shop.data.startswith(before)
        await asyncio.sleep(120)
        (snapshot,) = await shop.scoped()
        ((key, node, _),) = (found.groups() for found in map(PRINTED.search, lines) if found)
        assert (key, node) == (snapshot.id[:12], "w1")
        assert shop.restic.directories[f"/w1/data@{snapshot.copy}"].startswith(before)

    run(shop, scenario)


def test_a_release_goes_on_without_a_volume_that_is_gone_but_its_snapshot_says_so(shop):
    async def without_wal(self, name=""):
        return [one for one in await find(self, name) if one.name != "wal"]

    async def scenario():
        await shop.release("shop_db", volume="data,wal")
        await asyncio.sleep(30)
        shop.monkeypatch.setattr(SimVolumes, "find", without_wal)
        (warning,), _ = await shop.release("shop_job", job=True)
        assert "wal on node w1: it is gone" in warning
        await asyncio.sleep(10)
        assert [one.state for one in await shop.scoped()] == ["partial"]

    find = SimVolumes.find
    run(shop, scenario)
