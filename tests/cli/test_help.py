"""The sections of `swarmpy --help`, and the examples in the help of commands."""

import shlex
from importlib import import_module
from itertools import takewhile

import pytest

from swarmpy.cli.parser import registry
from tests.cli.conftest import Run
from tests.cli.parsing import all_commands

WITH_EXAMPLES = {path: command for path, command in all_commands() if command.examples}


def test_each_command_is_in_one_section(swarmpy: Run) -> None:
    blocks = [block.splitlines() for block in swarmpy("--help").out.split("\n\n")[2:-2]]
    listed = [line.split()[0] for _heading, *lines in blocks for line in lines]
    assert sorted(listed) == sorted([*registry.TOP_LEVEL, *registry.GROUPS])
    assert listed[:3] == ["status", "stack", "service"]
    assert all(len(lines) <= 10 and max(map(len, lines)) <= 80 for lines in blocks)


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
