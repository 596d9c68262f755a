"""A new image replaces the files in a volume that no task has changed, and nothing else."""

import hashlib
import itertools
import os
import shutil
import stat
from pathlib import Path

import pytest

from swarmpy.adapters.volumes import files, shipped

pytestmark = pytest.mark.skipif(os.geteuid() != 0, reason="trusted attributes need root")

ONE = {"same": "1", "code": "1", "seed": "1", "install": "1", "old/a": "1", "kind": "1", "link": "->same"}
TWO = {"same": "1", "code": "2", "seed": "2", "install": "2", "new/a": "2", "kind/a": "2", "link": "->code"}
THREE = {"same": "1", "code": "3", "seed": "3", "old/a": "1", "kind/a": "2", "link": "->same"}


def fill(directory: Path, content: dict[str, str]) -> Path:
    directory.mkdir(exist_ok=True)
    for name, text in content.items():
        (path := directory / name).parent.mkdir(parents=True, exist_ok=True)
        if text.startswith("->"):
            path.symlink_to(text[2:])
        else:
            path.write_text(text)
        os.utime(path, (1, 1), follow_symlinks=False)
    return directory


def read(directory: Path) -> dict[str, str]:
    paths = (path for path in directory.rglob("*") if path.is_symlink() or path.is_file())
    return {
        str(path.relative_to(directory)): f"->{path.readlink()}" if path.is_symlink() else path.read_text()
        for path in paths
    }


def id_of(image: dict[str, str]) -> str:
    return hashlib.sha256(repr(image).encode()).hexdigest()


class Volume:
    def __init__(self, root: Path) -> None:
        self._names = (root / str(number) for number in itertools.count())

    def copy(self, image: dict[str, str]) -> Path:
        return fill(next(self._names), image)

    def create(self, image: dict[str, str]) -> Path:
        self.path = self.copy(image)
        shipped.adopt(self.copy(image), self.path, "first")
        return self.path

    def update(self, image: dict[str, str]) -> dict[str, str]:
        shipped.update(self.copy(image) if image else None, self.path, id_of(image))
        return read(self.path)


@pytest.fixture
def volume(tmp_path, monkeypatch) -> Volume:
    monkeypatch.setattr(files, "sync_file_system", lambda _: None)  # it would flush the whole machine's
    return Volume(tmp_path)


def work(path: Path) -> None:
    (path / "seed").write_text("x")
    os.utime(path / "seed", (1, 1))  # only its content tells
    (path / "install").unlink()
    (path / "old/upload").write_text("mine")


def worked_on(image: dict[str, str]) -> dict[str, str]:
    """What the volume has after `work`. It has lost none of the first image's files."""
    return {key: text for key, text in image.items() if key != "install"} | {
        "old/a": "1",
        "seed": "x",
        "old/upload": "mine",
    }


def test_untouched_volume_follows_each_image(volume):
    path = volume.create(ONE)
    for image in (TWO, ONE, {}):
        assert not shipped.is_written(path)
        assert volume.update(image) == image
    assert files.is_empty(path)


def test_changes_survive_an_update_and_its_rollback(volume):
    work(volume.create(ONE))
    assert volume.update(TWO) == worked_on(TWO)
    assert volume.update(THREE) == worked_on(THREE) | {"new/a": "2"}


def test_nothing_is_deleted_from_a_volume_that_was_written_to(volume):
    seeded = {f"2024/{number}.jpg": "photo" for number in range(20)}
    path = volume.create(seeded | {"logo": "1"})
    (path / "upload.jpg").write_text("photo")
    assert volume.update({"logo": "2"}) == seeded | {"logo": "2", "upload.jpg": "photo"}
    assert shipped.kept_files(path) == ()
    (path / "upload.jpg").unlink()
    assert volume.update({}) == seeded | {"logo": "2"}
    assert shipped.is_written(path)


def test_file_that_an_image_brings_back_follows_it_again(volume):
    (volume.create({"page": "1"}) / "upload").touch()
    volume.update({"other": "2"})
    assert volume.update({"page": "3"}) == {"page": "3", "other": "2", "upload": ""}


def test_files_of_another_services_image_are_not_data(volume):
    path = volume.copy({})
    for owner, image in (("web", ONE), ("proxy", {"index": "1"}), ("web", TWO)):
        shipped.update(volume.copy(image), path, id_of(image), owner)
    assert read(path) == TWO | {"index": "1"}


def test_volume_can_be_adopted_after_its_task_has_worked(volume):
    volume.path = volume.copy(ONE)
    work(volume.path)
    shipped.adopt(volume.copy(ONE), volume.path, "first")
    assert volume.update(TWO) == worked_on(TWO)


@pytest.mark.parametrize("last", [THREE, TWO])
def test_update_can_be_interrupted_at_every_step(volume, monkeypatch, last):
    def counted(call):
        def run(*args, **keywords):
            if next(steps) == limit:
                raise InterruptedError
            return call(*args, **keywords)

        return run

    for limit in itertools.count():
        work(volume.create(ONE))
        steps = itertools.count()
        with monkeypatch.context() as patch:
            for name in ("setxattr", "rename", "unlink", "rmdir"):
                patch.setattr(os, name, counted(getattr(os, name)))
            try:
                volume.update(TWO)
                break
            except InterruptedError:
                assert shipped.image_of(volume.path) != "next"
        assert volume.update(last) | {"new/a": "2"} == worked_on(last) | {"new/a": "2"}, limit
    assert limit > 20


def test_file_of_a_task_wins_over_one_that_the_image_adds(volume):
    path = volume.create({"example": "1"})
    (path / "example").rename(path / "settings")
    (path / "notes").write_text("mine")
    for version in "23":
        image = dict.fromkeys(("example", "settings", "notes"), version)
        assert volume.update(image) == {"settings": "1", "notes": "mine"}


def test_links_that_lead_outside_are_not_followed(volume, tmp_path):
    outside = fill(tmp_path / "outside", {"a": "1"})
    path = volume.create({"dir/a": "1", "file": "1"})
    shutil.rmtree(path / "dir")
    (path / "file").unlink()
    links = {"dir": f"->{outside}", "file": f"->{outside}/a", "new": f"->{outside}"}
    fill(path, links)
    shipped.adopt(volume.copy({"dir/a": "1", "file": "1"}), path, "first")
    for image in ({"dir/a": "2", "dir/b": "2", "file": "2", "new/b": "2"}, {}):
        assert volume.update(image) == links
    assert read(outside) == {"a": "1"}
    assert os.listxattr(outside) == os.listxattr(outside / "a") == []


@pytest.mark.parametrize(("shipped_file", "written"), [("app.db", "app.db-wal"), ("db/PG_VERSION", "db/wal")])
def test_database_is_never_half_replaced(volume, shipped_file, written):
    path = volume.create({shipped_file: "1", "code": "1"})
    (path / written).write_text("rows")
    assert volume.update({shipped_file: "2", "code": "2"}) == {
        shipped_file: "1",
        written: "rows",
        "code": "2",
    }


def test_owner_and_mode_follow_the_image_unless_a_task_has_set_them(volume):
    path = volume.create({"ours": "1", "theirs": "1"})
    os.chown(path / "theirs", 7, 7)
    source = volume.copy({"ours": "2", "theirs": "2"})
    for entry in (source, *source.iterdir()):
        os.chown(entry, 9, 9)
    (source / "ours").chmod(0o750)
    shipped.update(source, path, "next")
    assert read(path) == {"ours": "2", "theirs": "2"}
    assert [(path / name).stat().st_uid for name in (".", "ours", "theirs")] == [9, 9, 7]
    assert stat.S_IMODE((path / "ours").stat().st_mode) == 0o750


def test_new_content_gets_another_time(volume):
    path = volume.create({"code": "1", "same": "1"})
    volume.update({"code": "2", "same": "1"})
    changed = (path / "code").stat().st_mtime
    assert changed > (path / "same").stat().st_mtime == 1
    volume.update({"code": "2", "same": "2"})
    assert ((path / "code").stat().st_mtime, shipped.is_written(path)) == (changed, False)


def test_directory_with_too_many_entries_to_list_is_updated(volume):
    volume.create(dict.fromkeys(map(str, range(1000)), "1"))
    image = dict.fromkeys(map(str, range(1, 1001)), "2")
    assert volume.update(image) == image


@pytest.mark.parametrize(
    ("act", "is_data"),
    [
        (lambda path: (path / "old/new").touch(), True),
        (lambda path: (path / "code").write_text("x"), True),
        (lambda path: (path / "code").unlink(), True),
        (lambda path: (path / "code").rename(path / "same"), True),
        (lambda path: (path / "folder").mkdir(), False),
        (lambda path: os.mkfifo(path / "pipe"), False),
        (lambda path: os.chown(path / "code", 7, 7), False),
    ],
)
def test_what_counts_as_written(volume, act, is_data):
    path = volume.create(ONE)
    act(path)
    assert shipped.is_written(path) is is_data


KEYS = ("app.key", "tls/a.pem", "secret.txt", "jwt_secret", "app.crt", "app.key.pub")


def test_keys_stay_beside_data(volume):
    one = dict.fromkeys((*KEYS, "same.pem", "gone/old.key", "code", "ca.crt", "token.js"), "1")
    two = dict.fromkeys((*KEYS, "new.key", "code", "ca.crt", "token.js"), "2") | {"same.pem": "1"}
    (volume.create(one) / "data").write_text("encrypted")
    kept = dict.fromkeys((*KEYS, "gone/old.key"), "1")
    for _ in range(2):
        assert volume.update(two) == two | kept | {"data": "encrypted"}
        assert shipped.kept_files(volume.path) == tuple(f"/{name}" for name in sorted(KEYS))
    volume.update(one)
    assert shipped.kept_files(volume.path) == ()


def test_keys_follow_the_image_in_a_volume_without_data(volume):
    volume.create(dict.fromkeys(KEYS, "1"))
    assert volume.update(dict.fromkeys(KEYS, "2")) == dict.fromkeys(KEYS, "2")
    assert shipped.kept_files(volume.path) == ()


def test_each_service_follows_only_its_own_files(volume):
    path = volume.copy({"index": "proxy", "upload": "mine"})

    def release(owner, image):
        shipped.update(volume.copy(image) if image else None, path, id_of(image), owner)
        return read(path), shipped.kept_files(path, owner)

    theirs = {"index": "proxy", "upload": "mine"}
    assert release("web", ONE | {"index": "1"}) == (ONE | theirs, ("/index",))
    assert release("worker", ONE) == release("proxy", {}) == (ONE | theirs, ())
    theirs["old/a"] = "1"
    assert release("web", TWO | {"index": "1"}) == release("worker", TWO) == (TWO | theirs, ())
    assert release("worker", ONE)[0]["code"] == "1"
    release("worker", TWO)
    assert release("web", TWO | {"code": "3"}) == (TWO | theirs | {"code": "3"}, ("/index",))


def test_changed_file_is_named_when_the_image_changes_it_too(volume):
    path = volume.create(ONE)
    for name in ("same", "seed", "old/a"):
        (path / name).write_text("x")
    volume.update(TWO)
    assert shipped.kept_files(path) == ("/old/a", "/seed")
    volume.update(TWO)
    assert shipped.kept_files(path) == ("/old/a", "/seed")
    shipped.update(volume.copy(TWO), path, "third")
    assert shipped.kept_files(path) == ()


def test_volume_of_an_earlier_release_gets_what_it_lacks_and_keeps_the_rest(volume):
    path = volume.copy({"same": "1", "page": "first", "first.js": "1"})
    shipped.adopt(volume.copy({"same": "1", "page": "fifth", "fifth.js": "5"}), path, "fifth", "web")
    shipped.update(volume.copy({"same": "6", "page": "sixth", "fifth.js": "5"}), path, "sixth", "web")
    assert read(path) == {"same": "6", "page": "first", "first.js": "1", "fifth.js": "5"}
    assert shipped.kept_files(path, "web") == ("/page",)


@pytest.mark.parametrize(("winner", "image"), [("one", ONE), ("two", TWO)])
def test_files_of_a_running_task_are_removed_only_later(volume, winner, image):
    path = volume.copy({})
    shipped.update(volume.copy(ONE), path, "one", "web")
    shipped.update(volume.copy(TWO), path, "two", "web", removes=False)
    assert (read(path), shipped.has_leftovers(path, "web")) == (TWO | {"old/a": "1"}, True)
    shipped.update(volume.copy(image), path, winner, "web")
    assert (read(path), shipped.has_leftovers(path, "web")) == (image, False)


def test_mount_point_of_a_running_container_stays(volume):
    path = volume.create(ONE)
    shipped.update(volume.copy(TWO), path, "next", mount_points={"/code", "/old"})
    assert read(path) == TWO | {"code": "1", "old/a": "1"}


def test_image_adds_no_journal_to_a_database_that_tasks_have_written(volume):
    (volume.create({"app.db": "seed", "demo.db": "seed"}) / "app.db").write_text("orders")
    image = dict.fromkeys(("app.db", "app.db-wal", "demo.db", "demo.db-wal"), "developer")
    assert volume.update(image) == {"app.db": "orders", "demo.db": "developer", "demo.db-wal": "developer"}
