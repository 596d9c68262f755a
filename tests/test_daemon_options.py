"""The daemon's options and log format."""

from __future__ import annotations

import logging

import pytest

from swarmpy import daemon


def test_engine_on_tcp_is_an_invalid_flag(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as stopped:
        daemon.parser().parse_args(["--engine", "tcp://127.0.0.1:1"])
    assert stopped.value.code == 125
    assert "--engine: the Engine address must be unix:///PATH" in capsys.readouterr().err


def test_log_message_is_one_line_of_text() -> None:
    record = logging.makeLogRecord({"msg": "task failed: error=%s", "args": ("a\x1b[2J\nb",)})
    assert daemon.EscapingFormatter().format(record) == r"task failed: error=a\x1b[2J\nb"
