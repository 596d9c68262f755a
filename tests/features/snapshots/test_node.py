"""Snapshots on whole nodes in virtual time: the schedule, retention, and a failure at each step."""

import asyncio
import dataclasses
import hashlib
import json
from contextlib import asynccontextmanager
from itertools import count

import msgspec
import pytest
from msgspec.structs import replace

from swarmpy.features.snapshots.leader import capture
from swarmpy.features.snapshots.plan import schedule, status, verification
from swarmpy.features.snapshots.port.live_volumes import CopyLocks, Writer
from swarmpy.features.snapshots.port.restic import IncompleteListingError, ResticError, Saved
from swarmpy.model.commands import (
    ConfigureSnapshots,
    CreateService,
    RemoveService,
    StartSnapshot,
    UpdateService,
)
from swarmpy.model.ids import derive_id
from swarmpy.model.labels.snapshots import COMMAND_LABEL
from swarmpy.model.objects import Repository, Snapshot, SnapshotSettings
from swarmpy.model.snapshots import Manifest, ResticSnapshot, process_name
from swarmpy.model.streams.snapshots import Lock
from swarmpy.sim.fakes.dependencies import SimDependencies
from swarmpy.sim.fakes.snapshots.gateway import SimGateway
from swarmpy.sim.fakes.snapshots.restic import SimBinds
from swarmpy.sim.fakes.volumes import SimVolumes, VolumeStorage, mounted_volumes
from swarmpy.sim.workloads.clients import service_spec
from tests.node.volume_harness import NAMES, Database


class Node:
    """One node's `LiveVolumes`. Its volumes are always being written to."""

    def __init__(self, test, machine):
        self.test, self.machine, self.frozen = test, machine, False
        self.locks = CopyLocks()

    binds = SimBinds(VolumeStorage())

    def cpu_time(self):
        return 0.0

    async def writers(self, names):
        return [
            Writer(item.id, item.name, "", frozenset(mounted_volumes(item)), "", self.frozen)
            for item in self.machine.dockerd.containers.values()
            if item.state == "running" and set(mounted_volumes(item)) & set(names)
        ]

    async def read_record(self, _volume):
        return None

    async def fingerprint(self, _volume, _quiet):
        return ""

    async def has_copy(self, _volume):
        return True

    def directory(self, volume, *, copy):
        return volume.name

    @asynccontextmanager
    async def reserving(self, _volumes):
        yield

    async def update_copy(self, _volume, _progress):
        await asyncio.sleep(self.test.copy_seconds[self.machine.name])

    async def remove_copy(self, _volume):
        pass

    @asynccontextmanager
    async def freeze(self, _volumes, _writers, _limit):
        try:
            yield self
        finally:
            self.frozen = False

    async def begin(self):
        self.frozen = True
        self.test.freezes.append({name for name, node in self.test.live.items() if node.frozen})

    async def copy(self):
        pass

    async def end(self):
        return 0.1


class Cluster(Database):
    """The database, with a repository in memory."""

    def __init__(self, monkeypatch, managers):
        self.stored, self.files, self.live, self.freezes = {}, {}, {}, []
        self.reachable, self._numbers = True, count()
        self.gateway = SimGateway(self.stored)
        self.held = []
        self.alive = []
        self.parts = {}
        self.listing = lambda complete: complete
        self.copy_seconds = {"w1": 1, "w2": 2}
        find = SimVolumes.find

        async def with_mountpoints(volumes, name=""):
            return [replace(one, mountpoint=f"/{one.name}/_data") for one in await find(volumes, name)]

        def live_volumes(deps):
            self.live[deps._machine.name] = Node(self, deps._machine)
            return self.live[deps._machine.name]

        monkeypatch.setattr(SimVolumes, "find", with_mountpoints)
        monkeypatch.setattr(capture, "save_cluster", self.save_cluster)
        for name, get in (("restic", lambda _: self), ("live_volumes", live_volumes)):
            monkeypatch.setattr(SimDependencies, name, property(get, lambda *_: None), raising=False)
        super().__init__(size=10, managers=managers)

    def in_cluster(self, _control):
        return self

    async def _store(self, host, tags, time=0, directory=""):
        await self._request()
        key = hashlib.sha256(b"%d" % next(self._numbers)).hexdigest()
        self.stored[key] = ResticSnapshot(id=key, time=time, host=host, tags=tuple(tags), directory=directory)
        return Saved(key, 10, 1)

    async def _request(self):
        await asyncio.sleep(1)
        if not self.reachable:
            raise ResticError("connection refused")

    async def save_cluster(self, *_, host, tags, **__):
        return ((await self._store(host, tags)).id,), ()

    async def backup(self, repository, *_, host, tags, **__):
        return await self._store(host, tags, directory=self.gateway.directory(repository))

    async def backup_stream(self, _repository, _name, chunks, *, host, tags, time=0, **_):
        saved = await self._store(host, tags, time)
        self.files[saved.id] = b"".join([chunk async for chunk in chunks])
        return saved

    async def snapshots(self, _repository, _host):
        await self._request()
        return self.listing([item for item in self.stored.values() if not item.directory])

    async def locks(self, _repository):
        return list(self.held)

    async def has_ended(self, lock):
        return lock not in self.alive

    async def unlock(self, _repository, lock):
        self.held.remove(lock)

    async def check(self, repository, _progress, part):
        self.parts.setdefault(repository.location, []).append(part)

    async def dump(self, _repository, key, _path):
        yield self.files[key]

    async def forget(self, _repository, keys):
        for key in keys:
            await self._request()
            del self.stored[key]
            self.check_manifests()

    async def has_duplicates(self, _repository):
        return False

    async def prune(self, _repository, **_):
        await self._request()

    def check_manifests(self):
        """Assert that the repository has all that its manifests list, and return them."""
        found = [
            msgspec.json.decode(self.files[key], type=Manifest) for key in self.stored if key in self.files
        ]
        assert all(key in self.stored for manifest in found for key in manifest.restic_ids)
        return found

    async def submit(self, command):
        return await self.on(self.server, lambda: self.control(self.server).submit(command))

    async def state(self):
        return await self.on(self.server, self.control(self.server).read_state)

    def now(self):
        return self.box(self.server).clock.now()

    async def configure(self, **options):
        repository = Repository(location="/backups", password="secret")
        options = {"keep": {"last": 1}} | options
        settings = SnapshotSettings(repository=repository, since=self.now(), **options)
        await self.submit(ConfigureSnapshots(settings=settings))

    async def start_snapshot(self):
        snapshot = Snapshot(id=f"s{next(self._numbers)}", requested_at=self.now())
        return (await self.submit(StartSnapshot(snapshot=snapshot))).id

    async def snapshot(self):
        key = await self.start_snapshot()
        await asyncio.sleep(30)
        return (await self.state()).snapshots[key]

    async def health(self):
        return {item.health for item in status.protections(self.now(), await self.state()).values()}


@pytest.fixture
def db(monkeypatch, request):
    return Cluster(monkeypatch, managers=getattr(request, "param", 1))


three_managers = pytest.mark.parametrize("db", [3], indirect=True)


@pytest.mark.parametrize(
    "step", ["frozen", *(pytest.param(step, marks=pytest.mark.full) for step in ("ready", "freeze", "thaw"))]
)
@three_managers
def test_a_new_leader_finishes_the_snapshot(db, step):
    async def scenario():
        await db.deploy()
        await db.configure()
        key = await db.start_snapshot()
        await db.wait_for_message(step)
        db.box(db.leader).kill()
        await asyncio.sleep(60)
        run = (await db.state()).snapshots[key]
        assert (run.state, run.attempts, run.stored) == ("complete", 2, 2)
        (manifest,) = db.check_manifests()
        assert len(db.stored) == 1 + len(manifest.restic_ids), "the first attempt's parts are removed"
        assert not any(node.frozen for node in db.live.values())
        assert db.starts == [db.source]

    db.run(scenario)


@pytest.mark.parametrize(
    ("step", "seconds"),
    [
        ("ready", 20),
        *(pytest.param(step, 20, marks=pytest.mark.full) for step in ("before", "volume", "frozen", "thaw")),
        pytest.param("ready", 600, marks=pytest.mark.full),
    ],
)
def test_only_a_long_absence_of_a_node_makes_the_snapshot_partial(db, step, seconds):
    """An overloaded node loses its connections in the same way, and may be marked down."""

    async def scenario():
        await db.deploy()
        await db.configure()
        if step != "before":
            key = await db.start_snapshot()
            await db.wait_for_message(step)
        heal = db.stage.net.partition([db.box(db.source).host], [db.box(name).host for name in db.nodes])
        asyncio.get_running_loop().call_later(seconds, heal)
        if step == "before":
            await asyncio.sleep(15)
            key = await db.start_snapshot()
        await asyncio.sleep(60)
        run = (await db.state()).snapshots[key]
        assert (run.state, run.stored) == (("complete", 2) if seconds == 20 else ("partial", 0)), run.errors
        assert not any(node.frozen for node in db.live.values())

    db.run(scenario)


def test_volumes_are_stored_again_if_only_the_connection_to_the_gateway_is_lost(db, monkeypatch):
    """restic would keep retrying for minutes."""
    relays, relay, backup = count(), SimGateway.relay, db.backup

    async def lose_the_first(gateway, channel):
        if next(relays):
            return await relay(gateway, channel)
        await channel.send({"url": ""})
        await asyncio.sleep(5)
        return await channel.close()

    async def hang_at_first(*arguments, **options):
        await asyncio.sleep(900 if len(db.freezes) == 1 else 0)
        return await backup(*arguments, **options)

    async def scenario():
        await db.deploy()
        await db.configure()
        assert (await db.snapshot()).state == "complete"

    db.copy_seconds = {"w1": 1, "w2": 1}  # so that the upload has begun when the connection is lost
    monkeypatch.setattr(SimGateway, "relay", lose_the_first)
    monkeypatch.setattr(db, "backup", hang_at_first)
    db.run(scenario)


@pytest.mark.slow
def test_the_last_snapshot_outlives_failures_its_node_and_its_service(db):
    async def scenario():
        await db.deploy()
        await db.configure()
        assert await db.health() == {"pending"}
        await db.snapshot()
        (first,), freezes = db.check_manifests(), len(db.freezes)
        assert await db.health() == {"ok"}
        db.reachable = False
        assert ((await db.snapshot()).state, await db.health()) == ("failed", {"failed"})
        assert len(db.freezes) == freezes, "nothing is frozen for a repository that does not answer"
        db.reachable = True
        db.box(db.source).kill()
        await asyncio.sleep(20)
        assert ((await db.snapshot()).state, await db.health()) == ("partial", {"failed"})
        await db.submit(RemoveService(service=derive_id("db")))
        db.box(db.source).start()
        await asyncio.sleep(20)
        db.box(db.source).dockerd.containers.clear()
        db.box(db.source).volumes.content.clear()
        assert ((await db.snapshot()).state, await db.health()) == ("complete", {"retired"})
        (last,) = db.check_manifests()
        assert (last.volumes, {one.name for one in last.volumes}) == (first.volumes, set(NAMES))

    db.run(scenario)


def test_a_service_is_frozen_on_all_its_nodes_at_once_and_a_moved_volume_is_stored_once(db):
    async def scenario():
        await db.deploy()
        await db.configure()
        await db.snapshot()
        await db.move()
        spec = json.loads(
            service_spec("pair", replicas=2, image="web:1", mark="1", constraints=("node.role==worker",))
        )
        spec["Mode"] = {"Global": {}}
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = [{"Source": "shard", "Target": "/shard"}]
        db.latest["shard"] = b""
        await db.submit(CreateService(id=derive_id("pair"), spec=json.dumps(spec)))
        await asyncio.sleep(10)
        assert (await db.snapshot()).state == "complete"
        assert {"w1", "w2"} in db.freezes
        (manifest,) = db.check_manifests()
        expected = {("shard", "w1"), ("shard", "w2"), *((name, db.target) for name in NAMES)}
        assert {(one.name, one.node_name) for one in manifest.volumes} == expected

    db.run(scenario)


@pytest.mark.slow
@three_managers
def test_the_schedule_runs_once_a_period_across_leaders(db):
    async def scenario():
        await db.deploy()
        await db.configure(schedule="* * * * *")
        await asyncio.sleep(70)
        db.box(db.leader).kill()
        await asyncio.sleep(130)
        minutes = [run.requested_at // (60 * 10**9) for run in schedule.history(await db.state())]
        assert len(minutes) >= 3
        assert minutes == list(range(minutes[0], minutes[0] + len(minutes)))
        key = await db.start_snapshot()
        await db.wait_for_message("frozen")
        await db.submit(ConfigureSnapshots(settings=None))
        await asyncio.sleep(70)
        assert not len((await db.state()).snapshots)
        assert key not in {manifest.id for manifest in db.check_manifests()}

    db.run(scenario)


@pytest.mark.slow
def test_a_task_that_restarts_in_the_freeze_is_stored_again_and_a_hung_node_is_given_up(db, monkeypatch):
    async def copy(node):
        if len(db.freezes) == 1:
            node.frozen = False  # the Engine unpauses a container to stop it

    async def scenario():
        await db.deploy()
        await db.configure()
        assert ((await db.snapshot()).state, len(db.freezes)) == ("complete", 2)
        db.copy_seconds[db.source] = 3600
        hung = await db.snapshot()
        assert (hung.state, "no progress" in hung.errors[0]) == ("partial", True)

    monkeypatch.setattr(Node, "copy", copy)
    monkeypatch.setattr(capture, "MAX_SILENCE", 10)
    db.run(scenario)


def test_a_command_that_cannot_run_is_a_failure(db, monkeypatch):
    async def no_writers(_node, _names):
        return []

    async def scenario():
        await db.deploy()
        await db.configure()
        service = (await db.state()).services[derive_id("db")]
        spec = json.dumps(json.loads(service.spec) | {"Labels": {COMMAND_LABEL: "dump"}})
        await db.submit(UpdateService(service=service.id, version=service.version, spec=spec))
        run = await db.snapshot()
        assert (run.state, "its task is not running" in run.errors[0]) == ("partial", True)

    monkeypatch.setattr(Node, "writers", no_writers)
    db.run(scenario)


def test_a_hung_command_holds_up_no_other_service(db, monkeypatch):
    async def writers(node, names):
        found = await plain_writers(node, names)
        return [
            dataclasses.replace(one, service_id=derive_id("hung")) if "a-dump" in one.volumes else one
            for one in found
        ]

    async def hang(_node, _writer, _command):
        await asyncio.Event().wait()

    async def scenario():
        await db.deploy()
        await db.configure(command_timeout=60 * 10**9)
        here = (f"node.hostname=={db.source}",)
        spec = json.loads(service_spec("hung", replicas=1, image="web:1", mark="1", constraints=here))
        spec["Labels"] = {COMMAND_LABEL: "dump"}
        spec["TaskTemplate"]["ContainerSpec"]["Mounts"] = [{"Source": "a-dump", "Target": "/dump"}]
        db.latest["a-dump"] = b""
        await db.submit(CreateService(id=derive_id("hung"), spec=json.dumps(spec)))
        await asyncio.sleep(10)
        run = await db.snapshot()
        assert not run.ended
        assert sum("volume" in item.tags for item in db.stored.values()) == len(NAMES)
        await asyncio.sleep(45)
        run = (await db.state()).snapshots[run.id]
        assert (run.state, run.stored, "--command-timeout" in run.errors[0]) == ("partial", len(NAMES), True)

    plain_writers = Node.writers
    monkeypatch.setattr(Node, "writers", writers)
    monkeypatch.setattr(Node, "run_command", hang, raising=False)
    db.run(scenario)


def fail_once(db, number, fault):
    """Have the listing with that number, from now on, go through `fault`."""
    numbers = count()
    db.listing = lambda complete: fault(complete) if next(numbers) == number else complete


def unreadable(index):
    def fault(complete):
        skipped = [item for item in complete if "manifest" in item.tags][index]
        raise IncompleteListingError(
            "unreadable", [item for item in complete if item != skipped], [skipped.id]
        )

    return fault


@pytest.mark.slow
def test_no_incomplete_listing_loses_a_snapshot_or_a_lost_nodes_entries(db):
    async def scenario():
        await db.deploy()
        await db.configure(keep={})
        await db.snapshot()
        await db.snapshot()
        db.box(db.source).kill()
        await asyncio.sleep(20)
        entries = db.check_manifests()[-1].volumes
        for fault in (unreadable(0), unreadable(-1), lambda _: []):
            for number in range(3):  # before the volumes, before the manifest, and for retention
                before = db.check_manifests()
                fail_once(db, number, fault)
                await db.snapshot()
                after = db.check_manifests()
                assert (after[: len(before)], after[-1].volumes) == (before, entries)
        db.listing = unreadable(0)
        run = await db.snapshot()
        assert (bool(run.restic_id), run.retention) == (True, "failed"), "old damage stops only retention"

    db.run(scenario)


def test_a_lock_is_removed_only_once_its_node_confirms_that_the_process_ended(db):
    async def scenario():
        await db.deploy()
        await db.configure()
        ids = {node.hostname: node.id for node in (await db.state()).nodes}
        ended, running, lost, foreign = (
            Lock(hostname=process_name(node_id, "0f"), pid=pid)
            for pid, node_id in enumerate((ids[db.source], ids[db.source], ids[db.target], "another"))
        )
        namesake = Lock(hostname=db.source, pid=9)
        db.held = [ended, running, lost, foreign, namesake]
        db.alive = [running]
        db.box(db.target).kill()
        await asyncio.sleep(20)
        await db.snapshot()
        assert db.held == [running, lost, foreign, namesake]

    db.run(scenario)


def test_the_leader_reads_a_part_back_each_week(db, monkeypatch):
    async def scenario():
        await db.deploy()
        await db.configure(verify_weeks=2)
        await db.snapshot()
        await asyncio.sleep(130)
        assert [sorted(parts[:2]) for parts in db.parts.values()] == [[(1, 2), (2, 2)]] * (1 + len(NAMES))

    monkeypatch.setattr(verification, "WEEK", 60 * 10**9)
    db.run(scenario)


def record_credentials(db):
    """Return a set that collects the workers to which a message with the repository's credentials is sent."""
    informed = set()

    def inspect(_source, target, body):
        if any(text in repr(body) for text in ("'secret'", "/backups")):
            informed.update(name for name, box in db.stage.machines.items() if box.host == target)

    db.stage.net.on_message = inspect
    return informed


def test_no_worker_is_sent_the_credentials(db):
    async def scenario():
        await db.deploy()
        informed = record_credentials(db)
        await db.configure()
        assert (await db.snapshot()).state == "complete"
        assert informed.isdisjoint({"w1", "w2"})
        (manifest,) = db.check_manifests()
        root, node = f"volumes/{manifest.cluster_id}", db.nodes[db.source].id
        assert [one.directory for one in manifest.volumes] == [f"{root}/{name}/{node}" for name in NAMES]

    db.run(scenario)


def test_a_leader_without_rclone_sends_no_worker_the_credentials(db):
    async def missing(*_arguments):
        raise ResticError("rclone is not installed")

    async def scenario():
        await db.deploy()
        await db.configure()
        informed = record_credentials(db)
        db.gateway.check = db.gateway.repositories = missing
        run = await db.snapshot()
        assert (run.state, "rclone is not installed" in run.errors[0]) == ("failed", True)
        assert informed.isdisjoint({"w1", "w2"})

    db.run(scenario)


def test_the_leader_clears_the_locks_of_a_volumes_repository(db):
    async def repositories(storage, cluster_id):
        found = await listed(storage, cluster_id)
        return {key: dataclasses.replace(item, locked=True) for key, item in found.items()}

    async def locks(repository):
        return [lock for lock, location in held.items() if location == repository.location]

    async def unlock(repository, lock):
        if held.get(lock) == repository.location:
            del held[lock]

    async def scenario():
        await db.deploy()
        await db.configure()
        location = f"/backups/{(await db.snapshot()).volumes[0].directory}"
        ended, running = (Lock(hostname=process_name(db.nodes[db.source].id, key)) for key in "ab")
        held.update({ended: location, running: location})
        db.alive = [running]
        await db.snapshot()
        assert list(held) == [running]

    held, listed = {}, db.gateway.repositories
    db.gateway.repositories = repositories
    db.locks = locks
    db.unlock = unlock
    db.run(scenario)


def test_a_sick_node_does_not_hold_up_the_snapshot(db):
    async def scenario():
        await db.deploy()
        await db.configure()
        db.copy_seconds[db.source] = 3600
        db.box(db.source).dockerd.hang()
        key = await db.start_snapshot()
        await asyncio.sleep(150)
        run = (await db.state()).snapshots[key]
        assert run.state == "partial"
        assert f"node {db.source} reports a problem" in run.errors[0]

    db.run(scenario)
