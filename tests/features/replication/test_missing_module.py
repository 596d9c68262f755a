"""A node without the DRBD module looks for it again only after something was installed."""

import os

from swarmpy.features.replication.adapter import module, programs
from swarmpy.features.replication.adapter.host import DrbdHost
from swarmpy.model.drbd import PACKAGES


async def test_modinfo_rests_until_the_module_is_installed(tmp_path, monkeypatch):
    binaries, modules, calls = tmp_path / "bin", tmp_path / "modules", tmp_path / "calls"
    binaries.mkdir()
    modules.mkdir()
    os.utime(modules, (0, 0))
    for name in (*PACKAGES, "modinfo"):
        (binaries / name).write_text(
            f"#!/bin/sh\necho >>{calls}\n[ -e {modules}/modules.dep ] && echo 8.4.11\n"
        )
        (binaries / name).chmod(0o755)
    monkeypatch.setattr(programs, "PATH", str(binaries))
    monkeypatch.setattr(module, "MODULES", modules)
    monkeypatch.setattr(module, "PROC", tmp_path / "not-loaded")
    host = DrbdHost(None, tmp_path)
    assert {await host.check() for _ in range(6)} == {module.MISSING}
    assert calls.read_text().count("\n") == 2
    (modules / "modules.dep").touch()
    assert await host.check() == ""
