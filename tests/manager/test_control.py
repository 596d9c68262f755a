"""The control plane on a follower: read-index reads, forwarded writes and idempotent retries."""

import asyncio
from collections.abc import Callable

import pytest

from swarmpy.manager.control import ManagerControl
from swarmpy.manager.store import Store
from swarmpy.model.commands import AnyCommand, decode_command
from swarmpy.model.errors import AlreadyExists, Ambiguous, Unavailable
from swarmpy.ports import (
    Body,
    ManagersView,
    NoQuorumError,
    NotLeaderError,
    ReadIndex,
    RemoteError,
    TransportError,
)
from tests.manager.follower import COMMAND, DONE, FollowerLog, control_over


class ScriptedTransport:
    """A transport that responds to each call with the next of `answers`."""

    def __init__(self, *answers: Body | Exception) -> None:
        self.answers = list(answers)
        self.commands: list[AnyCommand] = []

    async def call(self, address: str, method: str, body: Body, *, timeout: float = 5.0) -> Body:
        assert address == "m2:2377"
        if "command" in body:
            self.commands.append(decode_command(body["command"]))
        answer = self.answers.pop(0) if len(self.answers) > 1 else self.answers[0]
        if isinstance(answer, Exception):
            raise answer
        return answer


def follower(transport: ScriptedTransport) -> ManagerControl:
    store = Store()
    return control_over(FollowerLog(store), store, transport)


async def test_read_waits_for_read_index_and_returns_managers() -> None:
    state, managers = await follower(ScriptedTransport({})).read_state_and_managers()
    assert state.version == 0
    assert managers == ManagersView("m2", frozenset({"m2", "m3"}))


@pytest.mark.parametrize(
    "trouble",
    [
        RemoteError("NotLeader", "this manager is not the leader", {"leader": ""}),
        RemoteError("Unavailable", "the leader is overloaded"),
        RemoteError("Ambiguous", "the leader changed"),
        TransportError("broken"),
    ],
)
async def test_write_is_retried_with_same_request_id(trouble: Exception) -> None:
    transport = ScriptedTransport(trouble, DONE)
    assert (await follower(transport).submit(COMMAND)).id == "s"
    assert len({command.request_id for command in transport.commands}) == 1
    assert len(transport.commands) == 2


async def test_permanent_error_is_not_retried() -> None:
    transport = ScriptedTransport(RemoteError("AlreadyExists", "name conflicts"), DONE)
    with pytest.raises(AlreadyExists, match="name conflicts"):
        await follower(transport).submit(COMMAND)
    assert len(transport.commands) == 1


async def quickly(monkeypatch: pytest.MonkeyPatch, call: Callable[[], object]) -> None:
    monkeypatch.setattr("swarmpy.manager.control.LEADER_WAIT_TIMEOUT", 0.2)
    async with asyncio.timeout(5):
        await call()  # type: ignore[misc]  # a coroutine function


@pytest.mark.parametrize("lost", [TransportError("broken"), RemoteError("Ambiguous", "the leader stopped")])
async def test_lost_response_is_reported_as_ambiguous(
    lost: Exception, monkeypatch: pytest.MonkeyPatch
) -> None:
    """This holds even if the last attempt fails with NotLeader."""
    control = follower(ScriptedTransport(lost, RemoteError("NotLeader", "this manager is not the leader")))
    with pytest.raises(Ambiguous, match="outcome is unknown"):
        await quickly(monkeypatch, lambda: control.submit(COMMAND))


async def test_read_without_leader_fails(monkeypatch: pytest.MonkeyPatch) -> None:
    class LostLog(FollowerLog):
        async def leader_read_index(self, *, timeout: float = 5.0) -> ReadIndex:
            raise NotLeaderError(None)

    control = follower(ScriptedTransport({}))
    control._log = LostLog(Store())
    with pytest.raises(Unavailable, match="does not have a leader"):
        await quickly(monkeypatch, control.read_state)


async def test_raft_log_failure_is_reported_immediately() -> None:
    """A failure such as a full disk needs an operator, so `info` must not retry for 10 s."""
    reason = "the log of this manager is stopped because its disk is full"

    class FailingLog(FollowerLog):
        async def wait_applied(self, index: int, *, timeout: float = 5.0) -> None:
            self.failure = reason
            raise NoQuorumError(reason)

    control = follower(ScriptedTransport({}))
    control._log = FailingLog(Store())
    async with asyncio.timeout(5):
        with pytest.raises(Unavailable, match="its disk is full"):
            await control.read_state()
