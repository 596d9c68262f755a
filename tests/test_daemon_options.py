"""The daemon's options and log format."""

import logging
import socket

import pytest

from swarmpy import daemon
from swarmpy.api.metrics.endpoint import MetricsApi, MetricsListener
from swarmpy.plan.rules import Rules
from tests.api.fakes import FakeLocal


def test_engine_on_tcp_is_an_invalid_flag(capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as stopped:
        daemon.parser().parse_args(["--engine", "tcp://127.0.0.1:1"])
    assert stopped.value.code == 125
    assert "--engine: the Engine address must be unix:///PATH" in capsys.readouterr().err


def test_log_message_is_one_line_of_text() -> None:
    record = logging.makeLogRecord({"msg": "task failed: error=%s", "args": ("a\x1b[2J\nb",)})
    assert daemon.EscapingFormatter().format(record) == r"task failed: error=a\x1b[2J\nb"


@pytest.mark.parametrize("text", ["9324", "node:9324", "127.0.0.1:0", "127.0.0.1:65536", "::1:9324", ""])
def test_bad_metrics_address_is_an_invalid_flag(text: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as stopped:
        daemon.parser().parse_args(["--metrics-addr", text])
    assert stopped.value.code == 125
    assert "--metrics-addr: the address must be [IP]:PORT" in capsys.readouterr().err


async def test_busy_metrics_address_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    with socket.create_server(("127.0.0.1", 0)) as busy:
        address = f"127.0.0.1:{busy.getsockname()[1]}"
        assert not await daemon._start_metrics(MetricsListener(MetricsApi(FakeLocal(None), Rules)), address)
    assert f"cannot serve metrics on {address}: Address already in use; choose" in capsys.readouterr().err
