"""`exec` without -i warns of input, and leaves it and the exit code alone."""

import os
import socket
from contextlib import contextmanager
from types import SimpleNamespace

import pytest

from swarmpy.cli.commands.task_access import execute
from swarmpy.client.api import Client

DUMP = b"insert into orders values (1);\n"


@pytest.fixture
def psql(swarmpy, monkeypatch):
    """A command that exits with 3. `meanwhile` is called while it runs."""

    def upgrade(*_args):
        command.meanwhile()
        ours, theirs = socket.socketpair()
        theirs.close()
        return ours, None

    def warnings(*flags):
        done = swarmpy("exec", *flags, "db", "psql")
        assert (done.code, done.out) == (3, "")
        return done.err.count("add -i")

    monkeypatch.setattr(Client, "call", lambda *_args, **_more: {"Id": "t", "ExitCode": 3})
    monkeypatch.setattr(execute, "container_path", lambda *_: "/containers/t")
    monkeypatch.setattr(execute, "copy_input", lambda _: None)
    monkeypatch.setattr(execute, "upgrade", upgrade)
    command = SimpleNamespace(warnings=warnings, meanwhile=lambda: None)
    return command


@contextmanager
def stdin(descriptor):
    saved = os.dup(0)
    os.dup2(descriptor, 0)
    try:
        yield
    finally:
        os.dup2(saved, 0)
        os.close(saved)
        os.close(descriptor)


def test_a_file(psql, tmp_path):
    (tmp_path / "dump").write_bytes(DUMP)
    with stdin(os.open(tmp_path / "dump", os.O_RDONLY)):
        assert (psql.warnings(), psql.warnings("-i"), psql.warnings("--interactive=false")) == (1, 0, 0)
        assert os.read(0, 100) == DUMP
        assert psql.warnings() == 0


def test_a_pipe_counts_once_it_has_data(psql):
    reader, writer = os.pipe()
    with stdin(reader), open(writer, "wb", buffering=0) as pipe:
        assert psql.warnings() == 0
        psql.meanwhile = lambda: pipe.write(DUMP)
        assert (psql.warnings(), psql.warnings()) == (1, 1)
        assert os.read(0, 100) == 2 * DUMP


def test_a_device(psql):
    with stdin(os.open(os.devnull, os.O_RDONLY)):
        assert psql.warnings() == 0
