"""Incremental copies of real files with two confined rsync processes."""

import asyncio
import mmap
import os
import random
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from swarmpy.adapters.volumes import files, process, rsync
from swarmpy.model.rsync import is_suitable
from swarmpy.model.streams.volumes import Pass
from swarmpy.ports import VolumeError
from tests.adapters.file_trees import ACL, CAP_NET_BIND_SERVICE, describe, fill
from tests.adapters.rsync_copy import Copy
from tests.contracts.links import QueueLink

pytestmark = pytest.mark.root

MIB = 1 << 20


@pytest.fixture
def copy(tmp_path: Path) -> Copy:
    return Copy(tmp_path)


def overwrite(path: Path, offset: int, data: bytes) -> None:
    """Write through a memory map, and leave the size and time as they were."""
    before = path.stat()
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[offset : offset + len(data)] = data
    os.utime(path, ns=(before.st_atime_ns, before.st_mtime_ns))


async def sending(link: QueueLink) -> None:
    """Return once the source is in the middle of a file."""
    await link.wait_written(MIB)


@pytest.mark.parametrize("precopies", [0, 2])
async def test_copy_keeps_content_and_metadata(copy: Copy, precopies: int) -> None:
    fill(copy.source)
    os.setxattr(copy.source / "dir/data", "system.posix_acl_access", ACL)
    os.setxattr(copy.source / "dir", "system.posix_acl_default", ACL)
    os.setxattr(copy.source / "program", "trusted.long", bytes(range(200)))
    await copy.run(*[Pass.PRECOPY] * precopies)
    overwrite(copy.source / "program", 0, b"changed")  # writing drops a file's capabilities on the target
    os.setxattr(copy.source / "program", "security.capability", CAP_NET_BIND_SERVICE)
    await copy.finish()
    assert (copy.target / "hard").samefile(copy.target / "dir/data")
    assert await files.disk_usage(copy.target) < 2 * MIB, "the sparse file has its hole"


async def test_change_without_a_new_size_or_time_is_found_and_sent_alone(copy: Copy) -> None:
    (copy.source / "table").write_bytes(os.urandom(8 * MIB))
    assert await copy.run(Pass.PRECOPY) > 8 * MIB == copy.receiver.reported[-1]
    overwrite(copy.source / "table", 3 * MIB, b"row")
    assert await copy.finish() < MIB // 10


async def test_file_that_now_ends_in_zeros(copy: Copy) -> None:
    (copy.source / "log").write_bytes(os.urandom(MIB))
    await copy.run(Pass.PRECOPY)
    os.truncate(copy.source / "log", 1000)
    os.truncate(copy.source / "log", MIB)
    await copy.finish()


@pytest.mark.parametrize("content", [b"same", b"different"])
async def test_hard_links_that_were_separated(copy: Copy, content: bytes) -> None:
    (copy.source / "a").write_bytes(b"same")
    os.link(copy.source / "a", copy.source / "b")
    await copy.run(Pass.PRECOPY)
    (copy.source / "b").unlink()
    shutil.copy2(copy.source / "a", copy.source / "b")
    overwrite(copy.source / "b", 0, content[:4])
    await copy.finish()


async def test_old_copy_is_the_starting_point_and_stays_as_it_is(copy: Copy) -> None:
    fill(copy.source)
    (copy.source / "sparse").unlink()
    for name in ("same", "changed"):
        (copy.source / name).write_bytes(os.urandom(4 * MIB))
        os.truncate(copy.source / name, 4 * MIB + 100_000)
    copy.old.mkdir()
    await files.extract(files.archive(copy.source), copy.old)
    (copy.old / "obsolete").touch()
    before = describe(copy.old)
    overwrite(copy.source / "changed", MIB, b"row")
    assert await copy.run(Pass.PRECOPY, basis=copy.old) + await copy.finish() < MIB // 4
    assert describe(copy.old) == before
    assert (copy.target / "same").stat().st_blocks * 512 < 4 * MIB + 50_000, "its hole is kept"


def change_at_random(root: Path, dice: random.Random) -> None:
    """Make one change to a small tree, in which names often change their type."""
    path, other = (root.joinpath(*dice.choices("abc", k=dice.randint(1, 2))) for _ in range(2))
    if not all(item.parent.is_dir() and not item.parent.is_symlink() for item in (path, other)):
        return
    if path.is_file() and not path.is_symlink() and dice.random() < 0.7:
        size = path.stat().st_size
        dice.choice(
            [
                lambda: size and overwrite(path, dice.randrange(size), b"\xff"),
                lambda: size and overwrite(path, size // 2, bytes(size - size // 2)),
                lambda: os.truncate(path, dice.randrange(100_000)),
                lambda: os.path.lexists(other) or os.link(path, other),
                lambda: os.path.lexists(other) or path.rename(other),
                lambda: os.setxattr(path, "user.note", dice.randbytes(dice.choice([1, 100]))),
                lambda: [os.removexattr(path, name) for name in os.listxattr(path)],
                lambda: os.chown(path, dice.randrange(3), dice.randrange(3)),
                lambda: path.chmod(dice.randrange(0o10000)),
            ]
        )()
        return
    shutil.rmtree(path) if path.is_dir() and not path.is_symlink() else path.unlink(missing_ok=True)
    create = [path.mkdir, lambda: path.symlink_to("nowhere"), lambda: None]
    dice.choice(create + 4 * [lambda: path.write_bytes(dice.randbytes(dice.randrange(50_000)))])()


@pytest.mark.parametrize("seed", range(5))
async def test_copy_equals_the_source_whatever_changed_between_passes(copy: Copy, seed: int) -> None:
    dice = random.Random(seed)

    def change() -> None:
        for _ in range(60):
            change_at_random(copy.source, dice)

    change()
    copy.old.mkdir()
    await files.extract(files.archive(copy.source), copy.old)
    for basis in (copy.old, None):
        change()
        await copy.run(Pass.PRECOPY, basis=basis)
    change()
    await copy.finish()


@pytest.mark.parametrize("kind", [Pass.PRECOPY, Pass.VERIFY])
async def test_only_a_precopy_tolerates_files_that_shrink_or_vanish(copy: Copy, kind: Pass) -> None:
    for name in "ab":
        (copy.source / name).write_bytes(os.urandom(16 * MIB))
    running, sender = copy.start(kind)
    await sending(sender)
    os.truncate(copy.source / "a", 10)
    (copy.source / "b").unlink()
    results = await running
    if kind is Pass.PRECOPY:
        assert results == [None, None]
        await copy.finish()
    else:
        assert isinstance(results[0], VolumeError)
        assert "vanished" in str(results)


async def test_link_in_the_copy_leads_nowhere(copy: Copy) -> None:
    copy.old.mkdir()
    (copy.source / "dir").symlink_to(copy.old)
    await copy.run(Pass.PRECOPY)
    (copy.source / "dir").unlink()
    (copy.source / "dir").mkdir()
    (copy.source / "dir/file").touch()
    await copy.finish()
    assert not os.listdir(copy.old)


def children() -> list[int]:
    return [int(pid) for pid in Path(f"/proc/self/task/{os.getpid()}/children").read_text().split()]


@pytest.mark.parametrize("victim", [0, 1, None])
async def test_pass_ends_when_it_is_cancelled_or_a_process_is_killed(copy: Copy, victim: int | None) -> None:
    (copy.source / "large").write_bytes(os.urandom(16 * MIB))
    before = children()
    running, sender = copy.start(Pass.PRECOPY)
    await sending(sender)
    if victim is None:
        running.cancel()
        await asyncio.wait([running])
        assert isinstance(running.exception(), asyncio.CancelledError)
    else:
        os.kill([pid for pid in children() if pid not in before][victim], signal.SIGKILL)
        assert any(isinstance(result, VolumeError) for result in await running)
    assert children() == before


def test_full_disk_is_reported(copy: Copy) -> None:
    (copy.source / "large").write_bytes(os.urandom(8 * MIB))
    script = (
        "import sys, uvloop, pathlib; from tests.adapters.rsync_copy import Copy, Pass\n"
        "copy = Copy.__new__(Copy); copy.source, copy.target = map(pathlib.Path, sys.argv[1:])\n"
        "async def main(): print(*await copy.start(Pass.PRECOPY)[0], sep='\\n')\n"
        "uvloop.run(main())"
    )
    small = ["unshare", "-m", "sh", "-c", 'mount -t tmpfs -o size=1m none "$0" && exec "$@"', copy.target]
    output = subprocess.check_output(
        [*small, sys.executable, "-c", script, copy.source, copy.target], text=True
    )
    assert "cannot write the copy: rsync: " in output
    assert "the disk is full" in output
    assert "%" not in output, "progress is no part of the message"


async def test_reasons_for_a_full_copy(copy: Copy, monkeypatch: pytest.MonkeyPatch) -> None:
    (copy.source / "map").touch()
    assert await rsync.check(copy.source) == ""
    os.truncate(copy.source / "map", 1 << 40)
    assert "holes" in await rsync.check(copy.source)
    monkeypatch.setattr(process, "PATH", str(copy.target))
    assert await rsync.check() == "rsync 3.2.4 or later is not installed"


def test_suitable_versions() -> None:
    assert is_suitable("rsync  version 3.2.7  protocol version 31\n ACLs, xattrs, no crtimes")
    assert is_suitable("rsync  version v3.10.0  protocol version 32")
    assert not is_suitable("rsync  version 3.2.3  protocol version 31")
    assert not is_suitable("rsync  version 3.4.1  protocol version 32\n no ACLs, xattrs")
    assert not is_suitable("openrsync: protocol version 29")
