"""Whether the command of `swarmpy run` gets standard input and a terminal."""

import os

import pytest

from swarmpy.cli.parser.definitions import CommandError
from swarmpy.client.api import Client


@pytest.fixture
def streams(swarmpy, monkeypatch):
    """Return what the CLI asks for, given the descriptors that are terminals, or else its error."""
    asked = []

    def call(_client, _method, _path, options):
        asked.append((options["Stdin"], options["Tty"]))
        raise CommandError("no daemon")

    def streams(flags, terminals=(), *, foreground=True):
        monkeypatch.setattr(os, "isatty", lambda descriptor: descriptor in terminals)
        monkeypatch.setattr(os, "tcgetpgrp", lambda _: os.getpgrp() if foreground else 0)
        done = swarmpy("run", *flags.split(), "db", "psql")
        return asked.pop() if asked else done.err

    monkeypatch.setattr(Client, "call", call)
    return streams


@pytest.mark.parametrize(
    ("flags", "terminals", "expected"),
    [
        ("", (), (True, False)),
        ("", (1,), (True, False)),
        ("", (0,), (True, False)),
        ("", (0, 1), (True, True)),
        ("-T", (0, 1), (True, False)),
        ("-it", (0,), (True, True)),
        ("--interactive=false", (), (False, False)),
        ("--interactive=false -t", (), (False, True)),
    ],
)
def test_input_is_passed_and_a_terminal_detected(streams, flags, terminals, expected):
    assert streams(flags, terminals) == expected


def test_a_background_job_leaves_the_terminal_alone(streams):
    assert streams("", (0, 1), foreground=False) == (False, False)


def test_a_closed_input_is_not_read(streams, monkeypatch):
    monkeypatch.setattr("sys.__stdin__", None)
    assert streams("-i") == (False, False)


@pytest.mark.parametrize(
    ("flags", "advice"), [("-t", "--interactive=false"), ("-t -T", "use one of them"), ("-d", "use a job")]
)
def test_what_is_refused(streams, flags, advice):
    assert advice in streams(flags)
