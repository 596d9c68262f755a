"""Listing a writable layer. tests/e2e/test_image_data.py does that on real Engines."""

import os
import shutil

from swarmpy.adapters.docker.layers import written_files


def test_only_new_and_changed_regular_files_are_listed(tmp_path):
    upper, top, bottom, host = (tmp_path / name for name in ("upper", "top", "bottom", "host"))
    for folder in (upper / "app/node_modules", upper / "tmp", top, bottom / "app", host):
        folder.mkdir(parents=True)
    for name in ("opened.db", "changed.db"):
        (bottom / "app" / name).write_text("image")
        os.utime(bottom / "app" / name, (1, 1))
        shutil.copy2(bottom / "app" / name, upper / "app")
    for name in (
        "app/changed.db",
        "new.db",
        "tmp/scratch.db",
        "app/node_modules/x.db",
        "\udcff.db",
        "../host/a",
    ):
        (upper / name).write_text("later")
    (upper / "folder-link").symlink_to(host)
    (upper / "file-link").symlink_to(host / "a")
    os.mkfifo(upper / "pipe")
    assert sorted(written_files(str(upper), [str(top), str(bottom)])) == ["/app/changed.db", "/new.db"]
