"""CLI test fixtures: a fake daemon, and runners for the swarmpy and docker CLIs."""

import os
import subprocess
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from swarmpy.cli.main import main
from tests.cli.fake_swarm_daemon import FakeDaemon
from tests.plugins.prerequisites import require

ROOT = Path(__file__).resolve().parents[2]


class CommandResult:
    """A command's exit code and output."""

    def __init__(self, code: int, out: str, err: str) -> None:
        self.code = code
        self.out = out
        self.err = err


Run = Callable[..., CommandResult]


@pytest.fixture
def daemon(tmp_path: Path) -> Iterator[FakeDaemon]:
    made = FakeDaemon(tmp_path / "d.sock")
    yield made
    made.close()


@pytest.fixture
def env(daemon: FakeDaemon, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> dict[str, str]:
    """The environment for both CLIs: the same daemon and an empty home directory."""
    for name in ("DOCKER_CONTEXT", "DOCKER_CONFIG", "DOCKER_TLS_VERIFY", "DOCKER_API_VERSION"):
        monkeypatch.delenv(name, raising=False)
    for name, value in (("SWARMPY_HOST", daemon.host), ("DOCKER_HOST", daemon.host), ("HOME", str(tmp_path)),
                        ("COLUMNS", "80")):  # fmt: skip
        monkeypatch.setenv(name, value)
    return dict(os.environ)


@pytest.fixture
def swarmpy(env: dict[str, str], capfd: pytest.CaptureFixture[str]) -> Run:
    """Run a swarmpy command in this process."""

    def run(*words: str) -> CommandResult:
        capfd.readouterr()
        code = main(list(words))
        sys.stdout.flush()
        out, err = capfd.readouterr()
        return CommandResult(code, out, err)

    return run


@pytest.fixture
def docker(env: dict[str, str]) -> Run:
    """Run the real docker CLI, the reference for requests and output."""
    require("docker_cli")

    def run(*words: str) -> CommandResult:
        done = subprocess.run(
            ["docker", *words], env=env, capture_output=True, text=True, check=False, timeout=30
        )
        return CommandResult(done.returncode, done.stdout, done.stderr)

    return run


def start(env: dict[str, str], *words: str) -> subprocess.Popen[str]:
    """Start a swarmpy command in a subprocess."""
    return subprocess.Popen(
        [sys.executable, "-m", "swarmpy", *words], env=env, cwd=ROOT, text=True, stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE, stderr=subprocess.PIPE,
    )  # fmt: skip
