"""`swarmpy backup`, `restore` and `node reconnect` against a real API server."""

import getpass
import io
import stat
import sys
from pathlib import Path

import pytest

from swarmpy.client.api import Client
from swarmpy.model.specs import SECOND
from swarmpy.streams import backup_file
from tests.api.conftest import Rig, rig  # noqa: F401  a fixture
from tests.backup.command_line import Run, api_fixture, run
from tests.backup.sample import PASSPHRASE, SAMPLE

__all__ = ["api_fixture", "run"]

KEY = ("--passphrase-file", "key")


def files() -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in Path().iterdir()}


def mode(name: str) -> int:
    return stat.S_IMODE(Path(name).stat().st_mode)


def feed(monkeypatch: pytest.MonkeyPatch, data: bytes) -> None:
    monkeypatch.setattr(sys, "stdin", io.TextIOWrapper(io.BytesIO(data)))


async def test_backup_holds_the_state_and_is_private(
    api: Rig, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    await api.create()
    feed(monkeypatch, PASSPHRASE.encode())
    assert await run("backup", "-q", "--passphrase-file", "-", "out") == (0, "")
    assert (sorted(files()), mode("out")) == (["key", "out"], 0o600)
    opened = backup_file.read(files()["out"], PASSPHRASE)
    assert (opened.stored_cluster, list(opened.state.tasks)) == (
        api.control.current.cluster,
        list(api.control.current.tasks),
    )
    feed(monkeypatch, files()["out"])
    code, said = await run("restore", "--dry-run", *KEY, "-")
    assert (code, api.local.calls) == (0, [])
    assert "Services:  web\nNetworks:  ingress\nSecrets:   none\n" in said


@pytest.mark.parametrize(("second", "code"), [(PASSPHRASE, 0), ("another one", 1)])
async def test_terminal_is_asked_twice(
    run: Run, monkeypatch: pytest.MonkeyPatch, second: str, code: int
) -> None:
    answers = [second, PASSPHRASE]
    feed(monkeypatch, b"")
    monkeypatch.setattr(sys.stdin, "isatty", lambda: True)
    monkeypatch.setattr(getpass, "getpass", lambda _prompt: answers.pop())
    assert (await run("backup", "out"))[0] == code
    assert (answers, "out" in files()) == ([], code == 0)


@pytest.mark.parametrize(
    ("words", "stdin", "said"),
    [
        (("backup", "key"), b"", "use --passphrase-file"),
        (("backup", *KEY, "./key"), b"", "would overwrite the passphrase file"),
        (("backup", *KEY, "missing/out"), b"", "cannot write missing/out"),
        (("backup", "--passphrase-file", "missing", "key"), b"", "cannot read the passphrase"),
        (("backup", "--passphrase-file", "-", "key"), b"short", "too short"),
        (("backup", "--passphrase-file", "-", "key"), b"\nsecond line", "is empty"),
        (("backup", "--passphrase-file", "-", "key"), b"\xff" * 20, "not UTF-8"),
        (("backup", "--passphrase-file", "-", "key"), b"x" * 1025, "too long"),
        (("restore", *KEY, "missing"), b"", "cannot read missing"),
        (("restore", "--passphrase-file", "-", "-"), b"", "needs a file"),
        (("restore", *KEY, str(SAMPLE)), b"", "already part of a swarm"),
        (("restore", *KEY, "--grace-period", "200h", str(SAMPLE)), b"", "invalid grace period"),
        (("node", "reconnect", ""), b"", "address is required"),
    ],
)
async def test_bad_input_changes_nothing(
    run: Run, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...], stdin: bytes, said: str
) -> None:
    before = files()
    feed(monkeypatch, stdin)
    code, output = await run(*words)
    assert (code, files()) == (1, before)
    assert said in output


async def test_incomplete_download_is_not_written(run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    stream = Client.stream
    monkeypatch.setattr(Client, "stream", lambda *args, **more: [b"".join(stream(*args, **more))[:-1]])
    assert "incomplete backup" in (await run("backup", *KEY, "out"))[1]
    assert list(files()) == ["key"]


async def test_restore_needs_an_intact_file_and_prints_the_next_commands(
    api: Rig, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    api.local.become("inactive")
    assert "not a swarm manager" in (await run("backup", *KEY, "out"))[1]
    assert "not a swarmpy backup" in (await run("restore", *KEY, "key"))[1]
    feed(monkeypatch, SAMPLE.read_bytes()[:-100])
    assert "damaged or truncated" in (await run("restore", *KEY, "-"))[1]
    feed(monkeypatch, b"wrong horse battery")
    assert "wrong passphrase" in (await run("restore", "--passphrase-file", "-", str(SAMPLE)))[1]
    assert api.local.calls == []

    code, said = await run("restore", *KEY, "--advertise-addr", "eth1", "--grace-period", "5m", str(SAMPLE))
    (request,) = api.local.calls
    assert (code, request.advertise_address, request.grace, request.force) == (0, "eth1", 300 * SECOND, False)
    managers = sorted((node.hostname, node.id) for node in request.state.nodes if node.manager_address)
    assert "\n    swarmpy node reconnect 10.0.0.3:2377\n" in said
    assert "'swarmpy join-token worker'" in said
    assert f"\n    swarmpy node rm {' '.join(key for _, key in managers)}\n" in said
