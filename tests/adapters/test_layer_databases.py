"""Which files in a container's writable layer are SQLite databases that its task has written."""

import os
import shutil
import sqlite3
from contextlib import closing
from pathlib import Path

from swarmpy.adapters.docker.layers import written_databases
from swarmpy.plan.agent.tasks.layer_databases import MAX_CANDIDATES, candidates


def create(path: Path, mode: str = "delete") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    with closing(sqlite3.connect(path)) as connection:
        connection.executescript(f"pragma journal_mode={mode}; create table notes (text)")


def test_database_is_known_by_its_content_and_a_cache_by_its_folder(tmp_path):
    for path in ("app/store/notes", "tmp/a.db", "root/.cache/b.db", "app/node_modules/c/d.db"):
        create(tmp_path / path)
    for number in range(200):
        (tmp_path / f"app/{number}.db").write_bytes(bytes(1024))
    (tmp_path / "app/link.db").symlink_to("store/notes")
    assert written_databases(str(tmp_path), []) == {"/app/store/notes"}


def test_database_of_the_image_counts_only_once_it_is_written(tmp_path):
    image, layer = tmp_path / "image", tmp_path / "layer"
    create(image / "app.db", "wal")
    shutil.copytree(image, layer)  # as the kernel does when the file is opened
    with closing(sqlite3.connect(layer / "app.db", autocommit=True)) as connection:
        connection.execute("select * from notes").fetchall()
        assert (layer / "app.db-shm").exists()
        assert written_databases(str(layer), [str(image)]) == set()
        connection.execute("insert into notes values ('row')")
        assert written_databases(str(layer), [str(image)]) == {"/app.db"}


def test_no_link_is_followed_and_no_pipe_or_unprintable_name_is_read(tmp_path):
    layer, host = tmp_path / "layer", tmp_path / "host"
    for path in (layer / "new.db", host / "a.db"):
        create(path)
    shutil.copy(host / "a.db", layer / "\udcff.db")
    (layer / "folder-link").symlink_to(host)
    (layer / "file-link").symlink_to(host / "a.db")
    os.mkfifo(layer / "pipe")
    assert written_databases(str(layer), []) == {"/new.db"}


def test_changed_database_is_compared_with_the_layer_that_has_it(tmp_path):
    layer, top, bottom = (tmp_path / name for name in ("layer", "top", "bottom"))
    top.mkdir()
    for name in ("opened.db", "changed.db"):
        create(bottom / name)
        os.utime(bottom / name, (1, 1))
    shutil.copytree(bottom, layer)
    (layer / "changed.db").touch()
    assert written_databases(str(layer), [str(top), str(bottom)]) == {"/changed.db"}


def test_likely_files_are_read_first_where_each_costs_a_request():
    noise = [f"/app/{number}.txt" for number in range(100)]
    skipped = ["/tmp/a.db", "/root/.cache/b.db", "/db", "/etc/mounted.db"]
    changed = ["/app", "/app/db", "/app/db/x.SQLITE3", "/app/seeded-wal", *noise, *skipped]
    found = candidates(changed, ["/db", "/etc/mounted.db"])
    assert (found[:2], len(found)) == (["/app/seeded-wal", "/app/db/x.SQLITE3"], MAX_CANDIDATES)
    assert candidates(skipped, ["/db/", "/etc/mounted.db"]) == []
