"""The agent's session: leader discovery, status delivery, leaving and logs."""

import asyncio
from collections.abc import AsyncIterator

import pytest

from swarmpy.agent.session import MAX_UNACKED_BATCHES, TRANSIENT_STATES, Session
from swarmpy.model import messages as m
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import NodeDescription, TaskStatus
from swarmpy.model.syntax.timestamps import parse_timestamp
from swarmpy.ports import Body, LogFrame, LogQuery, Peer, RemoteError, TransportError
from swarmpy.sim.fakes.engine import SimEngine
from swarmpy.sim.runtime.clock import SimEntropy
from swarmpy.sim.runtime.network import LinkConditions
from tests.agent.rig import HOSTS, AgentRig, make_task


async def settled(rig: AgentRig) -> None:
    await rig.leader.assign(make_task("t1"))
    await rig.boot()
    await rig.wait_for_state("t1", "running")


# ------------------------------------------------------------ finding the leader


def test_follower_redirects_to_leader() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.leader.error = RemoteError("NotLeader", "not the leader", {"leader": rig.second_manager.address})
        await rig.second_manager.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_until(lambda: rig.second_manager.state("t1") == "running")

    rig.run(scenario)


def test_redirect_loop_backs_off() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        asked: list[float] = []

        async def serve(leader: object, other: str) -> None:
            asked.append(rig.loop.time())
            raise RemoteError("NotLeader", "not the leader", {"leader": other})

        rig.leader.transport.on_channel(
            "session", lambda channel, hello: serve(rig.leader, rig.second_manager.address)
        )
        rig.second_manager.transport.on_channel(
            "session", lambda channel, hello: serve(rig.second_manager, rig.leader.address)
        )
        await rig.boot()
        await asyncio.sleep(60)
        assert 20 < len(asked) < 200

    rig.run(scenario)


def test_unresponsive_leader_is_abandoned_even_if_no_successor_answers_queries() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.leader.managers = (
            m.ManagerPeer("m1", rig.leader.address),
            m.ManagerPeer("m2", rig.second_manager.address),
        )
        await settled(rig)
        rig.leader.unresponsive = True
        await rig.second_manager.assign(make_task("t1"))
        await rig.wait_until(lambda: rig.second_manager.state("t1") == "running", 200)
        assert len(rig.dockerd.starts) == 1

    rig.run(scenario)


def test_manager_list_survives_restart() -> None:
    """The manager that the node joined through is gone; the others come from the journal."""
    rig = AgentRig()

    async def scenario() -> None:
        rig.leader.managers = (m.ManagerPeer("m2", rig.second_manager.address),)
        await settled(rig)
        await asyncio.sleep(1)
        rig.crash()
        await rig.leader.transport.stop()
        await rig.second_manager.assign(make_task("t1"))
        await rig.boot()
        await rig.wait_until(lambda: rig.second_manager.state("t1") == "running")

    rig.run(scenario)


def test_empty_manager_list_is_ignored() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(m.ClusterUpdate(node_role="worker", managers=()))
        await asyncio.sleep(1)
        assert rig.agent.managers == [("m1", rig.leader.address)]
        rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.wait_until(lambda: len(rig.leader.hellos) == 2)

    rig.run(scenario)


def test_cluster_update_adds_managers() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(
            m.ClusterUpdate(node_role="worker", managers=(m.ManagerPeer("m2", rig.second_manager.address),))
        )
        await asyncio.sleep(1)
        await rig.leader.transport.stop()
        await rig.wait_until(lambda: len(rig.second_manager.hellos) == 1)

    rig.run(scenario)


# ------------------------------------------------------------ assignments


def test_sequence_gap_restarts_session() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.assignments["t2"] = make_task("t2")
        await rig.leader.send(m.Assignments(seq=rig.leader.seq + 2, full=False, tasks=(make_task("t3"),)))
        await rig.wait_for_state("t2", "running")
        assert len(rig.leader.hellos) == 2
        await asyncio.sleep(10)
        assert rig.containers_of("t3") == [], "what came after a gap is not taken over"

    rig.run(scenario)


def test_duplicate_assignment_restarts_session() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(m.Assignments(seq=rig.leader.seq, full=True, tasks=()))
        await rig.wait_until(lambda: len(rig.leader.hellos) == 2)
        await asyncio.sleep(10)
        assert rig.running() == {"t1"}

    rig.run(scenario)


def test_split_assignment_is_applied_atomically() -> None:
    """Otherwise a returning node would stop the tasks missing from the first part. Parts from an earlier
    session are discarded.
    """
    rig = AgentRig()

    async def scenario() -> None:
        rig.leader.assignments["t2"] = make_task("t2")
        await settled(rig)
        await rig.wait_for_state("t2", "running")
        seq = rig.leader.seq
        await rig.leader.send(m.Assignments(seq=seq + 1, full=True, tasks=(make_task("t1"),), more=True))
        await asyncio.sleep(10)
        assert rig.running() == {"t1", "t2"}
        await rig.leader.send(m.Assignments(seq=seq + 2, full=True, tasks=(make_task("t2"), make_task("t3"))))
        await rig.wait_for_state("t3", "running")
        await asyncio.sleep(10)
        assert rig.running() == {"t1", "t2", "t3"}
        await rig.leader.send(m.Assignments(seq=seq + 3, full=False, tasks=(make_task("t4"),), more=True))
        assert rig.leader.channel is not None
        await rig.leader.channel.close()
        rig.leader.assignments["t3"] = make_task("t3")
        await rig.wait_until(lambda: len(rig.leader.hellos) == 2)
        await asyncio.sleep(10)
        assert rig.running() == {"t1", "t2", "t3"}

    rig.run(scenario)


def test_malformed_message_ends_only_session() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        assert rig.leader.channel is not None
        await rig.leader.channel.send({"type": "assignments", "seq": "two"})
        await rig.wait_until(lambda: len(rig.leader.hellos) == 2)
        await rig.leader.assign(make_task("t2"))
        await rig.wait_for_state("t2", "running")

    rig.run(scenario)


# ------------------------------------------------------------ statuses


def test_transient_states_are_batched() -> None:
    """Each message costs a Raft log write. RUNNING is reported at once."""
    rig = AgentRig()

    async def scenario() -> None:
        await rig.leader.assign(*(make_task(f"t{number}") for number in range(5)))
        await rig.boot()
        await rig.wait_until(lambda: len(rig.running()) == 5)
        await asyncio.sleep(5)
        told = [{status.state for _, status in batch.items} for batch in rig.leader.batches if batch.items]
        passing = [states for states in told if states <= TRANSIENT_STATES]
        assert len(passing) <= 2, told
        assert all(rig.leader.state(f"t{number}") == "running" for number in range(5))

    rig.run(scenario)


def test_statuses_are_resent_until_acknowledged() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.acknowledging = False
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 3)
        await asyncio.sleep(1)
        sent = len(rig.leader.batches)
        await asyncio.sleep(30)
        assert len(rig.leader.batches) == sent, "on one session a status is sent once"
        assert rig.leader.state("t1") == "running"
        rig.net.reset(HOSTS[0], "10.0.0.9")
        rig.leader.acknowledging = True
        await rig.wait_for_state("t1", "failed", 5)

    rig.run(scenario)


def test_status_is_sent_again_for_a_task_that_is_assigned_again() -> None:
    """A restored leader may schedule a task that was pending in its backup, and has since run and failed."""
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 3)
        await rig.wait_for_state("t1", "failed", 5)
        del rig.leader.statuses["t1"]
        await rig.leader.unassign("t1")
        await rig.leader.assign(make_task("t1"))
        await rig.wait_for_state("t1", "failed", 5)

    rig.run(scenario)


def test_unacknowledged_status_survives_crash() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.acknowledging = False
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 3)
        await asyncio.sleep(1)
        rig.crash()
        rig.dockerd.delete(rig.containers_of("t1")[0].id)
        rig.leader.acknowledging = True
        await rig.boot()
        status = await rig.wait_for_state("t1", "failed", 10)
        assert "non-zero exit (3)" in status.err, "it is remembered, though its container is gone"

    rig.run(scenario)


@pytest.mark.parametrize("number", [0, -1, 10_000])
def test_unknown_ack_is_ignored(number: int) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.acknowledging = False
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 3)
        await asyncio.sleep(1)
        await rig.leader.send(m.StatusAck(number=number))
        await rig.leader.send(m.StatusAck(number=rig.leader.batches[0].number))
        await asyncio.sleep(1)
        rig.leader.acknowledging = True
        rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.wait_for_state("t1", "failed", 5)

    rig.run(scenario)


def test_statuses_accumulate_while_leader_is_slow() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.leader.assign(*(make_task(f"t{number}") for number in range(20)))
        await rig.boot()
        await rig.wait_until(lambda: all(rig.leader.state(f"t{number}") == "running" for number in range(20)))
        rig.leader.acknowledging, before = False, len(rig.leader.batches)
        for number in range(20):
            rig.dockerd.exit_container(rig.containers_of(f"t{number}")[0], 3)
            await asyncio.sleep(0.5)
        held = rig.leader.batches[before:]
        assert len(held) == MAX_UNACKED_BATCHES
        rig.leader.acknowledging = True
        await rig.leader.send(m.StatusAck(number=held[0].number))
        await asyncio.sleep(1)
        assert sum(len(item.items) for item in rig.leader.batches[before:]) == 20

    rig.run(scenario)


def test_applied_seq_is_scoped_to_session() -> None:
    """Between sessions, the reconciler keeps reporting the previous session's sequence numbers."""
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.unresponsive = True  # it accepts the next session but sends no Welcome
        rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.wait_until(lambda: len(rig.leader.hellos) == 2)
        session = rig.agent._session
        session.report_applied(300)
        assert session._applied.seq == 0

    rig.run(scenario)


def test_statuses_of_many_tasks_are_batched() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await rig.leader.assign(*(make_task(f"t{number}", image="missing:1") for number in range(50)))
        await rig.boot()
        await rig.wait_until(
            lambda: all(rig.leader.state(f"t{number}") == "rejected" for number in range(50))
        )
        assert len(rig.leader.batches) < 60
        assert max(len(batch.items) for batch in rig.leader.batches) >= 40

    rig.run(scenario)


def test_slow_network_preserves_order_and_loses_nothing() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.net.default_conditions = LinkConditions(latency=(0.01, 0.6), loss=0.2)
        await rig.leader.assign(make_task("t1"), make_task("t2", image="crash:1"))
        await rig.boot()
        await rig.wait_for_state("t1", "running")
        await rig.wait_for_state("t2", "failed")
        order = [TaskState[state.upper()] for state in rig.leader.history["t2"]]
        assert order == sorted(order)

    rig.run(scenario)


class RejectingChannel:
    """A channel that rejects status batches, as a real one does when a message is too large."""

    peer = Peer("m1", "manager", "c", "1")

    def __init__(self) -> None:
        self.inbox: asyncio.Queue[Body | None] = asyncio.Queue()
        self.inbox.put_nowait(m.to_body(m.Welcome(heartbeat_seconds=1.0, node_role="worker", managers=())))
        self.closed = False

    async def send(self, body: Body) -> None:
        if body["type"] == "statuses":
            raise TransportError("the message is too large")
        self.inbox.put_nowait(m.to_body(m.StatusAck(number=0)))

    async def recv(self) -> Body:
        body = await self.inbox.get()
        if body is None:
            raise TransportError("closed")
        return body

    async def close(self) -> None:
        self.closed = True
        self.inbox.put_nowait(None)


def test_heartbeats_stop_when_reporting_fails() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        opened: list[RejectingChannel] = []

        class OneWire:
            async def open(self, *args: object, **more: object) -> RejectingChannel:
                opened.append(RejectingChannel())
                return opened[-1]

        session = Session(
            "n1", OneWire(), SimEntropy("s"), [("m1", "10.0.0.1:2377")], str, NodeDescription,  # type: ignore[arg-type]  # partial fake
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
def test_removal_is_signalled_once(how: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        if how == "goodbye":
            await rig.leader.send(m.Goodbye(reason="the node was removed", removed=True))
        else:
            rig.leader.error = RemoteError("PermissionDenied", "revoked", {"reason": "revoked"})
            rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.wait_until(lambda: rig.removed == [1], 10)
        hellos = len(rig.leader.hellos)
        await asyncio.sleep(30)
        assert rig.removed == [1]
        assert len(rig.leader.hellos) == hellos
        assert rig.running() == {"t1"}, "whether containers go is for the node to say"

    rig.run(scenario)


def test_unknown_node_error_stops_nothing() -> None:
    """The leader may belong to a cluster that was re-created without this node."""
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        rig.leader.error = RemoteError("NotFound", "nobody knows n1")
        rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.wait_until(lambda: rig.agent.unknown_node_error == "nobody knows n1", 10)
        rig.leader.error = None
        await rig.wait_until(lambda: not rig.agent.unknown_node_error, 10)
        assert rig.removed == []
        assert rig.running() == {"t1"}

    rig.run(scenario)


def test_plain_goodbye_reconnects() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(m.Goodbye(reason="the leader stops"))
        await rig.wait_until(lambda: len(rig.leader.hellos) == 2, 5)
        assert rig.removed == []

    rig.run(scenario)


def test_other_errors_are_not_removal() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        for code in ("Unavailable", "PermissionDenied", "Internal"):
            rig.leader.error = RemoteError(code, "not now")
            if not rig.boot_count:
                await rig.boot()
            await asyncio.sleep(10)
        assert rig.removed == []
        rig.leader.error = None
        await rig.wait_until(lambda: len(rig.leader.hellos) == 1, 5)

    rig.run(scenario)


def test_changed_description_is_reported() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        heard: list[m.AgentMessage] = []
        rig.net.on_message = lambda source, target, body: (
            heard.append(body) if body.get("type") == "describe" else None
        )
        rig.dockerd.memory = 1 << 30
        await asyncio.sleep(45)
        (body,) = heard
        assert m.decode_agent_message(body).description.memory_bytes == 1 << 30  # type: ignore[union-attr,arg-type]  # a DescriptionUpdate

    rig.run(scenario)


def test_prefetched_engine_info_skips_request() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        rig.dockerd.hang()
        await rig.boot({"Name": "asked", "OSType": "linux", "MemTotal": 1 << 30})
        await rig.wait_until(lambda: rig.leader.hellos, 1.0)
        said = rig.leader.hellos[0].description
        assert (said.hostname, said.os, said.memory_bytes) == ("asked", "linux", 1 << 30)

    rig.run(scenario)


def record_problems(rig: AgentRig) -> list[str]:
    """Return a list that records the Engine problem of each later description."""
    heard: list[str] = []
    rig.net.on_message = lambda source, target, body: (
        heard.append(body["description"]["trouble"]) if body.get("type") == "describe" else None
    )
    return heard


@pytest.mark.parametrize("trouble", ["dies", "hangs"])
def test_engine_outage_is_reported_until_recovery(trouble: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        heard = record_problems(rig)
        rig.dockerd.crash() if trouble == "dies" else rig.dockerd.hang()
        await rig.wait_until(lambda: len(heard) == 1, 30)
        assert ("is not responding" if trouble == "dies" else "has not responded for 15 seconds") in heard[0]
        rig.dockerd.restart() if trouble == "dies" else rig.dockerd.unhang()
        await rig.wait_until(lambda: len(heard) == 2, 20)
        assert heard[1] == ""

    rig.run(scenario)


def test_hung_listing_is_reported_as_engine_problem() -> None:
    """One stuck container is enough to block listings while GET /info still works."""
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        heard = record_problems(rig)
        rig.list_gate = asyncio.Event()
        await rig.wait_until(lambda: len(heard) == 1, 30)
        rig.dockerd.memory += 1 << 20  # an unrelated description change
        await rig.wait_until(lambda: len(heard) == 2, 60)
        assert heard[1] == heard[0] != ""
        rig.list_gate.set()
        await rig.wait_until(lambda: heard[-1] == "", 20)

    rig.run(scenario)


# ------------------------------------------------------------ logs


def logs_subscription(rig: AgentRig, number: str, *tasks: str, **more: bool) -> m.LogsSubscribe:
    return m.LogsSubscribe(subscription=number, address=rig.leader.address, tasks=tasks, **more)  # type: ignore[arg-type]  # flags


def test_logs_are_sent_and_ended() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(logs_subscription(rig, "s1", "t1", "unknown"))
        await rig.wait_until(lambda: {"end": True} in rig.leader.logs, 5)
        assert rig.leader.logs[0] == {"subscription": "s1"}
        lines = [body["data"] for body in rig.leader.logs if "data" in body]
        assert lines == [b"hello from web.1.t1\n"]

    rig.run(scenario)


def test_logs_report_engine_outage() -> None:
    """An empty result would look as if the container had printed nothing."""
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        rig.dockerd.crash()
        await asyncio.sleep(1)
        await rig.leader.send(logs_subscription(rig, "s1", "t1"))
        await rig.wait_until(lambda: {"end": True} in rig.leader.logs)
        assert [str(log["problem"]) for log in rig.leader.logs if "problem" in log] == [
            "cannot read the logs of task t1: the container engine on w1 is not responding"
        ]

    rig.run(scenario)


def test_followed_logs_end_on_exit_or_disconnect() -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(logs_subscription(rig, "s1", "t1", follow=True))
        await rig.leader.send(logs_subscription(rig, "s1", "t1", follow=True))
        await rig.leader.send(logs_subscription(rig, "s2", "t1", follow=True))
        await rig.wait_until(lambda: len([body for body in rig.leader.logs if "data" in body]) == 2, 5)
        assert {"end": True} not in rig.leader.logs
        await rig.leader.send(m.LogsUnsubscribe(subscription="s1"))
        await rig.leader.send(m.LogsUnsubscribe(subscription="never"))
        await rig.wait_until(lambda: list(rig.agent._logs._subscriptions) == ["s2"], 5)
        rig.dockerd.exit_container(rig.containers_of("t1")[0], 0)
        await rig.wait_until(lambda: {"end": True} in rig.leader.logs, 5)
        assert rig.agent._logs._subscriptions == {}

    rig.run(scenario)


def test_frame_without_timestamp_does_not_restart_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """The Engine's error for a damaged TTY log has no timestamp. It must not cause a resend every second."""
    rig = AgentRig()
    asked: list[int] = []

    async def logs(_self: SimEngine, _container: str, query: LogQuery) -> AsyncIterator[LogFrame]:
        if query.follow:
            asked.append(query.since)
        if not query.since:
            yield LogFrame("stdout", b"one\n", "2026-01-01T00:00:00Z")
        yield LogFrame("stdout", b"grabbing logs: it is damaged\n", "Error")

    monkeypatch.setattr(SimEngine, "logs", logs)

    async def scenario() -> None:
        await settled(rig)
        await rig.leader.send(logs_subscription(rig, "s1", "t1", follow=True))
        await rig.wait_until(lambda: len(asked) == 3, 10)
        assert asked == [0, *[parse_timestamp("2026-01-01T00:00:00Z") + 1] * 2]

    rig.run(scenario)


@pytest.mark.parametrize("trouble", ["engine", "reader", "address"])
def test_broken_log_stream_leaks_nothing(trouble: str) -> None:
    rig = AgentRig()

    async def scenario() -> None:
        await settled(rig)
        if trouble == "address":
            await rig.leader.send(
                m.LogsSubscribe(subscription="s1", address="10.0.0.1:1", tasks=("t1",), follow=True)
            )
            await asyncio.sleep(0.1)
        else:
            await rig.leader.send(logs_subscription(rig, "s1", "t1", follow=True))
            await rig.wait_until(lambda: {"live": True} in rig.leader.logs, 5)
        if trouble == "engine":  # nothing is sent twice after recovery
            rig.dockerd.crash()
            await asyncio.sleep(2)
            rig.dockerd.restart()
            rig.dockerd.containers[rig.containers_of("t1")[0].id].print(rig.clock.now(), "stdout", "one more")
            await rig.wait_until(lambda: len(rig.leader.logs) == 4, 20)
        if trouble != "address":
            rig.net.reset(HOSTS[0], "10.0.0.9")
        await rig.wait_until(lambda: rig.agent._logs._subscriptions == {}, 10)
        await rig.leader.assign(make_task("t2"))
        await rig.wait_for_state("t2", "running")

    rig.run(scenario)
