"""A node's steps on real directories with real rsync, and on the simulator's fake, interrupted at every point."""

import asyncio
import itertools
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from swarmpy.features.checkpoints.adapter.copies import DirectoryCopies
from swarmpy.features.checkpoints.agent.steps import TOO_SLOW, StepRunner
from swarmpy.features.checkpoints.agent.trial import UNWATCHED
from swarmpy.features.checkpoints.port import CheckpointPorts
from swarmpy.model.errors import Unavailable
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.checkpoints import Step
from swarmpy.model.streams.volumes import LocalVolume, VolumeContainer
from swarmpy.sim.fakes import checkpoints as fakes
from swarmpy.sim.fakes.volumes import VolumeStorage

NAMES = ("data", "files")
STEP = Step(
    action="precopy", number=5, volumes=NAMES, seconds=600, threshold=100, task="new", suffix="-failed"
)


class Crash(BaseException):
    pass


class Node:
    """Stands in for the Engine, which only names directories, and for a monitor that sees no client."""

    def __init__(self, directory):
        self.directory = directory
        self.storage = VolumeStorage()
        self.copies = DirectoryCopies(self, ()) if directory else fakes.SimCopies(self.storage)
        self.task = SimpleNamespace(desired=TaskState.READY, service_id="web")
        self.containers = ()
        self.restart()

    def restart(self, calls=float("inf")):
        """Start a daemon that dies instead of making more than this many calls on the copies."""
        copies = self.copies
        count = itertools.count()

        class Mortal:
            def __getattr__(self, name):
                if name not in ("read", "identity") and next(count) >= calls:
                    raise Crash
                return getattr(copies, name)

        state = SimpleNamespace(tasks={"new": SimpleNamespace(assigned=self.task)})
        ports = CheckpointPorts(Mortal(), lambda _: asyncio.sleep(0, self))
        self.runner = StepRunner(ports, self, state, {})

    async def run(self, action, **fields):
        return await self.runner.run(replace(STEP, action=action, **fields))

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

    check_incremental = close = check


@pytest.fixture(params=["fake", pytest.param("real", marks=pytest.mark.root)])
def node(request, tmp_path, monkeypatch):
    monkeypatch.setattr(fakes, "LATENCY", 0.001)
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
    assert (node.read(), node.read("-failed")) == ({b"end"}, {b"new"})
    node.write(b"later")
    assert await node.run("restore") == ""
    assert node.read() == {b"later"}


@pytest.mark.parametrize("calls", range(10))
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
    assert (node.read(), node.read("-failed")) == ({b"old"}, {b"new"})


async def test_an_incomplete_or_discarded_copy_is_never_put_back(node):
    node.restart(calls=7)
    with pytest.raises(Crash):
        await node.run("complete")
    node.restart()
    assert "no longer has the copy of volume files" in await node.run("restore", requested=True)
    await node.run("discard")
    assert "no longer has the copy of volume data" in await node.run("restore", requested=True)
    assert node.read() == {b"old"}
    assert not node.storage.copies
    assert not (node.directory and list(node.directory.glob("*/swarmpy-*")))


async def test_a_copy_needs_room_time_and_an_idle_volume(node):
    assert "no room" in await node.run("precopy", threshold=0)
    assert await node.run("precopy", seconds=1e-9) == TOO_SLOW
    node.copies = fakes.SimCopies(node.storage)  # its passes take a known time
    node.restart()
    for action in ("precopy", "complete"):
        assert await node.run(action, seconds=fakes.LATENCY / 10) == TOO_SLOW
    node.containers = (VolumeContainer(id="1", name="shell", running=True),)
    assert "in use by running container shell" in await node.run("complete")
