"""Dispatcher sessions: registration, incremental assignments and status reports."""

import asyncio
import dataclasses
import json
import logging

import pytest
from msgspec.structs import replace

from swarmpy.adapters.wire import codec as wire
from swarmpy.agent.session import MAX_BATCH_SIZE
from swarmpy.manager.dispatcher.session import MAX_UNCOMMITTED
from swarmpy.model import codec
from swarmpy.model import messages as m
from swarmpy.model.commands import (
    CreateService,
    JoinNode,
    RemoveNode,
    RemoveService,
    UpdateService,
)
from swarmpy.model.lifecycle import NodeState, Role, TaskState
from swarmpy.model.objects import NodeDescription, TaskStatus
from swarmpy.pki import authorization
from swarmpy.ports import RemoteError, TransportError
from swarmpy.state.changes import Delete, Put
from tests.manager.dispatcher.harness import Cluster, cluster, drained, receive
from tests.manager.writer_harness import SPEC

__all__ = ["cluster"]


@pytest.mark.parametrize(
    ("said", "taken"),
    [
        ("10.0.0.7", "10.0.0.7"),
        ("fd00::7", "10.0.0.2"),  # the other nodes' networks use IPv4
        ("", "10.0.0.2"),
        ("10.0.0.7:60254", "10.0.0.2"),
        ("0.0.0.0", "10.0.0.2"),
        ("224.0.0.1", "10.0.0.2"),
        ("127.0.0.1", "10.0.0.2"),
        ("fe80::1%x", "10.0.0.2"),
        ("} flush ruleset", "10.0.0.2"),
    ],
)
async def test_node_address_is_validated(cluster: Cluster, said: str, taken: str) -> None:
    """The address goes into every node's ruleset, so one invalid value would break networking everywhere."""
    hello = m.Hello(node_id="w1", description=NodeDescription(hostname="w1"), address=said)
    _, serving = cluster.dial("w1", m.to_body(hello))
    await cluster.node_is("w1", NodeState.READY)
    assert cluster.store.state.nodes["w1"].status.address == taken
    serving.cancel()


async def test_newer_agent_keeps_its_session(cluster: Cluster) -> None:
    hello = m.to_body(m.Hello(node_id="w1", description=NodeDescription(hostname="w1")))
    hello["description"]["mood"] = hello["mood"] = "fine"
    end, serving = cluster.dial("w1", hello)
    await cluster.node_is("w1", NodeState.READY)
    await end.send({"type": "yawn", "mood": "fine"})
    await end.send({**m.to_body(m.Heartbeat(seq=0)), "mood": "fine"})
    await receive(end, m.StatusAck)
    assert not serving.done()
    serving.cancel()


async def test_session_registers_node_and_gets_full_update(cluster: Cluster) -> None:
    end, serving = cluster.dial("w1")
    welcome = await receive(end, m.Welcome)
    first = await receive(end, m.Assignments)
    assert isinstance(welcome, m.Welcome)
    assert [manager.node_id for manager in welcome.managers] == ["m1"]
    assert isinstance(first, m.Assignments)
    assert (first.full, first.seq, first.tasks) == (True, 2, ())
    node = cluster.store.state.nodes["w1"]
    assert (node.status.state, node.hostname, node.status.address) == (NodeState.READY, "w1", "10.0.0.2")
    await end.close()
    await serving
    await cluster.node_is("w1", NodeState.DISCONNECTED)


async def test_incremental_assignments_and_reports(cluster: Cluster) -> None:
    await drained(cluster)
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    await cluster.writer.submit(CreateService(id="s1", spec=SPEC % ("web", 1)))
    told = await receive(end, m.Assignments)
    assert isinstance(told, m.Assignments)
    (task,) = told.tasks
    assert (told.full, told.seq, task.desired) == (False, 3, TaskState.RUNNING)
    await end.send(
        m.to_body(m.StatusBatch(number=1, items=((task.id, TaskStatus(state=TaskState.RUNNING, pid=7)),)))
    )
    assert (await receive(end, m.StatusAck)) == m.StatusAck(number=1)
    assert cluster.store.state.tasks[task.id].status.pid == 7
    # Service labels do not change the tasks, but the agent still needs them.
    spec = json.loads(SPEC % ("web", 1)) | {"Labels": {"io.swarmpy.listen-wait": "0s"}}
    version = cluster.store.state.services["s1"].version
    await cluster.writer.submit(UpdateService(service="s1", version=version, spec=json.dumps(spec)))
    told = await receive(end, m.Assignments)
    assert [(task.id, task.service_labels) for task in told.tasks] == [(task.id, spec["Labels"])]
    await end.close()


async def test_large_assignments_are_split(cluster: Cluster) -> None:
    """Session messages are limited to 16 MiB. Without splitting, the node would get nothing and be marked
    down.
    """
    await drained(cluster)
    spec = json.loads(SPEC % ("web", 70))
    spec["TaskTemplate"]["ContainerSpec"]["Env"] = [f"{name}=" + "x" * 125_000 for name in "AB"]
    await cluster.writer.submit(CreateService(id="s1", spec=json.dumps(spec)))
    first, _ = cluster.dial("w1")
    while len(cluster.store.state.tasks_on("w1")) < 70:
        await receive(first, m.Assignments)
    end, _ = cluster.dial("w1")
    told, parts, more = set[str](), 0, True
    while more:
        message = await receive(end, m.Assignments)
        assert isinstance(message, m.Assignments)
        assert message.full
        assert len(codec.encode(message)) < authorization.RULES["session"].max_reply
        told |= {task.id for task in message.tasks}
        parts, more = parts + 1, message.more
    assert (len(told), parts) == (70, 2)
    await end.close()


async def test_unreachable_peer_log_lists_only_known_nodes(
    cluster: Cluster, caplog: pytest.LogCaptureFixture
) -> None:
    """The report is untrusted: it may be megabytes long or imitate the manager's log lines."""
    for number in range(3, 33):
        address = f"10.0.0.{number}"
        await cluster.writer.submit(JoinNode(id=address, role=Role.WORKER, address=address, certificate=""))
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    everybody = tuple(sorted(f"10.0.0.{number}" for number in range(3, 33)))
    junk = ("10.0.0.99", "x\nINFO: all is well", "y" * 1_000_000)
    with caplog.at_level(logging.INFO, logger="swarmpy.manager.dispatcher.dispatcher"):
        for lost in (junk, (*junk, "10.0.0.3", "10.0.0.3"), ("10.0.0.3",), everybody, junk[:1], ()):
            await end.send(m.to_body(m.Heartbeat(seq=2, unreachable=lost)))
            await receive(end, m.StatusAck)
    assert [record.getMessage() for record in caplog.records if "overlay peers" in record.getMessage()] == [
        "overlay peers unreachable: node=w1 count=1 peers=10.0.0.3",
        f"overlay peers unreachable: node=w1 count=30 peers={','.join(everybody[:20])}",
        "all overlay peers reachable again: node=w1",
    ]
    await end.close()


def test_largest_agent_message_fits_session_limit() -> None:
    status = TaskStatus(
        state=TaskState.REJECTED,
        at=2**62,
        message="preparing",
        err="x" * 4000,
        container_id="c" * 64,
        pid=2**22,
    )
    items = tuple((f"{number:025}", status) for number in range(MAX_BATCH_SIZE))
    assert (
        len(wire.pack(m.to_body(m.StatusBatch(number=2**31, items=items))))
        < authorization.RULES["session"].max_body
    )


async def test_unrelated_service_wakes_no_session(cluster: Cluster) -> None:
    await drained(cluster)
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    session = cluster.dispatcher.sessions["w1"]
    woken: list[str] = []
    set_ = session.dirty.set
    session.dirty.set = lambda: (woken.append("woken"), set_())[1]
    await cluster.writer.submit(CreateService(id="s1", spec=SPEC % ("none", 0)))
    await cluster.writer.submit(RemoveService(service="s1"))
    assert woken == []
    await cluster.writer.submit(CreateService(id="s2", spec=SPEC % ("one", 1)))
    assert woken != []
    del woken[:]
    ports = {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]}}
    spec = json.dumps(json.loads(SPEC % ("port", 0)) | ports)
    await cluster.writer.submit(CreateService(id="s3", spec=spec))
    assert woken != []
    await end.close()


async def test_node_cannot_report_other_nodes_task(cluster: Cluster) -> None:
    own, _ = cluster.dial("m1")
    await cluster.node_is("m1", NodeState.READY)
    await cluster.writer.submit(CreateService(id="s1", spec=SPEC % ("web", 1)))
    (task,) = cluster.store.state.tasks_of("s1")
    assert task.node_id == "m1"
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    await end.send(m.to_body(m.StatusBatch(number=1, items=((task.id, TaskStatus(state=TaskState.FAILED)),))))
    await receive(end, m.StatusAck)
    assert cluster.store.state.tasks[task.id].status.state is TaskState.ASSIGNED
    await end.close()
    await own.close()


async def test_slow_commits_do_not_delay_heartbeats(cluster: Cluster) -> None:
    """Heartbeats must not queue behind status reports, or a slow disk would end every busy node's session."""
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    await cluster.writer.submit(JoinNode(id="w2", role=Role.WORKER, address="10.0.0.3", certificate=""))
    cluster.log.hold = asyncio.Event()
    other, _ = cluster.dial("w2")
    await end.send(m.to_body(m.StatusBatch(number=1, items=())))
    await end.send(m.to_body(m.DescriptionUpdate(description=NodeDescription(hostname="w1", problem="late"))))
    for item in (end, other):
        await item.send(m.to_body(m.Heartbeat(seq=1)))
        assert await receive(item, m.StatusAck) == m.StatusAck(number=0)
    cluster.log.hold.set()
    await receive(other, m.Welcome)
    assert await receive(end, m.StatusAck) == m.StatusAck(number=1)


async def test_session_ends_with_full_commit_queue(cluster: Cluster) -> None:
    """The receive loop must not stay blocked on the queue after the commit loop has failed."""
    end, serving = cluster.dial("w1")
    await receive(end, m.Assignments)
    cluster.log.hold = asyncio.Event()
    for number in range(2 * MAX_UNCOMMITTED):
        await end.send(m.to_body(m.DescriptionUpdate(description=NodeDescription(hostname=f"w{number}"))))
    async with asyncio.timeout(5):
        while not cluster.dispatcher.sessions["w1"].uncommitted.full():
            await asyncio.sleep(0)
    cluster.log.depose()
    cluster.log.hold.set()
    async with asyncio.timeout(5):
        await serving


async def test_new_session_replaces_old(cluster: Cluster) -> None:
    first, _ = cluster.dial("w1")
    await receive(first, m.Assignments)
    second, _ = cluster.dial("w1")
    await receive(second, m.Assignments)
    with pytest.raises(TransportError):
        await receive(first, m.Goodbye)
    assert cluster.store.state.nodes["w1"].status.state is NodeState.READY
    await second.close()


async def test_removed_node_is_notified(cluster: Cluster) -> None:
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    await cluster.writer.submit(RemoveNode(node="w1", force=True))
    goodbye = await receive(end, m.Goodbye)
    assert isinstance(goodbye, m.Goodbye)
    assert goodbye.removed


@pytest.mark.parametrize(
    ("node_id", "hello", "code"),
    [
        ("w1", {"type": "hello", "node_id": "m1", "description": {}}, "PermissionDenied"),
        ("w1", {"type": "hello", "node_id": 7}, "InvalidArgument"),
        ("w1", {}, "InvalidArgument"),
        ("w9", None, "NotFound"),
    ],
)
async def test_invalid_hello_is_rejected(
    cluster: Cluster, node_id: str, hello: dict[str, object] | None, code: str
) -> None:
    _, serving = cluster.dial(node_id, {"x": 1} if hello == {} else hello)
    with pytest.raises(RemoteError) as caught:
        await serving
    assert caught.value.code == code


async def test_malformed_message_ends_session(cluster: Cluster) -> None:
    end, serving = cluster.dial("w1")
    await receive(end, m.Assignments)
    await end.send({"type": "statuses", "number": "x"})
    await serving
    await cluster.node_is("w1", NodeState.DISCONNECTED)


async def test_change_wakes_only_affected_sessions(cluster: Cluster) -> None:
    await drained(cluster)
    await cluster.writer.submit(JoinNode(id="w2", role=Role.WORKER, address="10.0.0.3", certificate=""))
    ends = {name: cluster.dial(name)[0] for name in ("m1", "w1", "w2")}
    for end in ends.values():
        await receive(end, m.Assignments)
    sessions = cluster.dispatcher.sessions

    def woken(*changes: Put | Delete) -> set[str]:
        for session in sessions.values():
            session.dirty.clear()
        before = cluster.store.state
        cluster.dispatcher.on_state_change(before, before.with_changes(changes, before.version + 1))
        return {name for name, session in sessions.items() if session.dirty.is_set()}

    await cluster.writer.submit(CreateService(id="s1", spec=SPEC % ("web", 1)))
    state = cluster.store.state
    (task,) = state.tasks
    nodes, service = state.nodes, state.services["s1"]
    assert woken(Put(task)) == {task.node_id}
    assert woken(Delete("task", task.id)) == {task.node_id}
    assert woken(Put(service)) == {task.node_id}  # assignments include the service labels
    assert woken(Put(nodes["w2"])) == {"w2"}
    assert woken(Put(replace(nodes["w2"], manager_address="10.0.0.3:2377"))) == {"m1", "w1", "w2"}
    assert woken() == set()


@pytest.mark.parametrize("table", ["choices", "grants", "clones"])
async def test_a_setting_that_routes_or_ports_depend_on_wakes_the_sessions(cluster: Cluster, table) -> None:
    """On a quiet cluster nothing else does, so a file would stay public after its choice has ended."""
    end, _ = cluster.dial("w1")
    await receive(end, m.Assignments)
    before = cluster.store.state
    after = dataclasses.replace(before, **{table: dataclasses.replace(getattr(before, table))})
    dirty = cluster.dispatcher.sessions["w1"].dirty
    dirty.clear()
    cluster.dispatcher.on_state_change(before, before)
    assert not dirty.is_set()
    cluster.dispatcher.on_state_change(before, after)
    assert dirty.is_set()
    await end.close()
