"""A release records a commit only as far as that is what was deployed."""

import asyncio
import io
import subprocess

import pytest

from swarmpy.plan.releases import history
from tests.api.access.conftest import team

__all__ = ["team"]

COMPOSE = "services: {web: {image: 'nginx:1.25'}}\n"
COMMIT = "git init -q && git add . && git -c user.name=t -c user.email=t@example.com commit -qm First"


@pytest.mark.parametrize(
    ("files", "has_commit", "dirty"),
    [("-c compose.yaml", True, False), ("-c -", False, False), ("-c compose.yaml -c -", True, True)],
)
async def test_standard_input_is_in_no_commit(team, tmp_path, monkeypatch, files, has_commit, dirty):
    folder = tmp_path / "project"
    folder.mkdir()
    (folder / "compose.yaml").write_text(COMPOSE)
    monkeypatch.chdir(folder)
    await asyncio.to_thread(subprocess.run, ["sh", "-c", COMMIT], check=True)
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(COMPOSE.encode())))
    words = f"stack deploy --detach --resolve-image=never {files} shop".split()
    code, text = await team.run("swarmpy", team.admin, *words)
    release = history.latest(team.state, "shop")
    assert (code, bool(release.commit), release.dirty) == (0, has_commit, dirty), text
