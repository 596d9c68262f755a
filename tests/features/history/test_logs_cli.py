"""What the `logs` commands do with a search's lines."""

from __future__ import annotations

from swarmpy.cli.commands.service.log_search import for_terminal


def test_a_terminal_gets_colours_and_no_other_control_sequence():
    plain = "\x1b[1;31mré\td\x1b[0m\r\n".encode()
    assert for_terminal(plain) == plain
    shown = for_terminal("\x1b]0;title\x07\x1b[2J\rover\x9b\n".encode())
    assert shown.removesuffix(b"\n").decode().isprintable()
    assert b"title" in shown
