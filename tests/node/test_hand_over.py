"""How long a departing node waits for the leader to copy what only it stores."""

from itertools import chain, repeat
from types import SimpleNamespace

import pytest

from swarmpy.model.errors import FailedPrecondition
from swarmpy.node import hand_over as module
from swarmpy.ports import RemoteError, TransportError

COPYING, DONE = {"remaining": "only node w1 has the snapshots of data"}, {"remaining": ""}


async def ask(monkeypatch, *replies):
    """Return the last reply that the node saw. The leader repeats its final one."""
    monkeypatch.setattr(module, "POLL_INTERVAL", 0)
    remaining, seen = chain(replies, repeat(replies[-1])), []

    async def call(_method, _body, **_options):
        seen.append(next(remaining))
        if isinstance(seen[-1], Exception):
            raise seen[-1]
        return seen[-1]

    await module.hand_over(SimpleNamespace(call=call), "w1")
    return seen[-1]


async def test_it_outlasts_a_change_of_leader(monkeypatch):
    assert await ask(monkeypatch, COPYING, TransportError("lost"), RemoteError("NotLeader", ""), DONE) is DONE


@pytest.mark.parametrize(
    "error", [RemoteError("PermissionDenied", "node removed"), TransportError("no route")]
)
async def test_a_removed_node_and_one_without_a_leader_can_leave(monkeypatch, error):
    monkeypatch.setattr(module, "LEADER_TIMEOUT", 0.05)
    assert await ask(monkeypatch, error) is error


@pytest.mark.parametrize(
    ("reply", "message"),
    [
        (RemoteError("FailedPrecondition", "no room"), "no room"),
        (COPYING, "try again later"),
        (RemoteError("Internal", "failed"), "could not check"),
    ],
)
async def test_a_refusal_and_a_slow_copy_are_errors(monkeypatch, reply, message):
    monkeypatch.setattr(module, "TIMEOUT", -1)
    with pytest.raises(FailedPrecondition, match=message):
        await ask(monkeypatch, reply)
