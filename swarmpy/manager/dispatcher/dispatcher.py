"""The dispatcher: the leader's end of every agent's session.

It registers sessions, sends each node the difference between what it should run and what it was told, and
takes in reports and beats. It keeps nothing that matters: after a change of leader every agent comes back and
is told everything again.
What does not belong here: deciding what a node runs (plan/), noticing who is silent (heartbeats.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.manager.dispatcher.draining import DrainTracker
from swarmpy.manager.dispatcher.heartbeats import HEARTBEATS_PER_PERIOD, HeartbeatMonitor, Submit
from swarmpy.manager.dispatcher.limiter import TickLimiter
from swarmpy.manager.dispatcher.session import Session, needs_resend
from swarmpy.manager.dispatcher.table_cache import NetworkSync, TableCache
from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.manager.dispatcher.validation import resolve_node_address
from swarmpy.model import messages as m
from swarmpy.model.commands import ObserveNode, ReportTasks
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Node, StandaloneContainer, Task
from swarmpy.pki.probe_key import derive_probe_key
from swarmpy.plan.admission.tasks import split_report
from swarmpy.ports import Body, Channel, Clock, RemoteError, ReplicatedLog, TransportError
from swarmpy.state.snapshot import ClusterState
from swarmpy.state.table import changed_ids

logger = logging.getLogger(__name__)

UNKNOWN_NODE = (
    "The managers that answer do not know this node: their cluster was begun anew without it "
    "(--force-new-cluster), or comes from an older backup. What runs here is left alone; to take part there, "
    "leave with --force and join again."
)
MAX_SENDS_PER_TICK = 25
"""Nodes that are told something, and tables for them, in one turn of the event loop. While the leader plans,
its turns are long: who waits hears of several plans at once, which costs far less than a message for each."""
MAX_LOGGED_PEERS = 20
"""Lost nodes that one line of the log names."""


class Dispatcher:
    """Runs while this manager leads."""

    def __init__(
        self,
        submit: Submit,
        state: Callable[[], ClusterState],
        clock: Clock,
        log: ReplicatedLog,
        prober: TcpProber,
    ) -> None:
        self._submit, self._state, self._clock = submit, state, clock
        self._sessions: dict[str, Session] = {}
        self._heartbeats = HeartbeatMonitor(self._sessions, submit, state, clock, log, prober)
        self._tables = TableCache(state)
        self._drains = DrainTracker(clock, self._responsive_nodes, self._unresponsive_nodes)
        self._limiter = TickLimiter(MAX_SENDS_PER_TICK)
        self._managers_cache: tuple[object, tuple[m.ManagerPeer, ...]] | None = None

    @property
    def sessions(self) -> dict[str, Session]:
        """Live sessions by node id."""
        return self._sessions

    # ------------------------------------------------------------ leadership

    async def run(self) -> None:
        """Watch over the nodes until cancelled; all sessions end with it."""
        try:
            await self._heartbeats.run()
        finally:
            sessions = list(self._sessions.values())
            self._sessions.clear()
            # All at once: each of them may be to a machine that answers nothing any more.
            async with asyncio.TaskGroup() as group:
                for session in sessions:
                    group.create_task(_close(session.channel))

    def on_state_change(self, before: ClusterState, after: ClusterState) -> None:
        """The world changed: wake the sessions that it concerns."""
        if before.cluster is not after.cluster or before.networks is not after.networks:
            wake_all = True
        elif before.nodes is not after.nodes:
            wake_all = self._current_managers(before) != self._current_managers(after)
        else:
            wake_all = False
        if wake_all:
            for session in self._sessions.values():
                session.dirty.set()
        else:
            self._wake_affected(before, after)
        self._tables.prune()
        self._drains.on_state_change(before, after)

    def _wake_affected(self, before: ClusterState, after: ClusterState) -> None:
        """Wake the sessions whose node, or a task or guest on it, is another one now, and those with networks
        in whose tables that shows. What is said of a task tells of its service, too."""
        changed: list[Task | StandaloneContainer | None] = []
        for key in changed_ids(before.tasks, after.tasks):
            changed += (before.tasks.get(key), after.tasks.get(key))
        for key in changed_ids(before.standalone_containers, after.standalone_containers):
            changed += (before.standalone_containers.get(key), after.standalone_containers.get(key))
        workloads = [item for item in changed if item is not None]
        nodes = {workload.node_id for workload in workloads} | changed_ids(before.nodes, after.nodes)
        for service_id in changed_ids(before.services, after.services):
            nodes.update(task.node_id for task in (after.task_map_of(service_id) or {}).values())
        for node_id in sorted(nodes & self._sessions.keys()):  # in the same order in every run
            self._sessions[node_id].dirty.set()
        affects_all = before.nodes is not after.nodes or before.services is not after.services
        networks = {attachment.network_id for workload in workloads for attachment in workload.networks}
        for session in self._sessions.values() if affects_all or networks else ():
            if session.networks.tables and (affects_all or not networks.isdisjoint(session.networks.tables)):
                session.dirty.set()

    def _current_managers(self, state: ClusterState) -> tuple[m.ManagerPeer, ...]:
        """The managers of a world; looked for once as long as no node changes."""
        if self._managers_cache is None or self._managers_cache[0] is not state.nodes:
            self._managers_cache = (state.nodes, managers_of(state))
        return self._managers_cache[1]

    def _responsive_nodes(self) -> Iterable[tuple[str, NetworkSync]]:
        return [(key, one.networks) for key, one in self._sessions.items() if not one.suspect]

    def _unresponsive_nodes(self) -> Iterable[str]:
        responsive = {key for key, _ in self._responsive_nodes()}
        return [node.id for node in self._state().nodes if node.id not in responsive]

    # ------------------------------------------------------------ one session

    async def serve(self, channel: Channel, body: Body) -> None:
        """Serve an agent's session until it ends. Raises RefusedError where the agent has no place here."""
        try:
            hello = m.decode_hello(body)
        except ValueError as error:
            raise RemoteError("InvalidArgument", f"the session's hello is malformed: {error}") from None
        if hello.node_id != channel.peer.node_id:
            raise RemoteError("PermissionDenied", "a node may only open a session for itself")
        if self._state().cluster is None:
            raise RemoteError("Unavailable", "the cluster is still being initialised; try again")
        if hello.node_id not in self._state().nodes:
            raise RemoteError("NotFound", UNKNOWN_NODE)
        now = self._clock.monotonic()
        session = Session(hello.node_id, channel, now, networks=NetworkSync(started_at=now))
        previous = self._sessions.get(hello.node_id)
        self._sessions[hello.node_id] = session
        try:
            await self._run_session(session, hello, previous)
        finally:
            if self._sessions.get(hello.node_id) is session:
                del self._sessions[hello.node_id]
                await self._heartbeats.observe(hello.node_id, NodeState.DISCONNECTED, "its connection broke")

    async def _run_session(self, session: Session, hello: m.Hello, previous: Session | None) -> None:
        async with asyncio.TaskGroup() as group:
            if previous is not None:  # its machine may answer nothing there any more
                group.create_task(_close(previous.channel))
            tasks = [
                group.create_task(item)
                for item in (self._commit_loop(session, hello), self._send_loop(session))
            ]
            try:
                while True:
                    await self._handle_message(session, m.decode_agent_message(await session.channel.recv()))
            except (TransportError, ValueError) as error:
                logger.info("session of node %s: %s", session.node_id, error)
            finally:
                for task in tasks:
                    task.cancel()

    async def _handle_message(self, session: Session, message: m.AgentMessage | None) -> None:
        """Take in one message. What the log has to know of waits for its turn there, the node's beats do not:
        a slow disk here would make it look silent."""
        session.last_seen = self._clock.monotonic()
        if session.suspect:
            session.suspect = False
            await session.uncommitted.put(None)
        match message:
            case m.Heartbeat():
                self._log_unreachable_peers(session, message.unreachable)
                if session.cluster is not None and message.interval == session.cluster.heartbeat_seconds:
                    session.period = message.interval * HEARTBEATS_PER_PERIOD
                await session.send(m.StatusAck(number=0))  # so that the agent notices a silent leader
            case m.Applied():
                session.networks.acknowledge(message.seq)
                if self._drains:
                    for item in self._sessions.values():
                        item.dirty.set()
            case m.StatusBatch() | m.DescriptionUpdate():
                await session.uncommitted.put(message)

    def _log_unreachable_peers(self, session: Session, reported: tuple[str, ...]) -> None:
        """For whoever reads the log: a partition between two nodes is seen by nobody else. A node may say
        anything: only nodes' addresses are told."""
        if reported == session.unreachable_peers:
            return
        unreachable = tuple(sorted({node.vtep for node in self._state().nodes}.intersection(reported)))
        if unreachable == session.unreachable_peers:
            return
        session.unreachable_peers = unreachable
        more = (
            f" and {len(unreachable) - MAX_LOGGED_PEERS} more" if len(unreachable) > MAX_LOGGED_PEERS else ""
        )
        listed = ", ".join(unreachable[:MAX_LOGGED_PEERS]) or "nobody any more"
        logger.info("node %s does not hear: %s%s", session.node_id, listed, more)

    async def _commit_loop(self, session: Session, hello: m.Hello) -> None:
        """Write down that the node is there, and what it says from then on; the session ends where the log
        does not take it."""
        try:
            await self._register(session, hello)
            session.registered.set()
            while True:
                match await session.uncommitted.get():
                    case m.StatusBatch() as message:
                        for part in split_report(self._state(), message.items):
                            await self._submit(ReportTasks(node=session.node_id, statuses=part))
                        await session.send(m.StatusAck(number=message.number))
                    case m.DescriptionUpdate() as message:
                        observation = ObserveNode(
                            node=session.node_id, state=NodeState.READY, description=message.description
                        )
                        await self._submit(observation)
                    case None:
                        await self._heartbeats.observe(session.node_id, NodeState.READY)
        except (TransportError, ValueError, ClusterError) as error:
            logger.info("session of node %s: %s", session.node_id, error)
            await _close(session.channel)
            while True:  # the reader may wait for room here; it ends with the channel, and this with it
                await session.uncommitted.get()

    async def _register(self, session: Session, hello: m.Hello) -> None:
        # What a node says of itself ends up in every node's kernel: an address, or what the connection shows.
        node = self._state().nodes.get(session.node_id)
        known_address = node.status.address if node is not None else ""
        address = resolve_node_address(hello.address, session.channel.peer.address, known_address)
        observation = ObserveNode(
            node=session.node_id, state=NodeState.READY, address=address, description=hello.description
        )
        await self._submit(observation)

    async def _send_loop(self, session: Session) -> None:
        """Send what the node should know, and every difference from then on."""
        await session.registered.wait()
        session.dirty.set()
        with suppress(TransportError):
            await session.send(self._welcome_message(session))
            first = True
            delay: float | None = None
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(delay):
                        await session.dirty.wait()
                await self._limiter.wait()
                session.dirty.clear()
                if not await self._send_cluster(session):
                    return
                await self._send_networks(session, full=first)
                delay = await self._send_tasks(session, full=first)
                first = False

    def _welcome_message(self, session: Session) -> m.Welcome:
        state = self._state()
        node = state.nodes.get(session.node_id)
        cluster = session.cluster = self._cluster_message(state, node)
        session.period = self._heartbeats.period
        return m.Welcome(
            heartbeat_seconds=cluster.heartbeat_seconds,
            node_role=cluster.node_role,
            managers=cluster.managers,
            role_version=cluster.role_version,
            root_cert=state.cluster.root_cert if state.cluster else "",
            probe_key=derive_probe_key(state.cluster.root_key) if state.cluster else b"",
        )

    def _cluster_message(self, state: ClusterState, node: Node | None) -> m.ClusterUpdate:
        return m.ClusterUpdate(
            node_role=node.role.api_name if node else "worker",
            managers=self._current_managers(state),
            role_version=node.role_version if node else 0,
            heartbeat_seconds=self._heartbeats.period / HEARTBEATS_PER_PERIOD,
        )

    async def _send_cluster(self, session: Session) -> bool:
        """Tell of managers, role and pace where they changed; False when the node is no member any more."""
        state = self._state()
        node = state.nodes.get(session.node_id)
        if node is None:
            await session.send(m.Goodbye(reason="the node was removed from the cluster", removed=True))
            await session.channel.close()
            return False
        message = self._cluster_message(state, node)
        if message != session.cluster:
            session.cluster = message
            await session.send(message)
        return True

    async def _send_networks(self, session: Session, *, full: bool) -> None:
        """Tables go before the tasks that need them."""
        delta_steps = session.networks.next_update(self._tables, session.node_id, session.seq + 1, full=full)
        message = await self._limiter.run_steps(delta_steps)
        if message is not None:
            session.seq = message.seq
            await session.send(message)

    async def _send_tasks(self, session: Session, *, full: bool) -> float | None:
        """Send what differs. Returns after how many seconds to look again: a task that leaves traffic is
        told to stop only then."""
        state = self._state()
        desired, sent = session.desired_assignments(state), session.sent_tasks
        delays: list[float] = []
        stopping = [
            key
            for key in desired
            if self._drains or session.assignment_cache[key][0].desired > TaskState.RUNNING
        ]
        for key in sorted(stopping):
            task = session.assignment_cache[key][0]
            # What an earlier leader said is not known: whoever runs is taken to be in traffic.
            previous = sent.get(key) or (replace(desired[key], desired=TaskState.RUNNING) if full else None)
            seconds = self._drains.stop_delay(state, task, previous.desired if previous else None)
            if seconds > 0 and previous is not None:
                desired[key] = previous
                delays.append(seconds)
        changed = sorted(key for key, one in desired.items() if needs_resend(one, sent.get(key)))
        removed = tuple(sorted(sent.keys() - desired.keys()))
        session.sent_tasks = desired
        await session.send_payloads(state)
        if full or changed or removed:
            await session.send_assignments(
                full=full, tasks=[desired[key] for key in changed], removed=removed
            )
        return min(delays, default=None)


async def _close(channel: Channel) -> None:
    with suppress(TransportError):
        await channel.close()


def managers_of(state: ClusterState) -> tuple[m.ManagerPeer, ...]:
    """The managers that hold a seat, by node id."""
    return tuple(m.ManagerPeer(node.id, node.manager_address) for node in state.nodes if node.manager_address)
