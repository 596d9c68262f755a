"""Unresponsive nodes in virtual time: every call has a deadline, and log streams list missing nodes."""

import asyncio

import pytest

from swarmpy.manager import control as manager_control
from swarmpy.manager import logs as manager_logs
from swarmpy.manager.control import ManagerControl
from swarmpy.manager.dispatcher.notifier import SEND_TIMEOUT, AgentNotifier
from swarmpy.manager.dispatcher.session import Session
from swarmpy.manager.logs import LogBroker
from swarmpy.manager.store import Store
from swarmpy.model.errors import Ambiguous, Unavailable
from swarmpy.ports import (
    Body,
    LogQuery,
    NoQuorumError,
    Peer,
    ReadIndex,
    RemoteError,
    TaskLogFrame,
    TransportError,
)
from tests.manager.fakes import CountingEntropy, Pipe, pipe
from tests.manager.follower import COMMAND, DONE, FollowerLog, control_over
from tests.manager.unresponsive_nodes import FOREVER, READER, BlackHole, in_virtual_time, placed, stop_jobs


class StaleLeaderLog(FollowerLog):
    """A follower's log that never detects the loss of its leader."""

    answers = applies = True

    async def leader_read_index(self, *, timeout: float = 5.0) -> ReadIndex:
        if not self.answers:
            await asyncio.sleep(timeout)
            raise NoQuorumError("no answer")
        return await super().leader_read_index()

    async def wait_status(self, previous):  # type: ignore[no-untyped-def]
        await asyncio.sleep(FOREVER)

    async def wait_applied(self, index: int, *, timeout: float = 5.0) -> None:
        if not self.applies:
            await asyncio.sleep(timeout)
            raise NoQuorumError("cut off")


def stale_follower(transport: object, *, answers: bool = True, applies: bool = True) -> ManagerControl:
    store = Store()
    log = StaleLeaderLog(store)
    log.answers, log.applies = answers, applies
    return control_over(log, store, transport)


@pytest.mark.parametrize("call", ["read_state", "managers"])
def test_read_via_unresponsive_leader_times_out(call: str) -> None:
    async def read() -> None:
        with pytest.raises(Unavailable, match="does not have a leader"):
            await getattr(stale_follower(BlackHole(), answers=False), call)()

    assert in_virtual_time(read) <= manager_control.REQUEST_TIMEOUT


def test_write_via_unresponsive_leader_is_ambiguous() -> None:
    async def write() -> None:
        with pytest.raises(Ambiguous, match=r"outcome is unknown.*overloaded"):
            await stale_follower(BlackHole()).submit(COMMAND)

    assert in_virtual_time(write) <= manager_control.REQUEST_TIMEOUT


def test_read_on_lagging_follower_times_out() -> None:
    async def read() -> None:
        with pytest.raises(Unavailable, match="lags behind"):
            await stale_follower(BlackHole(), applies=False).read_state()

    assert in_virtual_time(read) <= manager_control.REQUEST_TIMEOUT


def test_committed_write_succeeds_despite_partition() -> None:
    class Wire:
        async def call(self, address: str, method: str, body: Body, *, timeout: float = 5.0) -> Body:
            return DONE

    async def write() -> None:
        assert (await stale_follower(Wire(), applies=False).submit(COMMAND)).id == "s"

    assert in_virtual_time(write) <= manager_control.REQUEST_TIMEOUT


# ------------------------------------------------------------ logs


async def gathered(broker: LogBroker, *nodes: str) -> list[TaskLogFrame]:
    tasks = tuple(f"t-{node}" for node in nodes)
    return [frame async for frames in broker.read(tasks, LogQuery()) for frame in frames]


def problems(frames: list[TaskLogFrame]) -> list[str]:
    return sorted(frame.problem for frame in frames if frame.problem)


def test_logs_via_unresponsive_leader_report_every_node() -> None:
    async def read() -> None:
        hole = BlackHole()
        broker = LogBroker(
            placed("a", "b"),
            CountingEntropy(),
            lambda: "m1:2377",
            lambda how, body: hole.call("m2", how, body),
            AgentNotifier(dict),
        )
        frames = await gathered(broker, "a", "b")
        assert problems(frames) == ["node a is not available", "node b is not available"]

    assert in_virtual_time(read) <= 2 * manager_logs.SUBSCRIBE_TIMEOUT


def test_logs_wait_for_the_next_leader() -> None:
    async def read() -> None:
        answers: list[Body | Exception] = [
            TransportError("gone"),
            RemoteError("NotLeader", "no"),
            {"missing": ["a"]},
            {},
        ]

        async def call(method: str, body: Body) -> Body:
            answer = answers.pop(0)
            if isinstance(answer, Exception):
                raise answer
            return answer

        frames = await gathered(
            LogBroker(placed("a"), CountingEntropy(), lambda: "m1:2377", call, AgentNotifier(dict)), "a"
        )
        assert problems(frames) == ["node a is not available"]
        assert len(answers) <= 1

    assert in_virtual_time(read) < 2


class BlockedPipe(Pipe):
    """A session to a dead host that has not been detected yet. Sends block."""

    async def send(self, body: Body) -> None:
        await asyncio.sleep(FOREVER)


def test_unresponsive_nodes_do_not_block_other_logs() -> None:
    async def read() -> None:
        store = placed("a", "b", "c", "d")
        held: dict[str, Session] = {}
        messenger = AgentNotifier(lambda: held)
        broker = LogBroker(
            store,
            CountingEntropy(),
            lambda: "m1:2377",
            lambda how, body: broker.serve_subscribe(READER, body),
            messenger,
        )
        far = {node: Peer(node, "worker", "c", "2") for node in "abcd"}
        near_end, leaders_end = pipe(far["d"], READER)
        held |= {node: Session(node, BlockedPipe(far[node]), 0.0) for node in "abc"}  # type: ignore[arg-type]
        held["d"] = Session("d", leaders_end, 0.0)  # type: ignore[arg-type]

        async def agent() -> None:
            asked = await near_end.recv()
            mine, readers = pipe(far["d"], READER)
            serving = asyncio.ensure_future(
                broker.serve_publish(readers, {"subscription": asked["subscription"]})
            )
            await mine.send({"batch": [{"task": "t-d", "stream": "stdout", "time": "", "data": b"hello\n"}]})
            await mine.send({"end": True})
            await mine.close()
            await serving

        working = asyncio.ensure_future(agent())
        frames = await gathered(broker, "a", "b", "c", "d")
        await working
        assert problems(frames) == [f"node {node} is not available" for node in "abc"]
        assert [frame.data for frame in frames if frame.data] == [b"hello\n"]
        await stop_jobs(broker._background)  # the unsubscribe
        await stop_jobs(messenger._in_flight)

    assert in_virtual_time(read) <= SEND_TIMEOUT + 1


@pytest.mark.parametrize("says_end", [True, False])
def test_truncated_log_stream_is_reported(says_end: bool) -> None:
    async def read() -> None:
        asked: asyncio.Queue[Body] = asyncio.Queue()

        async def call(method: str, body: Body) -> Body:
            if "subscription" in body:
                asked.put_nowait(body)
            return {"missing": []}

        broker = LogBroker(placed("a"), CountingEntropy(), lambda: "m1:2377", call, AgentNotifier(dict))
        reading = asyncio.ensure_future(gathered(broker, "a"))
        body = await asked.get()
        mine, readers = pipe(Peer("a", "worker", "c", "2"), READER)
        serving = asyncio.ensure_future(broker.serve_publish(readers, {"subscription": body["subscription"]}))
        await mine.send({"batch": [{"task": "t-a", "stream": "stdout", "time": "", "data": b"half"}]})
        if says_end:
            await mine.send({"end": True})
        await mine.close()
        frames = await reading
        await serving
        assert frames[0].data == b"half"
        assert problems(frames) == ([] if says_end else ["node a is not available"])

    assert in_virtual_time(read) < 2
