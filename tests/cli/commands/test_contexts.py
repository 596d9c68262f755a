"""`swarmpy context`, and the errors about addresses and tokens. Nothing here connects to a daemon."""

from pathlib import Path

import pytest

from swarmpy.cli.main import main
from swarmpy.client import contexts
from swarmpy.client.tcp import Address, parse_addresses
from tests.cli.conftest import Run

TOKEN = f"SWMUSR-1-{'a' * 64}-{'b' * 40}"


@pytest.fixture(autouse=True)
def own_directory(env: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("XDG_CONFIG_HOME", str(tmp_path))
    monkeypatch.delenv("SWARMPY_CONTEXT")
    monkeypatch.delenv("SWARMPY_HOST")


def test_addresses() -> None:
    expected = (Address("m1", 2376), Address("::1", 9), Address("m2.test", 443))
    assert parse_addresses("tcp://m1,[::1]:9, tcp://m2.test:443/,m1:2376") == expected


@pytest.mark.parametrize(
    ("words", "token", "message"),
    [
        (("default", "ssh://m1"), "", "invalid context name"),
        (("../x", "ssh://m1"), "", "invalid context name"),
        (("a", ""), "", "is empty"),
        (("a", "m1:2376"), "", "invalid daemon address"),
        (("a", "ssh://-oX"), "", "invalid ssh address"),
        (("a", "tcp://m1:0"), TOKEN, "invalid daemon address"),
        (("a", f"tcp://{TOKEN}@m1"), "", "put the token in SWARMPY_TOKEN"),
        (("a", "tcp://m1"), "", "needs a token"),
        (("a", "tcp://m1"), TOKEN[:-1], "copy the whole token"),
        (("a", "tcp://m1"), "SWMTKN-1-a-b", "it is a join token"),
        (("a", "ssh://m1", "--token-file=-"), "", "only for tcp://"),
    ],
)
def test_bad_contexts_are_not_stored(
    swarmpy: Run, monkeypatch: pytest.MonkeyPatch, words: tuple[str, ...], token: str, message: str
) -> None:
    monkeypatch.setenv("SWARMPY_TOKEN", token)
    done = swarmpy("context", "create", *words)
    assert (done.code, message in done.err, "bbbb" in done.err) == (1, True, False), done.err
    assert not contexts.load().by_name


def test_replacing_and_removing_the_current_context_need_force(swarmpy: Run) -> None:
    swarmpy("context", "create", "prod", "ssh://m1")
    swarmpy("context", "use", "prod")
    assert [swarmpy("context", "create", *force, "prod", "ssh://m2").code for force in ([], ["-f"])] == [1, 0]
    assert contexts.selected().host == "ssh://m2"
    assert [swarmpy("context", "rm", *force, "prod").code for force in ([], ["-f"])] == [1, 0]
    assert contexts.selected() is None


def test_an_unusable_context_never_means_the_local_daemon(
    swarmpy: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    swarmpy("context", "create", "prod", "ssh://m1")
    monkeypatch.setenv("SWARMPY_CONTEXT", "prdo")
    with pytest.raises(contexts.CommandError, match='context "prdo" does not exist'):
        contexts.selected()
    Path(contexts.path()).write_text(f'{{"{TOKEN}')
    with pytest.raises(contexts.CommandError, match="it is not a list of contexts; repair or remove it"):
        contexts.selected()


def test_a_contexts_token_is_only_for_its_address(swarmpy: Run, tmp_path: Path) -> None:
    (tmp_path / "token").write_text(TOKEN)
    swarmpy("context", "create", "prod", "tcp://127.0.0.1:1", f"--token-file={tmp_path}/token")
    swarmpy("context", "use", "prod")
    assert "needs a token" in swarmpy("-H", "tcp://127.0.0.1:2", "node", "ls").err
    assert "bbbb" not in swarmpy("context", "ls", "--format", "json").out


def test_a_token_without_an_address_never_uses_the_local_socket(monkeypatch, capsys):
    monkeypatch.delenv("SWARMPY_HOST", raising=False)
    monkeypatch.setenv("SWARMPY_TOKEN", TOKEN)
    assert main(["service", "ls"]) == 1
    assert "SWARMPY_HOST is not" in capsys.readouterr().err
