"""The detection of failed disks: its timing on a simulated disk, and the port on real file systems too."""

import asyncio
import errno
import logging
import subprocess
from contextlib import closing, suppress
from functools import wraps

import pytest

from swarmpy.agent.backoff import SAVE_WAIT, Backoff
from swarmpy.agent.health import NodeHealth
from swarmpy.agent.local_state import LocalState
from swarmpy.features.disks.adapter.tester import FileTester
from swarmpy.features.disks.agent.failures import FailureMonitor
from swarmpy.model.objects import NodeDescription
from swarmpy.sim.fakes.disk import SimDisk, SimDiskTester, SimStorage
from swarmpy.sim.runtime.loop import SimLoop


def simulated(work):
    """Make a coroutine function an ordinary one that runs in virtual time."""

    @wraps(work)
    def run(*arguments):
        with closing(SimLoop()) as loop:
            return loop.run_until_complete(work(*arguments))

    return run


@simulated
async def problems_during(*phases):
    """Return the node's successive problems, while the disk has each phase's attributes for its seconds."""
    storage, problems = SimStorage("1"), []
    health = NodeHealth(lambda: problems.append(health.describe(NodeDescription()).problem))
    monitor = FailureMonitor(SimDiskTester(storage), health, LocalState())
    monitor.on_engine_info({})
    task = asyncio.create_task(monitor.loops()["disk-probes"]())
    for seconds, attributes in phases:
        vars(storage).update(vars(SimStorage("1")) | attributes)
        await asyncio.sleep(seconds)
    task.cancel()
    await asyncio.wait([task])
    return problems


@pytest.mark.parametrize(
    ("phase", "text"),
    [
        ((7, {"write_error": errno.EIO}), "cannot be written: Input/output error"),
        ((7, {"write_error": errno.EROFS}), "cannot be written: Read-only file system"),
        ((26, {"hangs": True}), "hangs: a test write took more than 20 s"),
    ],
)
def test_a_failure_is_one_problem_until_the_disk_has_worked_for_a_while(phase, text):
    problems = problems_during((1, {}), phase, (4, {}), phase, (20, {}))
    assert problems == [f"disk /dev/sda (/) {text}", ""]


@pytest.mark.parametrize(
    "phase", [(300, {"capacity": 0}), (300, {"latency": (15, 15)}), (0.5, {"write_error": errno.EIO})]
)
def test_a_full_disk_a_slow_one_and_a_single_error_are_no_failure(phase):
    assert problems_during(phase, (30, {})) == []


@simulated
async def test_a_loop_waits_for_a_hung_disk_only_once_and_saves_its_latest_state_afterwards():
    storage, written = SimStorage("1"), []
    disk, backoff = SimDisk(storage), Backoff(logging.getLogger())

    def save(value):
        return backoff.save("journal", disk, lambda _disk, value: written.append(value), value)

    storage.hangs = True
    async with asyncio.timeout(SAVE_WAIT + 0.1):
        assert [await save(value) for value in (1, 2, 3)] == [False] * 3
    storage.hangs = False
    await asyncio.sleep(1)
    assert await save(3)
    assert written == [1, 3]


@pytest.fixture
def mounted(tmp_path):
    directory = tmp_path / "a disk"
    directory.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", "size=64k", "small", directory], check=True)
    yield directory
    subprocess.run(["umount", directory], check=True)


@pytest.fixture(params=["fake", pytest.param("real", marks=pytest.mark.root)])
def disk(request):
    """A tester, and the function that makes its disk read-only."""
    if request.param == "fake":
        storage = SimStorage("1")
        return SimDiskTester(storage), lambda: setattr(storage, "write_error", errno.EROFS)
    directory = request.getfixturevalue("mounted")
    return FileTester(directory), lambda: subprocess.run(["mount", "-o", "remount,ro", directory], check=True)


async def test_a_test_write_fails_once_the_disk_is_read_only(disk):
    tester, make_read_only = disk
    [directory] = tester.disks({}).values()
    await tester.write(directory)
    make_read_only()
    with pytest.raises(OSError, match="Read-only"):
        await tester.write(directory)
    await tester.clean(directory)


@pytest.mark.root
async def test_each_disk_is_named_and_tested_once_also_when_full(tmp_path, mounted):
    tester = FileTester(tmp_path, ["volumes"])
    disks = tester.disks({"DockerRootDir": str(mounted)})
    assert list(disks.values()) == [str(tmp_path), str(mounted)]
    directory = disks[f"small ({mounted})"]
    await tester.write(directory)
    with suppress(OSError):
        (mounted / "filler").write_bytes(bytes(1 << 20))
    await tester.write(directory)
    await tester.clean(directory)
    assert list(mounted.iterdir()) == [mounted / "filler"]
