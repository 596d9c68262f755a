"""Which Engine `swarmpy doctor` reports on."""

import asyncio
import json

import pytest

from swarmpy.cli.commands.system import doctor
from swarmpy.cli.main import main
from swarmpy.host import probe
from tests.api.conftest import Rig, rig

__all__ = ["rig"]


@pytest.mark.parametrize("running", [True, False])
@pytest.mark.parametrize("flag", [True, False])
async def test_a_named_daemon_reports_on_its_own_engine(rig: Rig, monkeypatch, capsys, flag, running) -> None:
    """The Engine's path may mean another socket, or none, outside the daemon's mount namespace."""
    host, try_get = f"unix://{rig.socket}", doctor.try_get

    def only_the_daemon(asked: str, path: str, name: str):
        assert (asked or host) == host
        return try_get(asked, path, name)

    monkeypatch.setattr(doctor, "try_get", only_the_daemon)
    monkeypatch.setattr(probe, "connect_error", lambda _address: "")
    monkeypatch.setenv("SWARMPY_HOST", "" if flag else host)
    if not running:
        await rig.engine.stop()
    await asyncio.to_thread(main, [*(["-H", host] if flag else []), "doctor", "--format", "json"])
    found = {item["check"]: item for item in reversed(json.loads(capsys.readouterr().out)["findings"])}
    if running:
        assert found["engine"]["message"] == "Docker Engine 20.10.24"
        assert found["docker swarm"]["status"] == "ok"
    else:
        assert (found["engine"]["status"], "docker swarm" in found) == ("error", False)
        assert str(rig.engine.path) in found["engine"]["message"]
