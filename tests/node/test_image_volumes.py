"""Volumes that only an image declares: decoding them, and their expiry on a whole node in virtual time."""

import asyncio

from swarmpy.adapters.docker.decoding import container_from_inspect
from swarmpy.agent import volumes
from swarmpy.model.streams.volumes import Mark
from tests.node.volume_harness import Database


def test_requested_mounts_are_not_image_volumes() -> None:
    mounts = {"/data": "volume", "/shared": "volume", "/cache": "tmpfs", "/etc/app": "bind"}
    inspected = {
        "Id": "c",
        "HostConfig": {"Mounts": [{"Type": "volume", "Source": "nfs", "Target": "/shared/"}]},
        "Mounts": [{"Type": kind, "Destination": path} for path, kind in mounts.items()],
    }
    assert container_from_inspect(inspected).image_volumes == ("/data",)


def test_only_a_volume_that_has_expired_and_has_no_container_is_removed(monkeypatch) -> None:
    monkeypatch.setattr(volumes, "EXPIRY_INTERVAL", 5.0)
    db = Database()

    async def scenario() -> None:
        await db.deploy()
        storage = db.box(db.source).volumes
        for name, until in {"data": 1, "expired": 1, "recent": 1 << 62, "lasting": 0}.items():
            storage.content.setdefault(name, b"x")
            storage.marks[name] = Mark(at=0, node="", until=until)
        await asyncio.sleep(10)
        assert set(storage.content) == {"data", "wal", "recent", "lasting"}

    db.run(scenario)
