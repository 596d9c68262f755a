"""A node's steps on real directories, and on the simulator's fakes, interrupted at every point."""

import asyncio
import itertools
import shutil
from contextlib import ExitStack
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.features.checkpoints.adapter.exchange import DirectoryExchange
from swarmpy.features.checkpoints.agent.steps import TOO_SLOW, StepRunner
from swarmpy.features.checkpoints.agent.trial import UNWATCHED
from swarmpy.features.checkpoints.port import CheckpointPorts
from swarmpy.features.snapshots.adapter.live_volumes.engine import EngineLiveVolumes
from swarmpy.features.snapshots.agent import holds
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.checkpoints import Step
from swarmpy.model.streams.snapshots import ANY_ASIDE, Holds
from swarmpy.model.streams.volumes import LocalVolume, VolumeContainer
from swarmpy.sim.fakes import checkpoints as fakes
from swarmpy.sim.fakes.snapshots import restic as snapshot_fakes
from swarmpy.sim.fakes.volumes import VolumeStorage
from tests.features.snapshots.small_disk import small_disk

CHANGES = {
    "write_record",
    "forget_record",
    "update_copy",
    "freeze",
    "remove_copy",
    "put_back",
    "set_aside",
}
NAMES = ("data", "files")
STEP = Step(action="precopy", number=5, volumes=NAMES, seconds=600, threshold=100, task="new", suffix="7")


class Crash(BaseException):
    pass


class Node:
    """Stands in for the Engine, which only names directories, and for a monitor that sees no client."""

    def __init__(self, directory):
        self.directory = directory
        self.storage = VolumeStorage()
        self.restic = snapshot_fakes.SimRestic()
        if directory:
            self.live = EngineLiveVolumes(self, "", directory)
            self.exchange = DirectoryExchange(self, ())
        else:
            self.live = snapshot_fakes.SimLiveVolumes("node", self.storage, None, self.restic, set())
            self.exchange = fakes.SimExchange(self.live, self.storage, self.restic.directories)
        self.task = SimpleNamespace(desired=TaskState.READY, service_id="web")
        self.containers = ()
        self.restart()

    def restart(self, calls=float("inf")):
        """Start a daemon that dies instead of making more than this many changes."""
        count = itertools.count()

        class Mortal:
            def __init__(self, port):
                self.port = port

            def __getattr__(self, name):
                if name in CHANGES and next(count) >= calls:
                    raise Crash
                return getattr(self.port, name)

        state = SimpleNamespace(tasks={"new": SimpleNamespace(assigned=self.task)})
        ports = CheckpointPorts(Mortal(self.live), Mortal(self.exchange), lambda _: asyncio.sleep(0, self))
        self.runner = StepRunner(ports, self, state, {})

    async def run(self, action, **fields):
        outcome = await self.runner.run(replace(STEP, action=action, **fields))
        return outcome.refusal

    def path(self, name):
        path = self.directory / name / "_data"
        path.mkdir(parents=True, exist_ok=True)
        return path

    def write(self, content):
        for name in NAMES:
            self.storage.content[name] = content
            if self.directory:
                (self.path(name) / "db").write_bytes(content)

    def read(self, suffix=""):
        if self.directory:
            return {(self.path(name + suffix) / "db").read_bytes() for name in NAMES}
        return {self.storage.content[name + suffix] for name in NAMES}

    async def aside(self, number=7, names=NAMES):
        """Return the content of the complete copies that were set aside under a number."""
        found = set()
        for volume in (one for one in await self.find() if one.name in names):
            path = self.live.directory(await holds.find(self.live, volume, number), copy=True)
            found.add(
                Path(path, "_data/db").read_bytes() if self.directory else self.restic.directories[path]
            )
        return found

    async def request(self, _method, _path, body):
        return {"Mountpoint": self.path(body["Name"])}

    async def find(self):
        return [
            LocalVolume(name=name, mountpoint=f"{self.directory}/{name}/_data", containers=self.containers)
            for name in NAMES
        ]

    async def size(self, _volume):
        return 4096

    async def check(self, *_args, **_options):
        return ""

    close = check


@pytest.fixture(params=["fake", pytest.param("real", marks=pytest.mark.root)])
def node(request, tmp_path, monkeypatch):
    monkeypatch.setattr(fakes, "LATENCY", 0.001)
    monkeypatch.setattr(snapshot_fakes, "LATENCY", 0.001)
    made = Node(tmp_path if request.param == "real" else None)
    made.write(b"old")
    return made


async def test_the_copy_is_as_of_the_old_tasks_stop_whatever_an_earlier_leader_asks(node):
    assert await node.run("precopy") == ""
    node.write(b"end")
    assert await node.run("complete") == ""
    node.task.desired = TaskState.RUNNING
    node.write(b"new")
    await node.run("precopy")
    await node.run("precopy", number=4)
    await node.run("discard", number=4)
    with pytest.raises(Unavailable):
        await node.run("complete")
    assert await node.run("restore") == ""
    assert (node.read(), await node.aside()) == ({b"end"}, {b"new"})
    node.write(b"later")
    assert await node.run("restore") == ""
    assert node.read() == {b"later"}


@pytest.mark.parametrize("calls", range(14))
async def test_a_crash_in_a_restore_leaves_one_version_and_loses_neither(node, calls):
    await node.run("complete")
    node.write(b"new")
    node.restart(calls)
    with pytest.raises(Crash):
        await node.run("restore", requested=True)
    node.restart()
    if refusal := await node.run("restore"):
        assert (refusal, node.read()) == (UNWATCHED, {b"new"})
        assert await node.run("restore", requested=True) == ""
    assert (node.read(), await node.aside()) == ({b"old"}, {b"new"})


@pytest.mark.parametrize("calls", range(14))
async def test_an_abandoned_restore_keeps_what_it_has_replaced(node, calls):
    await node.run("complete")
    node.write(b"new")
    node.restart(calls)
    with pytest.raises(Crash):
        await node.run("restore", requested=True)
    node.restart()
    await node.run("discard", holds=Holds(at=9, copies=tuple((name, 7) for name in NAMES)))
    for volume in await node.find():
        live = node.storage.content[volume.name]
        if node.directory:
            live = (node.path(volume.name) / "db").read_bytes()
        assert live == b"new" or await node.aside(names=[volume.name]) == {b"new"}


async def test_an_incomplete_or_discarded_copy_is_never_put_back(node):
    node.restart(calls=4)
    with pytest.raises(Crash):
        await node.run("complete")
    node.restart()
    assert "no longer has the copy of volume files" in await node.run("restore", requested=True)
    await node.run("discard")
    assert "no longer has the copy of volume data" in await node.run("restore", requested=True)
    assert node.read() == {b"old"}
    assert not node.restic.directories
    assert not (node.directory and list(node.directory.glob("*/swarmpy-*")))


async def test_a_copy_needs_room_time_and_an_idle_volume(node):
    assert "no room" in await node.run("precopy", threshold=0)
    for action in ("precopy", "complete"):
        assert await node.run(action, seconds=1e-9) == TOO_SLOW
    node.containers = (VolumeContainer(id="1", name="shell", running=True),)
    assert "in use by running container shell" in await node.run("complete")


async def test_a_copy_that_a_snapshot_has_not_stored_is_set_aside_for_as_long_as_it_is_held(node):
    await node.run("complete", number=4)
    node.write(b"end")
    unstored = Holds(at=9, copies=tuple((name, 4) for name in NAMES))
    assert await node.run("precopy", holds=unstored) == ""
    assert await node.run("complete", holds=unstored) == ""
    node.write(b"new")
    assert await node.run("restore") == ""
    assert (node.read(), await node.aside(4), await node.aside()) == ({b"end"}, {b"old"}, {b"new"})
    volume, _ = await node.find()
    await holds.sweep(node.live, volume, Holds(at=9, copies=((volume.name, ANY_ASIDE),)))
    for held, left in ((replace(unstored, at=6), [4, 7]), (unstored, [4]), (Holds(at=9), [])):
        await holds.sweep(node.live, volume, held)
        assert await node.live.asides(volume) == left


async def test_until_an_upgrade_is_complete_the_replaced_data_becomes_a_volume(node):
    await node.run("complete")
    node.write(b"new")
    assert await node.run("restore", suffix="-failed") == ""
    assert (node.read(), node.read("-failed")) == ({b"old"}, {b"new"})


async def test_only_a_request_that_knows_of_a_checkpoint_can_end_its_hold(node):
    await node.run("complete")
    volume, _ = await node.find()
    for stale in (Holds(), Holds(at=4), Holds(at=5, copies=(("data", 5),))):
        assert not await holds.claim(node.live, volume, stale)
    assert await holds.claim(node.live, volume, Holds(at=5))
    node.write(b"new")
    assert "no longer has the copy of volume data" in await node.run("restore")
    assert node.read() == {b"new"}


@pytest.mark.root
async def test_a_checkpoint_of_0_8_0_can_be_put_back(tmp_path):
    node = Node(tmp_path)
    node.write(b"old")
    for name in NAMES:
        shutil.copytree(node.path(name), tmp_path / name / "swarmpy-checkpoint")
        (tmp_path / name / "swarmpy-checkpoint.json").write_text('{"number":5,"state":"complete"}')
        shutil.copytree(node.path(name), tmp_path / name / "swarmpy-copy" / "_data")
        (tmp_path / name / "swarmpy-copy" / "_data" / "db").write_bytes(b"of a later snapshot")
    node.write(b"new")
    for volume in await node.find():
        await node.live.write_back(await holds.find(node.live, volume, 5))
    assert node.read() == {b"old"}
    assert not list(tmp_path.glob("*/swarmpy-checkpoint*"))


@pytest.mark.root
async def test_a_mounted_volume_is_copied_out_and_in(tmp_path):
    async def replacer(name, source, _overwrite):
        shutil.copy(source / "db", node.path(name) / "db")
        return True

    node = Node(tmp_path)
    node.exchange = DirectoryExchange(node, [replacer])
    node.restart()
    with ExitStack() as mounts:
        for name in NAMES:
            (tmp_path / name).mkdir()
            mounts.enter_context(small_disk(tmp_path / name / "_data", "1m"))
        node.write(b"old")
        assert (await node.run("precopy"), await node.run("complete")) == ("", "")
        node.write(b"new")
        assert await node.run("restore") == ""
        assert (node.read(), await node.aside()) == ({b"old"}, {b"new"})
