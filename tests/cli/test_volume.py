"""The output of `swarmpy volume`."""

import struct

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
