"""The refreshing output of `swarmpy stats`."""

import sys
from typing import Any

import pytest

from swarmpy.cli.commands.system import stats
from swarmpy.cli.main import main
from swarmpy.client.api import ApiError, Client

SAMPLE = {
    "task": "t" * 25, "service_name": "web", "node": "n" * 25, "node_name": "w\x1b1", "cpu_percent": 12.5,
    "cpu_limit": 0.25, "memory_bytes": 1 << 20, "memory_limit_bytes": 4 << 20, "network_rx_bytes": 2048,
    "network_tx_bytes": 0, "pids": 3,
}  # fmt: skip


@pytest.mark.parametrize("terminal", [True, False])
def test_refreshes_through_an_election_until_interrupted(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str], terminal: bool
) -> None:
    reply = {
        "tasks": [SAMPLE | {"slot": slot} for slot in range(12, 0, -1)],
        "missing": [{"error": "w2 is down"}],
    }
    replies = iter([reply, ApiError(503, "no leader"), reply, KeyboardInterrupt()])

    def get(_client: Client, path: str) -> Any:
        assert path == "/swarmpy/v1/stats?service=web&service=a%26b"
        if isinstance(result := next(replies), BaseException):
            raise result
        return result

    monkeypatch.setattr(Client, "get", get)
    monkeypatch.setattr(stats, "REFRESH_INTERVAL", 0)
    monkeypatch.setattr(sys.stdout, "isatty", lambda: terminal)
    monkeypatch.setenv("LINES", "10")
    assert main(["stats", "web", "a&b"]) == 130
    out, err = capsys.readouterr()
    assert (
        " ".join(out.splitlines()[2].split()[1:]) == r"web.2 w\x1b1 12.50% 25% 1MiB / 4MiB 25.00% 2KiB / 0B 3"
    )
    assert (out.count("\x1b[H"), out.count("(6 more"), out.count("web.12")) == (
        (3, 2, 0) if terminal else (0, 0, 2)
    )
    assert (err.count("w2 is down"), err.count("no leader")) == (2, 1)
