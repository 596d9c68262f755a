from collections.abc import Iterator
from pathlib import Path

import pytest

from swarmpy.client.ssh import tunnel
from tests.cli.ssh.server import Ssh


@pytest.fixture
def ssh(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Ssh]:
    """An ssh on PATH that knows the host `manager`."""
    made = Ssh(tmp_path / "ssh")
    made.add_host("manager")
    monkeypatch.setenv("PATH", made.path)
    monkeypatch.setattr(tunnel, "_tunnels", {})
    yield made
    for opened in tunnel._tunnels.values():
        opened.close()
