"""What the `logs` commands do with a search's lines."""

import pytest

from swarmpy.api.resources.logs import SYSTEM, mux_frame
from swarmpy.cli.commands.service import logs
from swarmpy.cli.commands.service.log_search import for_terminal
from swarmpy.cli.main import main


def test_a_terminal_gets_colours_and_no_other_control_sequence():
    plain = "\x1b[1;31mré\td\x1b[0m\r\n".encode()
    assert for_terminal(plain) == plain
    shown = for_terminal("\x1b]0;title\x07\x1b[2J\rover\x9b\n".encode())
    assert shown.removesuffix(b"\n").decode().isprintable()
    assert b"title" in shown


@pytest.mark.parametrize("is_terminal", [True, False])
def test_a_person_is_told_how_to_read_the_logs_of_a_lost_node(monkeypatch, capsys, is_terminal):
    monkeypatch.setattr(logs, "_resolve_target", lambda *_: ("tasks", {"ID": "t", "Slot": 1, "Spec": {}}))
    monkeypatch.setattr(logs.Client, "stream", lambda *_: [mux_frame(SYSTEM, b"node w1 is not available")])
    monkeypatch.setattr("sys.stderr.isatty", lambda: is_terminal)
    assert main(["-H", "unix:///nonexistent", "service", "logs", "t"]) == 1
    error = capsys.readouterr().err
    assert "w1 is not available" in error
    assert ("--since" in error) == is_terminal
