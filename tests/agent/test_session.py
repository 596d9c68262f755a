"""The agent's end of its session: finding the leader, being sure that what it says arrives, leaving."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from swarmpy.agent.session import PASSING, UNDER_WAY, Session
from swarmpy.model import messages as m
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Description, TaskStatus
from swarmpy.model.timestamps import instant
from swarmpy.ports import Body, LogFrame, LogQuery, Peer, RefusedError, WireError
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.runtime.clock import SimEntropy
from swarmpy.sim.runtime.network import Conditions
from tests.agent.rig import HOSTS, Rig, task


async def settled(rig: Rig) -> None:
    await rig.leader.assign(task("t1"))
    await rig.boot()
    await rig.reaches("t1", "running")


# ------------------------------------------------------------ finding the leader


def test_a_follower_points_to_the_leader() -> None:
    rig = Rig()

    async def scenario() -> None:
        rig.leader.refusal = RefusedError("NotLeader", "not the leader", {"leader": rig.second.address})
        await rig.second.assign(task("t1"))
        await rig.boot()
        await rig.until(lambda: rig.second.state("t1") == "running")

    rig.run(scenario)


def test_two_managers_that_point_at_each_other_are_asked_with_pauses() -> None:
    rig = Rig()

    async def scenario() -> None:
        asked: list[float] = []

        async def serve(leader: object, other: str) -> None:
            asked.append(rig.loop.time())
            raise RefusedError("NotLeader", "not the leader", {"leader": other})

        rig.leader.wire.on_channel("session", lambda channel, hello: serve(rig.leader, rig.second.address))
        rig.second.wire.on_channel("session", lambda channel, hello: serve(rig.second, rig.leader.address))
        await rig.boot()
        await asyncio.sleep(60)
        assert 20 < len(asked) < 200

    rig.run(scenario)


def test_a_silent_leader_is_left_for_another() -> None:
    rig = Rig()

    async def scenario() -> None:
        rig.leader.managers = (m.Manager("m1", rig.leader.address), m.Manager("m2", rig.second.address))
        await settled(rig)
        rig.leader.mute = True
        await rig.second.assign(task("t1"))
        await rig.until(lambda: rig.second.state("t1") == "running", 30)
        assert len(rig.dockerd.starts) == 1

    rig.run(scenario)


def test_managers_outlive_a_restart_of_the_agent() -> None:
    """The manager that it joined through is gone; the others were learned, and remembered."""
    rig = Rig()

    async def scenario() -> None:
        rig.leader.managers = (m.Manager("m2", rig.second.address),)
        await settled(rig)
        await asyncio.sleep(1)
        rig.crash()
        await rig.leader.wire.stop()
        await rig.second.assign(task("t1"))
        await rig.boot()
        await rig.until(lambda: rig.second.state("t1") == "running")

    rig.run(scenario)


def test_an_empty_list_of_managers_forgets_none() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(m.Cluster(node_role="worker", managers=()))
        await asyncio.sleep(1)
        assert rig.agent.managers == [("m1", rig.leader.address)]
        rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.until(lambda: len(rig.leader.hellos) == 2)

    rig.run(scenario)


def test_a_cluster_message_brings_new_managers() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(m.Cluster(node_role="worker", managers=(m.Manager("m2", rig.second.address),)))
        await asyncio.sleep(1)
        await rig.leader.wire.stop()
        await rig.until(lambda: len(rig.second.hellos) == 1)

    rig.run(scenario)


# ------------------------------------------------------------ assignments


def test_a_gap_in_the_numbers_means_a_fresh_session() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.want["t2"] = task("t2")
        await rig.leader.send(m.Assignments(seq=rig.leader.seq + 2, full=False, tasks=(task("t3"),)))
        await rig.reaches("t2", "running")
        assert len(rig.leader.hellos) == 2
        await asyncio.sleep(10)
        assert rig.of("t3") == [], "what came after a gap is not taken over"

    rig.run(scenario)


def test_an_assignment_that_comes_twice_means_a_fresh_session() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(m.Assignments(seq=rig.leader.seq, full=True, tasks=()))
        await rig.until(lambda: len(rig.leader.hellos) == 2)
        await asyncio.sleep(10)
        assert rig.running() == {"t1"}

    rig.run(scenario)


def test_assignments_in_parts_are_one() -> None:
    """Else a node that comes back would end what the first part does not name. A part of an earlier session is
    not added to what the next one says."""
    rig = Rig()

    async def scenario() -> None:
        rig.leader.want["t2"] = task("t2")
        await settled(rig)
        await rig.reaches("t2", "running")
        seq = rig.leader.seq
        await rig.leader.send(m.Assignments(seq=seq + 1, full=True, tasks=(task("t1"),), more=True))
        await asyncio.sleep(10)
        assert rig.running() == {"t1", "t2"}
        await rig.leader.send(m.Assignments(seq=seq + 2, full=True, tasks=(task("t2"), task("t3"))))
        await rig.reaches("t3", "running")
        await asyncio.sleep(10)
        assert rig.running() == {"t1", "t2", "t3"}
        await rig.leader.send(m.Assignments(seq=seq + 3, full=False, tasks=(task("t4"),), more=True))
        assert rig.leader.channel is not None
        await rig.leader.channel.close()
        rig.leader.want["t3"] = task("t3")
        await rig.until(lambda: len(rig.leader.hellos) == 2)
        await asyncio.sleep(10)
        assert rig.running() == {"t1", "t2", "t3"}

    rig.run(scenario)


def test_a_message_that_is_none_ends_the_session_and_not_the_agent() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        assert rig.leader.channel is not None
        await rig.leader.channel.send({"type": "assignments", "seq": "two"})
        await rig.until(lambda: len(rig.leader.hellos) == 2)
        await rig.leader.assign(task("t2"))
        await rig.reaches("t2", "running")

    rig.run(scenario)


# ------------------------------------------------------------ statuses


def test_states_that_nobody_waits_for_are_told_together() -> None:
    """Each message is a write of the managers' log; RUNNING is told at once."""
    rig = Rig()

    async def scenario() -> None:
        await rig.leader.assign(*(task(f"t{number}") for number in range(5)))
        await rig.boot()
        await rig.until(lambda: len(rig.running()) == 5)
        await asyncio.sleep(5)
        told = [{status.state for _, status in batch.items} for batch in rig.leader.batches if batch.items]
        passing = [states for states in told if states <= PASSING]
        assert len(passing) <= 2, told
        assert all(rig.leader.state(f"t{number}") == "running" for number in range(5))

    rig.run(scenario)


def test_statuses_are_sent_until_they_are_acknowledged() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.acknowledging = False
        rig.dockerd.finish(rig.of("t1")[0], 3)
        await asyncio.sleep(1)
        sent = len(rig.leader.batches)
        await asyncio.sleep(30)
        assert len(rig.leader.batches) == sent, "on one session a status is sent once"
        assert rig.leader.state("t1") == "running"
        rig.net.reset(HOSTS[0], "10.0.0.9")
        rig.leader.acknowledging = True
        await rig.reaches("t1", "failed", 5)

    rig.run(scenario)


def test_a_status_survives_the_crash_of_the_agent_before_its_acknowledgement() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.acknowledging = False
        rig.dockerd.finish(rig.of("t1")[0], 3)
        await asyncio.sleep(1)
        rig.crash()
        rig.dockerd.delete(rig.of("t1")[0].id)
        rig.leader.acknowledging = True
        await rig.boot()
        status = await rig.reaches("t1", "failed", 10)
        assert "non-zero exit (3)" in status.err, "it is remembered, though its container is gone"

    rig.run(scenario)


@pytest.mark.parametrize("number", [0, -1, 10_000])
def test_acknowledgements_of_nothing_are_harmless(number: int) -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.acknowledging = False
        rig.dockerd.finish(rig.of("t1")[0], 3)
        await asyncio.sleep(1)
        await rig.leader.send(m.Acknowledged(number=number))
        await rig.leader.send(m.Acknowledged(number=rig.leader.batches[0].number))
        await asyncio.sleep(1)
        rig.leader.acknowledging = True
        rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.reaches("t1", "failed", 5)

    rig.run(scenario)


def test_statuses_are_gathered_while_the_leader_is_slow() -> None:
    rig = Rig()

    async def scenario() -> None:
        await rig.leader.assign(*(task(f"t{number}") for number in range(20)))
        await rig.boot()
        await rig.until(lambda: all(rig.leader.state(f"t{number}") == "running" for number in range(20)))
        rig.leader.acknowledging, before = False, len(rig.leader.batches)
        for number in range(20):
            rig.dockerd.finish(rig.of(f"t{number}")[0], 3)
            await asyncio.sleep(0.5)
        held = rig.leader.batches[before:]
        assert len(held) == UNDER_WAY
        rig.leader.acknowledging = True
        await rig.leader.send(m.Acknowledged(number=held[0].number))
        await asyncio.sleep(1)
        assert sum(len(one.items) for one in rig.leader.batches[before:]) == 20

    rig.run(scenario)


def test_what_the_kernel_followed_counts_for_the_session_in_which_it_was_told() -> None:
    """Between two sessions the agent's network goes on saying how far it is, by the numbers of the earlier one."""
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.mute = True  # it takes the next session, and has not welcomed the node yet
        rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.until(lambda: len(rig.leader.hellos) == 2)
        session = rig.agent._session
        session.applied(300)
        assert session._applied == 0

    rig.run(scenario)


def test_statuses_of_many_tasks_go_together() -> None:
    rig = Rig()

    async def scenario() -> None:
        await rig.leader.assign(*(task(f"t{number}", image="missing:1") for number in range(50)))
        await rig.boot()
        await rig.until(lambda: all(rig.leader.state(f"t{number}") == "rejected" for number in range(50)))
        assert len(rig.leader.batches) < 60
        assert max(len(batch.items) for batch in rig.leader.batches) >= 40

    rig.run(scenario)


def test_a_slow_network_orders_and_loses_nothing() -> None:
    rig = Rig()

    async def scenario() -> None:
        rig.net.usual = Conditions(latency=(0.01, 0.6), loss=0.2)
        await rig.leader.assign(task("t1"), task("t2", image="crash:1"))
        await rig.boot()
        await rig.reaches("t1", "running")
        await rig.reaches("t2", "failed")
        order = [TaskState[state.upper()] for state in rig.leader.history["t2"]]
        assert order == sorted(order)

    rig.run(scenario)


class Picky:
    """A channel that refuses to carry statuses, as a real one does whose message would be too large."""

    peer = Peer("m1", "manager", "c", "1")

    def __init__(self) -> None:
        self.inbox: asyncio.Queue[Body | None] = asyncio.Queue()
        self.inbox.put_nowait(m.to_body(m.Welcome(beat_seconds=1.0, node_role="worker", managers=())))
        self.closed = False

    async def send(self, body: Body) -> None:
        if body["type"] == "statuses":
            raise WireError("the message is too large")
        self.inbox.put_nowait(m.to_body(m.Acknowledged(number=0)))

    async def recv(self) -> Body:
        body = await self.inbox.get()
        if body is None:
            raise WireError("closed")
        return body

    async def close(self) -> None:
        self.closed = True
        self.inbox.put_nowait(None)


def test_a_session_that_cannot_report_does_not_go_on_beating() -> None:
    rig = Rig()

    async def scenario() -> None:
        opened: list[Picky] = []

        class OneWire:
            async def open(self, *args: object, **more: object) -> Picky:
                opened.append(Picky())
                return opened[-1]

        session = Session(
            "n1", OneWire(), SimEntropy("s"), [("m1", "10.0.0.1:2377")], str, Description,  # type: ignore[arg-type]  # what the session uses of it
            lambda message: None, lambda: [("t1", TaskStatus(state=TaskState.RUNNING))],
        )  # fmt: skip
        running = asyncio.create_task(session.run())
        await asyncio.sleep(10)
        assert opened[0].closed
        assert len(opened) > 1
        running.cancel()

    rig.run(scenario)


# ------------------------------------------------------------ leaving


@pytest.mark.parametrize("how", ["goodbye", "revoked"])
def test_a_removed_node_is_told_once(how: str) -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        if how == "goodbye":
            await rig.leader.send(m.Goodbye(reason="the node was removed", removed=True))
        else:
            rig.leader.refusal = RefusedError("PermissionDenied", "revoked", {"reason": "revoked"})
            rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.until(lambda: rig.removed == [1], 10)
        hellos = len(rig.leader.hellos)
        await asyncio.sleep(30)
        assert rig.removed == [1]
        assert len(rig.leader.hellos) == hellos
        assert rig.running() == {"t1"}, "whether containers go is for the node to say"

    rig.run(scenario)


def test_a_leader_that_does_not_know_this_node_ends_nothing() -> None:
    """It may be of a cluster that was begun anew without it."""
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.refusal = RefusedError("NotFound", "nobody knows n1")
        rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.until(lambda: rig.agent.unknown == "nobody knows n1", 10)
        rig.leader.refusal = None
        await rig.until(lambda: not rig.agent.unknown, 10)
        assert rig.removed == []
        assert rig.running() == {"t1"}

    rig.run(scenario)


def test_a_plain_goodbye_means_come_back() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(m.Goodbye(reason="the leader stops"))
        await rig.until(lambda: len(rig.leader.hellos) == 2, 5)
        assert rig.removed == []

    rig.run(scenario)


def test_other_refusals_are_not_a_removal() -> None:
    rig = Rig()

    async def scenario() -> None:
        for code in ("Unavailable", "PermissionDenied", "Internal"):
            rig.leader.refusal = RefusedError(code, "not now")
            if not rig.lives:
                await rig.boot()
            await asyncio.sleep(10)
        assert rig.removed == []
        rig.leader.refusal = None
        await rig.until(lambda: len(rig.leader.hellos) == 1, 5)

    rig.run(scenario)


def test_a_new_description_is_told() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        heard: list[m.Up] = []
        rig.net.tap = lambda source, target, body: (
            heard.append(body) if body.get("type") == "describe" else None
        )
        rig.dockerd.memory = 1 << 30
        await asyncio.sleep(45)
        (body,) = heard
        assert m.up_from(body).description.memory_bytes == 1 << 30  # type: ignore[union-attr,arg-type]  # a Describe

    rig.run(scenario)


def test_an_engine_that_was_asked_just_now_is_not_waited_for() -> None:
    rig = Rig()

    async def scenario() -> None:
        rig.dockerd.hang()
        await rig.boot({"Name": "asked", "OSType": "linux", "MemTotal": 1 << 30})
        await rig.until(lambda: rig.leader.hellos, 1.0)
        said = rig.leader.hellos[0].description
        assert (said.hostname, said.os, said.memory_bytes) == ("asked", "linux", 1 << 30)

    rig.run(scenario)


def troubles(rig: Rig) -> list[str]:
    """What the node says of its Engine from now on, each time that it describes itself."""
    heard: list[str] = []
    rig.net.tap = lambda source, target, body: (
        heard.append(body["description"]["trouble"]) if body.get("type") == "describe" else None
    )
    return heard


@pytest.mark.parametrize("trouble", ["dies", "hangs"])
def test_a_node_whose_engine_went_says_so_until_it_is_back(trouble: str) -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        heard = troubles(rig)
        rig.dockerd.die() if trouble == "dies" else rig.dockerd.hang()
        await rig.until(lambda: len(heard) == 1, 30)
        assert ("does not answer" if trouble == "dies" else "has not answered for 15 seconds") in heard[0]
        rig.dockerd.revive() if trouble == "dies" else rig.dockerd.unhang()
        await rig.until(lambda: len(heard) == 2, 20)
        assert heard[1] == ""

    rig.run(scenario)


def test_an_engine_that_tells_what_it_is_but_not_what_it_runs_is_in_trouble_all_the_same() -> None:
    """One container that is stuck in it is enough for that."""
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        heard = troubles(rig)
        rig.stuck = asyncio.Event()
        await rig.until(lambda: len(heard) == 1, 30)
        rig.dockerd.memory += 1 << 20  # news that are to be told, of another kind
        await rig.until(lambda: len(heard) == 2, 60)
        assert heard[1] == heard[0] != ""
        rig.stuck.set()
        await rig.until(lambda: heard[-1] == "", 20)

    rig.run(scenario)


# ------------------------------------------------------------ logs


def wanted(rig: Rig, number: str, *tasks: str, **more: bool) -> m.LogsWanted:
    return m.LogsWanted(subscription=number, address=rig.leader.address, tasks=tasks, **more)  # type: ignore[arg-type]  # flags


def test_logs_are_sent_and_ended() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(wanted(rig, "s1", "t1", "unknown"))
        await rig.until(lambda: {"end": True} in rig.leader.logs, 5)
        assert rig.leader.logs[0] == {"subscription": "s1"}
        lines = [body["data"] for body in rig.leader.logs if "data" in body]
        assert lines == [b"hello from web.1.t1\n"]

    rig.run(scenario)


def test_logs_of_a_node_whose_engine_is_away_say_so() -> None:
    """They were empty, as if the container had printed nothing."""
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        rig.dockerd.die()
        await asyncio.sleep(1)
        await rig.leader.send(wanted(rig, "s1", "t1"))
        await rig.until(lambda: {"end": True} in rig.leader.logs)
        assert [str(one["problem"]) for one in rig.leader.logs if "problem" in one] == [
            "the output of task t1 cannot be read: the container engine of w1 does not answer"
        ]

    rig.run(scenario)


def test_followed_logs_end_with_the_container_and_with_the_reader() -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(wanted(rig, "s1", "t1", follow=True))
        await rig.leader.send(wanted(rig, "s1", "t1", follow=True))
        await rig.leader.send(wanted(rig, "s2", "t1", follow=True))
        await rig.until(lambda: len([body for body in rig.leader.logs if "data" in body]) == 2, 5)
        assert {"end": True} not in rig.leader.logs
        await rig.leader.send(m.LogsDone(subscription="s1"))
        await rig.leader.send(m.LogsDone(subscription="never"))
        await rig.until(lambda: list(rig.agent._logs._running) == ["s2"], 5)
        rig.dockerd.finish(rig.of("t1")[0], 0)
        await rig.until(lambda: {"end": True} in rig.leader.logs, 5)
        assert rig.agent._logs._running == {}

    rig.run(scenario)


def test_output_without_a_time_does_not_begin_the_log_anew(monkeypatch: pytest.MonkeyPatch) -> None:
    """What the Engine says of a terminal's damaged log has none: all of it was sent again every second."""
    rig = Rig()
    asked: list[int] = []

    async def logs(_self: SimEngine, _container: str, query: LogQuery) -> AsyncIterator[LogFrame]:
        asked.append(query.since)
        if not query.since:
            yield LogFrame("stdout", b"one\n", "2026-01-01T00:00:00Z")
        yield LogFrame("stdout", b"grabbing logs: it is damaged\n", "Error")

    monkeypatch.setattr(SimEngine, "logs", logs)

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(wanted(rig, "s1", "t1", follow=True))
        await rig.until(lambda: len(asked) == 3, 10)
        assert asked == [0, *[instant("2026-01-01T00:00:00Z") + 1] * 2]

    rig.run(scenario)


@pytest.mark.parametrize("trouble", ["engine", "reader", "address"])
def test_logs_that_break_leave_nothing(trouble: str) -> None:
    rig = Rig()

    async def scenario() -> None:
        await settled(rig)
        if trouble == "address":
            await rig.leader.send(
                m.LogsWanted(subscription="s1", address="10.0.0.1:1", tasks=("t1",), follow=True)
            )
            await asyncio.sleep(0.1)
        else:
            await rig.leader.send(wanted(rig, "s1", "t1", follow=True))
            await rig.until(lambda: len(rig.leader.logs) == 2, 5)
        if trouble == "engine":  # nothing is told twice once it is back
            rig.dockerd.die()
            await asyncio.sleep(2)
            rig.dockerd.revive()
            rig.dockerd.containers[rig.of("t1")[0].id].print(rig.clock.now(), "stdout", "one more")
            await rig.until(lambda: len(rig.leader.logs) == 3, 20)
        if trouble != "address":
            rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.until(lambda: rig.agent._logs._running == {}, 10)
        await rig.leader.assign(task("t2"))
        await rig.reaches("t2", "running")

    rig.run(scenario)
