"""An `init` that misses the daemon's reply says what is left to do."""

import pytest

from swarmpy.client.api import Client

ENDINGS = [(KeyboardInterrupt, 130), (TimeoutError, 1), (ConnectionResetError, 1)]


@pytest.fixture
def lose_reply(daemon, monkeypatch):
    """Let the daemon create the cluster, and end the request with an exception."""
    daemon.cluster.active = False
    exchange = Client._exchange

    def install(exception):
        def lossy(self, method, target, *rest):
            reply = exchange(self, method, target, *rest)
            if target.endswith("/swarm/init"):
                raise exception
            return reply

        monkeypatch.setattr(Client, "_exchange", lossy)

    return install


@pytest.mark.parametrize(("exception", "code"), ENDINGS)
def test_unlock_key_and_unsent_flags_are_named(swarmpy, lose_reply, exception, code):
    lose_reply(exception)
    done = swarmpy("init", "--autolock", "--acme-agree", "--api-port", "2376")
    assert done.code == code
    assert "`swarmpy swarm unlock-key`" in done.err
    assert "`swarmpy swarm update`: --acme-agree, --api-port\n" in done.err


@pytest.mark.parametrize(("exception", "code"), ENDINGS)
def test_plain_init_has_nothing_left_to_do(swarmpy, lose_reply, exception, code):
    lose_reply(exception)
    done = swarmpy("init")
    assert (done.code, len(done.err.strip().splitlines())) == (code, 1)


def test_refused_init_gives_no_advice(daemon, swarmpy):
    done = swarmpy("init", "--autolock", "--acme-agree")
    assert done.code == 1
    assert "If the cluster" not in done.err
