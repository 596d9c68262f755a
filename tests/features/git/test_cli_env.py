"""What `stack env set` sends for each way of giving a value."""

import io

import pytest

from swarmpy.cli.main import main
from swarmpy.cli.parser.completion import candidates
from swarmpy.client.api import Client


@pytest.fixture
def run(monkeypatch):
    def run(words, stdin):
        sent = []

        def call(_self, _method, _path, body):
            sent.append(body["values"])
            return {"builds": []}

        monkeypatch.setattr(Client, "call", call)
        monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(stdin)))
        return main(["stack", "env", "set", "shop", *words.split()]), sent

    return run


@pytest.mark.parametrize(
    ("words", "stdin", "values"),
    [
        ("A=$b=c B=", b"", {"A": "$b=c", "B": ""}),
        ("--env-file - B=3", 'export A="é 1"\r\nB=2\r\n'.encode("utf-8-sig"), {"A": "é 1", "B": "3"}),
        ("--value-file - A", b"'one'\n$two\n", {"A": "'one'\n$two"}),
        ("--path empty.env --env-file -", b"", {}),
    ],
)
def test_values_arrive_as_they_were_given(run, words, stdin, values):
    assert run(words, stdin) == (0, [values])


@pytest.mark.parametrize(
    "words", ["", "A=my hidden", "--env-file -", "--value-file - A", "--use-stored A=hidden"]
)
def test_a_mistake_sends_nothing_and_repeats_no_value(run, words, capsys):
    assert run(words, b"") == (1, [])
    assert "hidden" not in capsys.readouterr().err


def test_the_subcommands_are_completed():
    assert "env" in candidates(["stack"], "", "")
    assert candidates(["stack", "env"], "", "") == ["ls", "set", "unset"]
    assert "--reveal" in candidates(["stack", "env", "ls"], "--", "")
