"""Fixtures that run the backup commands against a real API server."""

import asyncio
import sys
from collections.abc import Awaitable, Callable
from functools import cache
from pathlib import Path

import pytest

from swarmpy.cli.main import main
from swarmpy.pki import backup
from tests.api.conftest import Rig
from tests.backup.sample import PASSPHRASE

Run = Callable[..., Awaitable[tuple[int, str]]]
_cached_cipher = cache(backup._cipher)
"""scrypt is slow by design, and many tests open the same sample."""


@pytest.fixture(name="api")
def api_fixture(request: pytest.FixtureRequest) -> Rig:
    return request.getfixturevalue("rig")


@pytest.fixture
def run(api: Rig, tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]) -> Run:
    """Run a command in a directory that has the file `key`, and return its exit code and output."""
    monkeypatch.setattr(backup, "_cipher", _cached_cipher)
    monkeypatch.chdir(tmp_path)
    (tmp_path / "key").write_text(f"{PASSPHRASE}\r\nignored\n")

    async def command(*words: str) -> tuple[int, str]:
        code = await asyncio.to_thread(main, ["-H", f"unix://{api.socket}", *words])
        sys.stdout.flush()
        return code, "".join(capfd.readouterr())

    return command
