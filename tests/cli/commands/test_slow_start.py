"""Commands that start a manager or an agent outlast the timeout of other requests."""

import io

import pytest

from swarmpy.cli.commands.swarm import acme
from swarmpy.client.api import REQUEST_TIMEOUT, Client


@pytest.fixture(autouse=True)
def slow_machine(monkeypatch):
    """Make the start take twice the usual timeout, without waiting for it."""
    exchange = Client._exchange

    def slow(self, method, target, headers, body, timeout):
        starts = target.endswith(("/swarm/init", "/swarm/join", "/swarm/unlock"))
        if starts and timeout < 2 * REQUEST_TIMEOUT:
            raise TimeoutError
        return exchange(self, method, target, headers, body, timeout)

    monkeypatch.setattr(Client, "_exchange", slow)


def test_init_shows_the_unlock_key_and_sends_its_other_settings(daemon, swarmpy):
    daemon.cluster.active = False
    done = swarmpy("init", "--autolock", "--acme-agree")
    assert done.code == 0, done.err
    assert "SWMKEY-1-xyz" in done.out
    assert len(daemon.sent("POST", acme.PATH)) == 1


def test_join_succeeds(daemon, swarmpy):
    done = swarmpy("join", "--token", daemon.cluster.tokens["Worker"], "127.0.0.1:2377")
    assert done.code == 0, done.err


def test_unlock_succeeds(daemon, swarmpy, monkeypatch):
    monkeypatch.setattr(daemon.cluster, "info", lambda: {"Swarm": {"LocalNodeState": "locked"}})
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"SWMKEY-1-xyz\n")))
    done = swarmpy("swarm", "unlock")
    assert done.code == 0, done.err
