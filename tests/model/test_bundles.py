"""Bundles, and what a node writes for a project's mounts."""

import os

import msgspec
import pytest

from swarmpy.adapters.linux.bundles import provide
from swarmpy.adapters.volumes import folders
from swarmpy.features.stacks.cli import trees
from swarmpy.model import decoding
from swarmpy.model.bundles import Entry, pack, unpack
from swarmpy.model.limits import MAX_BUNDLE_ENTRIES, MAX_PROJECT_BYTES
from swarmpy.plan.agent.tasks.mounts import Mounts, TaskBundle, VolumeFolders

ROOT = Entry(kind="directory")


def read(path):
    return decoding.convert(trees.read(path, trees.Room())["Entries"], list[Entry])


@pytest.mark.parametrize("count", [1, 384, MAX_BUNDLE_ENTRIES - 2])
def test_the_limits_fit_and_a_small_change_touches_one_part(count):
    entries = [ROOT, *(Entry(path=f"{n:05}", data=bytes(MAX_PROJECT_BYTES // count)) for n in range(count))]
    parts = pack(entries)
    assert unpack(parts) == entries
    assert len(set(pack([Entry(path="new"), *reversed(entries)])) - set(parts)) == 1


@pytest.mark.parametrize(
    "entries",
    [
        [],
        [Entry(kind="link", data=b"a")],
        [ROOT, Entry(path="..")],
        [ROOT, Entry(path="/a")],
        [ROOT, Entry(path="a", kind="link", data=b".."), Entry(path="a/b")],
        [ROOT, Entry(path="a", kind="link", data=b"../b"), Entry(path="a")],
        [ROOT, Entry(path="a", mode=0o4755)],
        [ROOT, Entry(path="a", offset=1)],
    ],
)
def test_an_invalid_bundle_writes_nothing(entries, tmp_path):
    with pytest.raises(OSError, match="cannot unpack /app"):
        provide(tmp_path, Mounts(bundles=(TaskBundle("/app", (msgspec.msgpack.encode(entries),)),)), {})
    assert not os.listdir(tmp_path)


def test_a_folder_arrives_as_it_was_and_gets_mount_points_but_not_through_links(tmp_path):
    source = tmp_path / "source"
    (source / "é é").mkdir(parents=True, mode=0o750)
    (source / "run").touch(0o755)
    (source / "link").symlink_to(tmp_path)
    bundles = (TaskBundle("/app", tuple(pack(read(source)))),)
    root = tmp_path / provide(tmp_path, Mounts(bundles=bundles), {})[0]
    assert read(root) == read(source)
    points = (("/app/a/b", ""), ("/app/link/beside", ""), ("/application", ""))
    provide(tmp_path, Mounts(bundles=bundles, mount_points=points), {"/app/a/file": str(source / "run")})
    added = {entry.path: entry.kind for entry in set(read(root)) - set(read(source))}
    assert added == {"a": "directory", "a/b": "directory", "a/file": "file"}
    assert not (tmp_path / "beside").exists()


def test_a_volume_gets_only_its_missing_folders(tmp_path):
    volume = tmp_path / "volume"
    (volume / "private").mkdir(parents=True, mode=0o700)
    (volume / "link").symlink_to(tmp_path)
    wanted = VolumeFolders("v", ("private/new", "link/beside"), os.getuid(), os.getgid())
    folders.create(str(volume), wanted)
    assert [(volume / name).stat().st_mode & 0o777 for name in ("private", "private/new")] == [0o700, 0o777]
    assert os.listdir(tmp_path) == ["volume"]


def test_a_link_destroys_no_file_and_follows_no_other_link(tmp_path):
    (tmp_path / "full").write_text("rows")
    (tmp_path / "empty").touch()
    (tmp_path / "up").symlink_to("..")
    for destination in ("/old", "/new", "/new"):
        for name in ("full", "empty"):
            folders.link(str(tmp_path), name, destination)
            assert os.readlink(tmp_path / name) == destination
    assert [file.read_text() for file in tmp_path.glob("*.hidden-*")] == ["rows"]
    with pytest.raises(NotADirectoryError):
        folders.link(str(tmp_path), "up/beside", "/new")


@pytest.mark.skipif(os.getuid() != 0, reason="a new volume belongs to root")
def test_only_a_new_volume_gets_the_placeholders(tmp_path):
    tmp_path.chmod(0o755)
    wanted = VolumeFolders("v", ("a",), 7, 7, (("a/README", b"text"),))
    folders.create(str(tmp_path), wanted)
    readme = tmp_path / "a/README"
    assert (readme.read_text(), readme.stat().st_uid, readme.stat().st_mode & 0o777) == ("text", 7, 0o666)
    readme.unlink()
    folders.create(str(tmp_path), wanted)
    assert not readme.exists()


@pytest.mark.skipif(os.getuid() != 0, reason="a new volume belongs to root")
def test_committed_files_follow_unless_a_task_has_changed_them(tmp_path):
    volume = tmp_path / "_data"
    volume.mkdir(0o755)

    def start(text, *names):
        entries = [Entry(kind="directory"), Entry(path="link", kind="link", data=text)]
        entries += (Entry(path=name, data=text) for name in names)
        wanted = VolumeFolders("v", uid=7, committed=tuple(pack(entries)))
        folders.create(str(volume), wanted)
        folders.update(volume, wanted, set())
        assert (volume / "link").readlink().name == text.decode()
        return {path.name: path.read_text() for path in volume.iterdir() if path.is_file()}

    assert start(b"1", "same", "edited", "deleted") == dict.fromkeys(("same", "edited", "deleted"), "1")
    (volume / "edited").write_text("own")
    (volume / "upload").write_text("own")
    (volume / "deleted").unlink()
    os.chown(volume / "same", 8, 8)
    found = start(b"2", "same", "edited", "deleted", "upload", "new")
    assert found == {"same": "2", "new": "2", "edited": "own", "upload": "own"}
    assert start(b"1", "same")["same"] == "1"
    assert os.listdir(tmp_path) == ["_data"]
