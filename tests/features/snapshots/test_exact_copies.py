"""Whatever a Linux directory holds is the same after a move, an export and import, and a snapshot."""

import os
import random
import stat
import subprocess
from contextlib import suppress

import pytest

from swarmpy.adapters.volumes import files
from swarmpy.features.snapshots.adapter.live_volumes import mirror
from swarmpy.features.snapshots.adapter.restic import exact, extras, process
from swarmpy.features.snapshots.port.restic import ResticError
from swarmpy.model.streams.volumes import Pass
from tests.adapters.file_trees import ACL, CAP_NET_BIND_SERVICE
from tests.adapters.rsync_copy import Copy
from tests.features.snapshots.repositories import OURS, repository, restic  # noqa: F401  fixtures
from tests.features.snapshots.small_disk import small_disk

pytestmark = pytest.mark.root

KIB, MIB = 1 << 10, 1 << 20
SEEDS = [0, *(pytest.param(seed, marks=pytest.mark.full) for seed in range(1, 4))]
NAMES = (
    b"plain", b"-option", b" space ", b"new\nline", b"*", b"**", b"[a]?\\", b"$HOME%41=,'\"", b"\xff\xfe",
    "e\N{COMBINING ACUTE ACCENT}\N{SNOWMAN}".encode(), b"n" * 250, b".wh.hidden", b"CACHEDIR.TAG",
)  # fmt: skip
TIMES = (0, 1, -86_400 * 10**9 - 1, 1_700_000_000_123_456_789, 2**32 * 10**9 + 5, 10**19 + 7)
IDS = (0, 1, 999, 65534, 2**31 + 5, 2**32 - 2)


def write_pieces(path, size, pieces):
    with path.open("wb") as file:
        file.truncate(size)
        for offset, data in pieces:
            os.pwrite(file.fileno(), data, offset)


def makers(rng):
    """Return a function for each kind of file."""

    def islands(size, step):
        return lambda path: write_pieces(
            path, size, [(at, rng.randbytes(9)) for at in range(5, size - 9, step)]
        )

    return [
        lambda path: path.touch(),
        lambda path: path.write_bytes(rng.randbytes(rng.randrange(1, 300 * KIB))),
        lambda path: path.write_bytes(b"written" + bytes(rng.randrange(300 * KIB))),
        lambda path: write_pieces(path, rng.randrange(1, 2 * MIB), []),
        lambda path: write_pieces(path, 3 * MIB + 1, [(3 * MIB, b"!")]),
        islands(rng.randrange(MIB, 3 * MIB), 200 * KIB),
        islands(4 * MIB, 4 * MIB),
        lambda path: path.mkdir(),
        lambda path: path.mkdir(),
        lambda path: path.symlink_to(rng.choice(("/etc/passwd", "../../up", ".", "t" * 2000))),
        lambda path: path.symlink_to(os.fsdecode(b"not\xffutf8")),
        os.mkfifo,
        lambda path: os.mknod(path, stat.S_IFSOCK),
        lambda path: os.mknod(path, stat.S_IFCHR, os.makedev(rng.choice((0, 240)), 0)),
        lambda path: os.mknod(path, stat.S_IFBLK, os.makedev(240, 70_000)),
    ]


def decorate(path, rng):
    kind = stat.S_IFMT(path.lstat().st_mode)
    os.lchown(path, rng.choice(IDS), rng.choice(IDS))
    xattrs = {"trusted.binary": rng.randbytes(40), "security.label": b"a\0"}
    if kind != stat.S_IFLNK:
        xattrs["system.posix_acl_access"] = ACL
    if kind in (stat.S_IFREG, stat.S_IFDIR):
        xattrs |= {"user.empty": b"", "user.a=b%25\n": b"\n", os.fsdecode(b"user.\xff"): b"name"}
    if kind == stat.S_IFDIR:
        xattrs["system.posix_acl_default"] = ACL
    if kind == stat.S_IFREG:
        xattrs["security.capability"] = CAP_NET_BIND_SERVICE
    for name, value in xattrs.items():
        if rng.random() < 0.3:
            os.setxattr(path, name, value, follow_symlinks=False)
    if kind != stat.S_IFLNK:
        path.chmod(rng.randrange(0o10000))
    os.utime(path, ns=(0, rng.choice(TIMES)), follow_symlinks=False)


def populate(root, seed):
    """Create each kind of file twice, once with a second name, at random places and with random metadata."""
    rng, directories, paths = random.Random(seed), [root], [root]

    def new_path():
        path = rng.choice(directories) / os.fsdecode(rng.choice(NAMES))
        return path.with_name(f"{path.name}{len(paths)}") if os.path.lexists(path) else path

    for linked in (False, True):
        for make in rng.sample(kinds := makers(rng), len(kinds)):
            make(path := new_path())
            paths.append(path)
            if stat.S_ISDIR(path.lstat().st_mode):
                directories.append(path)
            elif linked:
                os.link(path, link := new_path(), follow_symlinks=False)
                paths.append(link)
    for path in paths:
        decorate(path, rng)


def walk(path):
    yield path
    if stat.S_ISDIR(path.lstat().st_mode):
        for child in sorted(path.iterdir()):
            yield from walk(child)


def is_special(path):
    return stat.S_IFMT(path.lstat().st_mode) not in (stat.S_IFREG, stat.S_IFDIR, stat.S_IFLNK)


def differences(source, copy):
    """Return how the copy differs, or takes more space."""

    def describe(root):
        found, first_names = {}, {}
        for path in walk(root):
            info, name = path.lstat(), str(path.relative_to(root))
            found[name] = {
                key: getattr(info, f"st_{key}") for key in ("mode", "uid", "gid", "rdev", "mtime_ns")
            }
            found[name] |= {
                "xattrs": mirror.attributes(str(path)),
                "first name": first_names.setdefault(info.st_ino, name),
                "content": hash(path.read_bytes()) if stat.S_ISREG(info.st_mode) else None,
                "target": os.readlink(path) if stat.S_ISLNK(info.st_mode) else None,
                "space": info.st_blocks * 512 if stat.S_ISREG(info.st_mode) else 0,
            }
        return found

    before, after = describe(source), describe(copy)
    found = [f"{name!a} is in only one" for name in before.keys() ^ after.keys()]
    for name in before.keys() & after.keys():
        for key, old in before[name].items():
            new = after[name][key]
            # The file system may need a block more for the extents, and one for the attributes.
            if new > old + 8 * KIB if key == "space" else new != old:
                found.append(
                    f"{stat.filemode(before[name]['mode'])} {name[-20:]!a} {key}: {old!a} -> {new!a}"
                )
    return found


@pytest.fixture
def source(tmp_path):
    (path := tmp_path / "volume" / "_data").mkdir(parents=True)
    return path


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize("precopy", [False, True])
async def test_a_move(tmp_path, seed, precopy):
    populate((copy := Copy(tmp_path)).source, seed)
    for path in filter(is_special, walk(copy.source)):  # the documented exceptions
        path.chmod(stat.S_IMODE(path.lstat().st_mode) & ~(stat.S_ISUID | stat.S_ISGID))
        with suppress(OSError):
            os.removexattr(path.parent, "system.posix_acl_default")
    await copy.run(*[Pass.PRECOPY] * precopy, Pass.DIFFERENCE, Pass.VERIFY)
    assert differences(copy.source, copy.target) == []


@pytest.mark.parametrize("seed", SEEDS)
async def test_an_export_and_import(source, tmp_path, seed):
    populate(source, seed)
    for path in list(filter(is_special, walk(source))):  # the documented exceptions
        if path.is_socket() or path.lstat().st_nlink > 1:
            path.unlink()
    (target := tmp_path / "target").mkdir()
    await files.extract(files.archive(source), target)
    assert differences(source, target) == []


@pytest.mark.restic
@pytest.mark.full
@pytest.mark.parametrize("seed", range(4))
async def test_a_snapshot_and_restore(restic, repository, source, tmp_path, monkeypatch, seed):  # noqa: F811  fixtures
    populate(source, seed)
    stored = source
    if seed % 2:  # as for a volume in use
        mirror.Mirror(source, stored := tmp_path / "copy" / "_data", final=True).run()
    if seed // 2:
        monkeypatch.setattr(exact, "LARGE_HOLE_BYTES", 2 * MIB)
    saved = await restic.backup(repository, str(stored.parent), "_data", **OURS, live=stored is source)
    await restic.restore(repository, saved.id, str(tmp_path / "out"))
    assert differences(source, tmp_path / "out" / "_data") == []
    assert os.listdir(tmp_path / "out") == os.listdir(stored.parent) == ["_data"]


@pytest.mark.parametrize("seed", SEEDS)
def test_the_local_copy_also_of_holes_that_were_made_later(source, tmp_path, seed):
    populate(source, seed)
    (source / "image").write_bytes(b"a" * MIB + bytes(MIB) + b"b" * MIB)
    mirror.Mirror(source, copy := tmp_path / "copy" / "_data", final=False).run()
    subprocess.run(["fallocate", "--punch-hole", "-o", "4KiB", "-l", "2MiB", source / "image"], check=True)
    mirror.Mirror(source, copy, final=True).run()
    assert differences(source, copy) == []


@pytest.mark.restic
async def test_a_restore_fits_where_the_original_did(restic, repository, source, tmp_path):  # noqa: F811  fixtures
    write_pieces(source / "image", 32 * MIB, [(MIB, b"data")])
    (source / "data").write_bytes(os.urandom(MIB))
    for number in range(5):
        os.link(source / "data", source / f"link{number}")
    saved = await restic.backup(repository, str(source.parent), "_data", **OURS)
    assert saved.size == MIB + 4 * KIB, "what the target must have free"
    with small_disk(tmp_path / "out", 2 * MIB) as out:
        await restic.restore(repository, saved.id, str(out))
        assert differences(source, out / "_data") == []


@pytest.mark.restic
@pytest.mark.full
async def test_a_snapshot_of_an_earlier_version_gets_its_holes_back(restic, repository, source, tmp_path):  # noqa: F811  fixtures
    write_pieces(source / "image", 8 * MIB, [(MIB, b"data")])
    os.setxattr(source / "image", "security.capability", CAP_NET_BIND_SERVICE)
    environment = {"RESTIC_PASSWORD": repository.password, "PATH": process.PATH}
    command = ["restic", "--no-cache", "-q", "-r", repository.location, "backup", "--tag=swarmpy", "_data"]
    subprocess.run(command, cwd=source.parent, env=environment, check=True)
    (saved,) = await restic.snapshots(repository)
    await restic.restore(repository, saved.id, str(tmp_path / "out"))
    assert differences(source, tmp_path / "out" / "_data") == []


async def test_a_path_that_restic_could_not_restore_fails_the_snapshot(source):
    subprocess.run(["mkdir", "-p", "/".join(["d" * 250] * 17)], cwd=source, check=True)
    with pytest.raises(ResticError, match="shorten"):
        async with exact.recorded(str(source.parent), "_data", live=True):
            pass


@pytest.mark.parametrize("path", ["../outside/file", "%2E%2E/outside/file", "link/file", "/file"])
def test_extras_change_nothing_outside_the_volume(source, path):
    (outside := source.with_name("outside")).mkdir()
    (source / "link").symlink_to(outside)
    entry = extras.Entry([path], stat.S_IFSOCK, 0, 0, 0)
    with mirror.opened(str(source), mirror.DIRECTORY) as root, pytest.raises((SystemExit, OSError)):
        extras.apply(root, extras.Extras([entry]))
    assert not os.listdir(outside)
