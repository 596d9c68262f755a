"""The local copy for snapshots: after the last pass it equals the source, whatever happened before."""

import errno
import mmap
import os
import random
import shutil
import stat
import time
import warnings
from contextlib import suppress
from types import SimpleNamespace

import pytest

from swarmpy.features.snapshots.adapter.live_volumes import engine, mirror, passes
from swarmpy.model.streams.volumes import LocalVolume
from tests.sim.selection import sample


@pytest.fixture
def source(tmp_path, monkeypatch):
    monkeypatch.setattr(mirror, "SETTLE_TIME", 0.02)
    (tmp_path / "_data").mkdir()
    return tmp_path / "_data"


def copy(source, *, final=False):
    one = mirror.Mirror(source, target := source.parent / "copy" / "_data", final=final)
    one.run()
    one.save()
    return target


def settle():
    """Wait until the files' timestamps are older than `SETTLE_TIME`."""
    time.sleep(2 * mirror.SETTLE_TIME)


def describe(root):
    found, names = {}, {}
    for path in sorted([root, *root.rglob("*")]):
        info, name = path.lstat(), str(path.relative_to(root))
        regular = stat.S_ISREG(info.st_mode)
        content = path.read_bytes() if regular else path.readlink() if path.is_symlink() else None
        attributes = {key: os.getxattr(path, key) for key in os.listxattr(path)} if regular else None
        first_name = names.setdefault(info.st_ino, name) if regular else None
        found[name] = info.st_mode, info.st_uid, info.st_mtime_ns, content, attributes, first_name
    return found


def change(root, rng):
    def pick():
        return root.joinpath(*rng.choices("abc", k=rng.randint(1, 2)))

    def overwrite():
        if stat.S_ISREG(path.lstat().st_mode):
            with path.open("r+b") as file:
                file.seek(rng.randrange(3 * mirror.BLOCK_BYTES))
                file.write(rng.randbytes(9))

    def create():
        with path.open("xb") as file:
            file.write(rng.randbytes(rng.randrange(2 * mirror.BLOCK_BYTES)))

    path = pick()
    actions = (
        create, create, overwrite, overwrite, path.mkdir, path.unlink, lambda: shutil.rmtree(path),
        lambda: path.rename(pick()), lambda: pick().hardlink_to(path) if path.is_file() else None,
        lambda: path.symlink_to("../../nowhere"), lambda: path.chmod(rng.choice((0o700, 0o2755))),
        lambda: os.truncate(path, rng.randrange(4 * mirror.BLOCK_BYTES)), lambda: os.mknod(path, stat.S_IFSOCK),
        lambda: os.setxattr(path, "user.a", rng.randbytes(2)), lambda: os.removexattr(path, "user.a"),
    )  # fmt: skip
    with suppress(OSError):
        rng.choice(actions)()


@pytest.mark.parametrize("seed", range(8))
def test_the_copy_equals_the_source_after_any_changes(source, seed):
    rng = random.Random(seed)
    for _ in range(8):
        for final in (False, True):
            for _ in range(rng.randrange(20)):
                change(source, rng)
            if not final and rng.random() < 0.6:
                settle()
            target = copy(source, final=final)
        assert describe(target) == describe(source)


@pytest.mark.parametrize("seed", range(4))
def test_an_interrupted_pass_keeps_only_signatures_that_hold(source, seed):
    def report(_remaining):
        if rng.random() < 0.1:
            raise KeyboardInterrupt

    rng = random.Random(seed)
    for _ in range(8):
        for _ in range(2):
            for _ in range(rng.randrange(15)):
                change(source, rng)
            settle()
            one = mirror.Mirror(source, source.parent / "copy" / "_data", final=False)
            one._report = report
            with suppress(KeyboardInterrupt):
                one.run()
            one.save(is_interrupted=True)
        assert describe(copy(source, final=True)) == describe(source)


def elsewhere(action):
    """Run `action` in another process, since a watch ignores its own."""
    with warnings.catch_warnings(action="ignore", category=DeprecationWarning):
        child = os.fork()
    if not child:
        try:
            action()
        finally:
            os._exit(0)
    os.waitpid(child, 0)


def watched_pass(source, monkeypatch, meanwhile):
    """Make a last pass with changes after its survey, and return the paths that it has visited."""
    monkeypatch.setattr(passes, "MIN_WATCHED_FILES", 0)
    last = passes.LastPass(source, source.parent / "copy" / "_data")
    last.prepare()
    elsewhere(meanwhile)
    visited, entry = [], last._entry
    last._entry = lambda *arguments, **options: (visited.append(arguments[3]), entry(*arguments, **options))
    last.run()
    last.save()
    last.watch.close()
    assert describe(source.parent / "copy" / "_data") == describe(source)
    return visited


@pytest.mark.root
@pytest.mark.parametrize("seed", sample(range(8), 0, 1))
def test_a_watched_pass_misses_no_change(source, monkeypatch, seed):
    rng = random.Random(seed)
    for _ in range(6):
        for _ in range(30):
            change(source, rng)
        settle()
        copy(source)
        for _ in range(rng.randrange(4)):
            change(source, rng)
        later = random.Random(rng.random())
        watched_pass(source, monkeypatch, lambda r=later: [change(source, r) for _ in range(r.randrange(12))])


@pytest.mark.root
def test_a_watched_pass_visits_only_what_may_have_changed_however_it_was_written(source, monkeypatch):
    def write():
        memory[0] = 1
        (source.parent / "alias").hardlink_to(source / "files" / "1")
        (source.parent / "alias").write_text("new")
        (source.parent / "alias").unlink()
        (source / "files" / "2").unlink()

    (source / "files").mkdir()
    for number in range(50):
        (source / "files" / str(number)).write_text("old")
    with (source / "files" / "0").open("r+b") as file:
        memory = mmap.mmap(file.fileno(), 0, trackfd=False)
    with memory:
        settle()
        copy(source)
        visited = watched_pass(source, monkeypatch, write)
    assert {"files/0", "files/1"} <= set(visited)
    assert len(visited) < 10


@pytest.mark.parametrize("seed", range(4))
def test_a_pass_over_mapped_files_misses_no_change(source, monkeypatch, seed):
    monkeypatch.setattr(passes, "MIN_MAPPED_BYTES", 1)
    monkeypatch.setattr(mirror, "SETTLE_TIME", 3600)
    rng = random.Random(seed)
    for _ in range(10):
        for name in "abc":
            with suppress(OSError), (source / name).open("xb") as file:
                file.write(rng.randbytes(3 * mirror.BLOCK_BYTES))
        last = passes.LastPass(source, copy(source))
        last.prepare()
        for _ in range(8):
            change(source, rng)
        last.run()
        assert describe(source.parent / "copy" / "_data") == describe(source)


def test_a_write_to_a_dirty_mapped_page_is_noticed(source):
    (path := source / "file").write_bytes(bytes(4096))
    with path.open("r+b") as file, mmap.mmap(file.fileno(), 0) as memory:
        memory[0] = 1  # from now on the page is writable, and further writes would set no time
        settle()
        copy(source)
        memory[1] = 2
        assert (copy(source, final=True) / "file").read_bytes()[:2] == b"\1\2"
        settle()
        before = mirror.fingerprint(source, mirror.SETTLE_TIME)
        memory[2] = 3
        assert mirror.fingerprint(source, 0) != before


def test_a_limit_counts_all_folders_and_does_not_alter_the_fingerprint(source):
    for name in ("a/b", "a/c", "d/e"):
        (source / name).mkdir(parents=True)
    count = len(list(source.rglob("*")))
    assert mirror.fingerprint(source, 0, count + 1) == mirror.fingerprint(source, 0) != ""
    for limit in range(1, count + 1):
        with pytest.raises(mirror.TooManyFilesError):
            mirror.fingerprint(source, 0, limit)


async def test_only_a_small_volume_on_the_engines_disk_is_read_without_a_process(source, monkeypatch):
    live, started = engine.EngineLiveVolumes(None, "", source.parent), []

    def start(*arguments, real=engine._start):
        started.append(arguments)
        return real(*arguments)

    async def processes(**fields):
        started.clear()
        volume = LocalVolume(**{"name": "data", "mountpoint": str(source)} | fields)
        assert await live.fingerprint(volume, 0) == mirror.fingerprint(source, 0)
        return len(started)

    monkeypatch.setattr(engine, "_start", start)
    (source / "file").touch()
    assert await processes() == 0
    assert await processes(name="/srv/data") == 1
    assert await processes(options={"type": "none", "o": "bind", "device": "/srv/data"}) == 1
    for number in range(engine.SMALL_VOLUME):
        (source / str(number)).touch()
    assert await processes() == 1


def test_a_write_within_one_timestamp_is_noticed(source, monkeypatch):
    monkeypatch.setattr(mirror, "SETTLE_TIME", 3600)
    monkeypatch.setattr(mirror, "signature_of", lambda info: (info.st_ino, info.st_size, 0, 0))
    (source / "file").write_text("old")
    copy(source)
    assert mirror.fingerprint(source, mirror.SETTLE_TIME) == ""
    (source / "file").write_text("new")
    assert (copy(source, final=True) / "file").read_text() == "new"


def test_holes_stay_holes_and_an_unchanged_copy_is_not_touched(source):
    with (source / "file").open("wb") as file:
        file.seek(1 << 36)
        file.write(b"end")
    before = (copy(source) / "file").stat()
    assert before.st_blocks * 512 < 1 << 20
    settle()
    assert (copy(source, final=True) / "file").stat().st_ctime_ns == before.st_ctime_ns


def test_a_link_in_place_of_a_directory_is_not_followed(source, tmp_path):
    (outside := tmp_path / "outside").mkdir()
    (outside / "kept").touch()
    (source / "entry").symlink_to(outside)
    copy(source)
    (source / "entry").unlink()
    (source / "entry").mkdir()
    (source / "entry" / "file").touch()
    assert describe(copy(source, final=True)) == describe(source)
    assert [path.name for path in outside.iterdir()] == ["kept"]


def test_the_copy_stops_before_the_disk_is_full(source, monkeypatch):
    monkeypatch.setattr(mirror, "MIN_RESERVE", 1 << 20)
    monkeypatch.setattr(shutil, "disk_usage", lambda _: SimpleNamespace(total=1 << 30, free=2 << 20))
    (source / "file").write_bytes(b"x" * (4 << 20))
    with pytest.raises(OSError, match="free disk space") as error:
        copy(source)
    assert error.value.errno == errno.ENOSPC
