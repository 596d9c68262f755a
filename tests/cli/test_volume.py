"""The output of `swarmpy volume`."""

import gzip
import struct

from swarmpy.client.api import Client
from tests.cli.fake_swarm_daemon import Handler

VOLUME = {
    "name": "data", "node": {"id": "n1", "name": "w1"}, "driver": "local", "mountpoint": "/v/data",
    "created_at": "", "labels": {}, "size": 1, "status": "idle", "moved_to": "", "services": [],
    "containers": [],
}  # fmt: skip


def test_inspect_has_dockers_field_names(swarmpy, monkeypatch):
    monkeypatch.setattr(Handler, "route", lambda *_: (200, {"volumes": [VOLUME], "unreachable": []}))
    template = "{{.Name}} {{.Driver}} {{.Mountpoint}} {{.Status}} {{.Node}}"
    assert swarmpy("volume", "inspect", "--format", template, "data").out == "data local /v/data idle w1\n"


def test_export_says_that_it_finished(swarmpy, monkeypatch, tmp_path):
    frames = [
        struct.pack(">BxxxI", kind, len(data)) + data for kind, data in ((1, b"tar"), (2, b'{"done":true}'))
    ]
    monkeypatch.setattr(Handler, "route", lambda *_: (200, frames))
    path = tmp_path / "data.tar"
    assert swarmpy("volume", "export", "--stop", "data", str(path)).err == f"Exported volume data to {path}\n"
    assert path.read_bytes() == b"tar"
    assert swarmpy("volume", "export", "--quiet", "data", str(path)).err == ""


def test_export_compresses_by_name_or_else_sends_the_free_space(swarmpy, monkeypatch, tmp_path):
    paths = []

    def route(handler, *_):
        paths.append(handler.path)
        return 200, [struct.pack(">BxxxI", 1, 3) + b"tar", struct.pack(">BxxxI", 2, 13) + b'{"done":true}']

    monkeypatch.setattr(Handler, "route", route)
    for name in ("data.tar.gz", "data.tar"):
        swarmpy("volume", "export", "data", str(tmp_path / name))
    assert gzip.decompress((tmp_path / "data.tar.gz").read_bytes()) == b"tar"
    assert ["free=" in path for path in paths if "export" in path] == [False, True]


def test_import_measures_a_compressed_file_first(swarmpy, monkeypatch, tmp_path):
    uploads, path, data = [], tmp_path / "backup", gzip.compress(bytes(1 << 20))

    def upload(_client, _path, query, chunks, _content_type):
        uploads.append((query["size"], b"".join(chunks)))
        return {"node": {"name": "w1"}}

    monkeypatch.setattr(Client, "upload", upload)
    path.write_bytes(data)
    assert swarmpy("volume", "import", "data", str(path)).out == "data\n"
    path.write_bytes(data[:-9])
    assert "gzip data is truncated" in swarmpy("volume", "import", "data", str(path)).err
    assert uploads == [(str(1 << 20), data)]
