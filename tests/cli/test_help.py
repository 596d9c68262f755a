"""The sections of `swarmpy --help`, and the examples in the help of commands."""

import shlex
from importlib import import_module
from itertools import takewhile

import pytest

from swarmpy.cli.parser import registry
from tests.cli.conftest import Run
from tests.cli.parsing import all_commands

WITH_EXAMPLES = {path: command for path, command in all_commands() if command.examples}


def test_the_help_begins_with_a_dozen_commands_and_names_each_other_once(swarmpy: Run) -> None:
    everyday, rest = (block.splitlines()[1:] for block in swarmpy("--help").out.split("\n\n")[2:-2])
    paths = {path for path, _ in all_commands()}
    assert [f"swarmpy {name.partition(' [')[0]}" in paths for name in registry.EVERYDAY] == [True] * len(
        everyday
    )
    listed = [name for line in rest for name in line.rpartition("  ")[2].replace(",", "").split()]
    assert sorted(listed) == sorted([*registry.TOP_LEVEL, *registry.GROUPS])
    assert (len(everyday), max(map(len, everyday + rest)) <= 80) == (12, True)


def test_the_main_commands_have_examples() -> None:
    main = ("init", "join", "explain", "node add", "stack deploy", "snapshot configure", "snapshot restore")
    services = (f"service {verb}" for verb in ("create", "update", "scale", "logs"))
    assert {f"swarmpy {name}" for name in (*main, *services)} <= WITH_EXAMPLES.keys()


@pytest.mark.parametrize("path", WITH_EXAMPLES)
def test_examples_as_printed_reach_their_handler(
    path: str, swarmpy: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    command, calls = WITH_EXAMPLES[path], []
    module, _, function = command.handler.partition(":")
    monkeypatch.setattr(import_module(module), function, lambda parsed: calls.append(parsed) or 0)
    printed = swarmpy(*path.split()[1:], "--help").out.partition("\nExamples:\n")[2]
    for example in printed.replace("\\\n", "").split("\n\n"):
        program, *words = takewhile(lambda word: word != ">", shlex.split(example, comments=True))
        done = swarmpy(*words)
        assert (program, done.code, done.err) == ("swarmpy", 0, ""), example
    assert len(calls) == len(command.examples) <= 2
