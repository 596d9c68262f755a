"""Dispatcher: the leader's end of every agent session.

It registers sessions, sends each node the difference between its desired and last sent assignments, and
receives status reports and heartbeats. Its state is soft: after a leader change, every agent reconnects and
receives a full update.
"""

import asyncio
import logging
from collections.abc import Callable, Iterable, Set
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.manager.dispatcher.adoption import adopt_tasks
from swarmpy.manager.dispatcher.batching import WakeUpBatcher
from swarmpy.manager.dispatcher.claims import ClaimArbiter
from swarmpy.manager.dispatcher.draining import DrainTracker
from swarmpy.manager.dispatcher.feed import SessionFeed
from swarmpy.manager.dispatcher.gaps import GapTracker
from swarmpy.manager.dispatcher.heartbeats import HEARTBEATS_PER_PERIOD, HeartbeatMonitor, Submit
from swarmpy.manager.dispatcher.limiter import TickLimiter
from swarmpy.manager.dispatcher.session import Session, needs_resend
from swarmpy.manager.dispatcher.table_cache import NetworkSync, TableCache
from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.manager.dispatcher.validation import resolve_node_address
from swarmpy.model import messages as m
from swarmpy.model.commands import ObserveNode, ReportTasks, WithdrawTask
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import MESSAGE_TOO_OLD, NodeState, TaskState
from swarmpy.model.objects import Cluster, Node, StandaloneContainer, Task
from swarmpy.pki.probe_key import derive_probe_key
from swarmpy.plan import levels
from swarmpy.plan.admission.tasks import split_report
from swarmpy.plan.cluster import ca_rotation
from swarmpy.plan.cluster import disk_settings as disks
from swarmpy.plan.dependencies.holds import changed_dependencies
from swarmpy.plan.network.tables import have_networks_changed, have_settings_changed
from swarmpy.plan.nodes.status import was_refused
from swarmpy.plan.volumes import checkpoints
from swarmpy.ports import Body, Channel, Clock, RemoteError, ReplicatedLog, TransportError
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids
from swarmpy.streams.lateness import slowdown
from swarmpy.streams.task_group import TaskGroup

logger = logging.getLogger(__name__)

UNKNOWN_NODE = (
    "This node is unknown to the managers: the cluster was re-created without it (--force-new-cluster) "
    "or restored from an older backup. Its containers keep running. To rejoin, leave with --force and "
    "join again."
)
MAX_SENDS_PER_TICK = 25
"""Maximum session updates and table builds per event loop iteration. Iterations are long while the leader
plans, so a waiting session gets several plans in one message, which is much cheaper than one message each.
"""
SLOW_UPDATE_INTERVAL = 0.25
"""Seconds of delay after each update of a session, for each unit by which `slowdown()` exceeds 1. On a slow
leader, several changes then share one update.
"""
MAX_LOGGED_PEERS = 20
"""Maximum number of unreachable peers listed in one log line."""


class Dispatcher:
    """Serves agent sessions while this manager is the leader."""

    def __init__(
        self,
        submit: Submit,
        state: Callable[[], ClusterState],
        clock: Clock,
        log: ReplicatedLog,
        prober: TcpProber,
        own_instance: int = 0,
    ) -> None:
        self._submit = submit
        self._state = state
        self._clock = clock
        self._log = log
        self._sessions: dict[str, Session] = {}
        self.feeds: list[SessionFeed] = []
        self._heartbeats = HeartbeatMonitor(self._sessions, submit, state, clock, log, prober)
        self.claims = ClaimArbiter(self._sessions, state, clock, self._heartbeats, prober, own_instance)
        self._gaps = GapTracker(clock, self._responsive_nodes, self._wake_all)
        self._tables = TableCache(state, self._gaps.current)
        self._batcher = WakeUpBatcher(self._wake_nodes)
        self._drains = DrainTracker(
            clock, self._responsive_nodes, self._unresponsive_nodes, self._batcher.delay
        )
        self._limiter = TickLimiter(MAX_SENDS_PER_TICK)
        self._managers_cache: tuple[object, tuple[m.ManagerPeer, ...]] | None = None

    @property
    def sessions(self) -> dict[str, Session]:
        """Open sessions by node ID."""
        return self._sessions

    # ------------------------------------------------------------ leadership

    async def run(self) -> None:
        """Monitor heartbeats until cancelled, then close all sessions."""
        try:
            await self._heartbeats.run()
        finally:
            self._batcher.cancel()
            sessions = list(self._sessions.values())
            self._sessions.clear()
            # Close concurrently, because any of the peers may be unresponsive.
            async with TaskGroup() as group:
                for session in sessions:
                    group.create_task(_close(session.channel))

    def on_state_change(self, before: ClusterState, after: ClusterState) -> None:
        """Wake the sessions affected by a cluster state change."""
        if before.cluster is not after.cluster or have_networks_changed(before, after):
            wake_all = True
        elif before.nodes is not after.nodes:
            wake_all = self._current_managers(before) != self._current_managers(after)
        else:
            wake_all = False
        wake_all = wake_all or have_settings_changed(before, after)
        if wake_all or any(feed.affects_all(before, after) for feed in self.feeds):
            self._wake_all()
        else:
            self._wake_affected(before, after)
        self._tables.prune()
        self._drains.on_state_change(before, after)
        self._gaps.update(self._state())

    def _wake_all(self) -> None:
        for session in self._sessions.values():
            session.dirty.set()

    def _wake_affected(self, before: ClusterState, after: ClusterState) -> None:
        """Wake sessions whose node, tasks, standalone containers or network tables may have changed.

        An assignment includes service fields, so a service change wakes the nodes that run its tasks.
        """
        tasks = [
            (before.tasks.get(key), after.tasks.get(key)) for key in changed_ids(before.tasks, after.tasks)
        ]
        changed: list[Task | StandaloneContainer | None] = [task for pair in tasks for task in pair]
        for key in changed_ids(before.standalone_containers, after.standalone_containers):
            changed += (before.standalone_containers.get(key), after.standalone_containers.get(key))
        workloads = [item for item in changed if item is not None]
        nodes = {workload.node_id for workload in workloads} | changed_ids(before.nodes, after.nodes)
        services = checkpoints.changed_services(before, after)
        services |= changed_dependencies(before, after)
        for service_id in services.union(changed_ids(before.services, after.services)):
            nodes.update(task.node_id for task in (after.task_map_of(service_id) or {}).values())
        self._wake_nodes(nodes)
        affects_all = before.nodes is not after.nodes or before.services is not after.services
        networks = {attachment.network_id for workload in workloads for attachment in workload.networks}
        if not affects_all and not networks:
            return
        members = {
            key
            for key, session in self._sessions.items()
            if session.networks.tables and (affects_all or not networks.isdisjoint(session.networks.tables))
        }
        if affects_all and self._tables.on_all_nodes():  # some may get their first table
            members = set(self._sessions)
        self._batcher.add(members - nodes, before, after, tasks)

    def _wake_nodes(self, nodes: Set[str]) -> None:
        for node_id in sorted(nodes & self._sessions.keys()):  # sorted for determinism
            self._sessions[node_id].dirty.set()

    def _current_managers(self, state: ClusterState) -> tuple[m.ManagerPeer, ...]:
        """Return the managers in `state`, cached until any node changes."""
        if self._managers_cache is None or self._managers_cache[0] is not state.nodes:
            self._managers_cache = (state.nodes, managers_of(state))
        return self._managers_cache[1]

    def _responsive_nodes(self) -> Iterable[tuple[str, NetworkSync]]:
        return [(key, one.networks) for key, one in self._sessions.items() if not one.suspect]

    def _unresponsive_nodes(self) -> Iterable[str]:
        responsive = {key for key, _ in self._responsive_nodes()}
        return [node.id for node in self._state().nodes if node.id not in responsive]

    # ------------------------------------------------------------ sessions

    async def serve(self, channel: Channel, body: Body) -> None:
        """Serve an agent session until it ends. Raises RemoteError if the agent is rejected."""
        try:
            hello = m.decode_hello(body)
        except ValueError as error:
            raise RemoteError("InvalidArgument", f"malformed session hello: {error}") from None
        if hello.node_id != channel.peer.node_id:
            raise RemoteError("PermissionDenied", "a node may only open a session for itself")
        if self._state().cluster is None:
            raise RemoteError("Unavailable", "the cluster is still being initialised; try again")
        if hello.node_id not in self._state().nodes:
            raise RemoteError("NotFound", UNKNOWN_NODE)
        await self.claims.check_session(channel.peer, hello.claim)
        if levels.is_too_old(self._state(), hello.description):
            raise await self._refuse_version(hello)
        now = self._clock.monotonic()
        session = Session(
            hello.node_id, channel, now, networks=NetworkSync(started_at=now), claim=hello.claim
        )
        previous = self._sessions.get(hello.node_id)
        self._sessions[hello.node_id] = session
        try:
            await self._run_session(session, hello, previous)
        finally:
            for number in list(session.pings):
                session.end_ping(number, answered=False)
            if self._sessions.get(hello.node_id) is session:
                del self._sessions[hello.node_id]
                await self._heartbeats.observe(hello.node_id, NodeState.DISCONNECTED, "connection lost")

    async def _refuse_version(self, hello: m.Hello) -> RemoteError:
        """Record that a node's version is too old, and return the error that refuses its session.

        Without a session, the node is later marked down like an unresponsive node.
        """
        node = self._state().nodes.get(hello.node_id)
        version = hello.description.swarmpy_version
        if node is not None and not (was_refused(node) and node.description.swarmpy_version == version):
            logger.warning("node is too old: node=%s version=%s", node.id, version)
            description = replace(hello.description, problem=MESSAGE_TOO_OLD)
            with suppress(ClusterError):  # the agent connects again
                await self._submit(
                    ObserveNode(node=node.id, state=NodeState.DISCONNECTED, description=description)
                )
        reason, fix = levels.too_old_reason(hello.description), levels.too_old_fix(hello.description)
        # On NotFound, every release logs the message once, shows it in `swarmpy info`, and stops no
        # container.
        return RemoteError("NotFound", f"{reason}: {fix}. This node's containers keep running.")

    async def _run_session(self, session: Session, hello: m.Hello, previous: Session | None) -> None:
        async with TaskGroup() as group:
            if previous is not None:  # close in the background: the old connection may be dead
                group.create_task(_close(previous.channel))
            tasks = [
                group.create_task(item)
                for item in (self._commit_loop(session, hello), self._send_loop(session))
            ]
            try:
                while True:
                    await self._handle_message(session, m.decode_agent_message(await session.channel.recv()))
            except (TransportError, ValueError) as error:
                logger.info("agent session ended: node=%s error=%s", session.node_id, error)
            finally:
                for task in tasks:
                    task.cancel()

    async def _handle_message(self, session: Session, message: m.AgentMessage | None) -> None:
        """Handle one agent message.

        Messages that need a Raft commit are queued. Heartbeats are handled inline, or a slow disk on the
        leader would make the node appear unresponsive.
        """
        session.last_seen = self._clock.monotonic()
        if session.suspect:
            session.suspect = False
            await session.uncommitted.put(None)
        match message:
            case m.Heartbeat():
                self._log_unreachable_peers(session, message.unreachable)
                if session.cluster is not None and message.interval == session.cluster.heartbeat_seconds:
                    session.period = message.interval * HEARTBEATS_PER_PERIOD
                await session.send(m.StatusAck(number=0, has_quorum=self._log.status().has_quorum))
            case m.Pong():
                session.end_ping(message.number, answered=True)
            case m.Applied():
                session.networks.acknowledge(message.seq)
                session.networks.busy_tasks = frozenset(message.busy)
                session.networks.transferring_tasks = frozenset(message.transferring)
                self._gaps.update(self._state())
                self._wake_nodes(
                    self._drains.on_progress(session.node_id, session.networks, has_answered=True)
                )
            case m.RunningTask() if session.running_tasks is not None and not session.running_tasks.full():
                session.running_tasks.put_nowait(message)
            case m.StatusBatch() | m.DescriptionUpdate():
                await session.uncommitted.put(message)
            case _ if message is not None:
                for feed in self.feeds:
                    feed.on_message(session, message)

    def _log_unreachable_peers(self, session: Session, reported: tuple[str, ...]) -> None:
        """Log changes in the peers that a node cannot reach, the only sign of a partition between two nodes.

        The report is untrusted, so only addresses of known nodes are logged.
        """
        if reported == session.unreachable_peers:
            return
        unreachable = tuple(sorted({node.vtep for node in self._state().nodes}.intersection(reported)))
        if unreachable == session.unreachable_peers:
            return
        session.unreachable_peers = unreachable
        if not unreachable:
            logger.info("all overlay peers reachable again: node=%s", session.node_id)
            return
        listed = ",".join(unreachable[:MAX_LOGGED_PEERS])
        logger.info(
            "overlay peers unreachable: node=%s count=%d peers=%s", session.node_id, len(unreachable), listed
        )

    async def _commit_loop(self, session: Session, hello: m.Hello) -> None:
        """Register the node, then commit its queued messages. Close the session if a commit fails."""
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
            logger.info("agent session closed after failed update: node=%s error=%s", session.node_id, error)
            await _close(session.channel)
            while True:  # unblock the receive loop, which cancels this task when the channel closes
                await session.uncommitted.get()

    async def _register(self, session: Session, hello: m.Hello) -> None:
        # The address is programmed into every node's kernel, so validate it and fall back to the peer
        # address.
        node = self._state().nodes.get(session.node_id)
        known_address = node.status.address if node is not None else ""
        address = resolve_node_address(hello.address, session.channel.peer.address, known_address)
        observation = ObserveNode(
            node=session.node_id, state=NodeState.READY, address=address, description=hello.description
        )
        await self._submit(observation)
        if (node := self._state().nodes.get(session.node_id)) is not None and node.description.unconfirmed:
            await adopt_tasks(session, node, self._submit)

    async def _send_loop(self, session: Session) -> None:
        """Send the node a full update, then an incremental one after each change."""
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
                self._batcher.discard(session.node_id)
                if not await self._send_cluster(session):
                    return
                await self._send_feeds(session)
                await self._send_networks(session, full=first)
                delay = await self._send_tasks(session, full=first)
                first = False
                if (factor := slowdown()) > 1:
                    await asyncio.sleep(SLOW_UPDATE_INTERVAL * (factor - 1))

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
            probe_key=derive_probe_key(ca_rotation.authorities(state.cluster).key) if state.cluster else b"",
            rotation=cluster.rotation,
            disk_threshold=cluster.disk_threshold,
            memory_guard=cluster.memory_guard,
            tunnel=cluster.tunnel,
        )

    def _cluster_message(self, state: ClusterState, node: Node | None) -> m.ClusterUpdate:
        update = m.ClusterUpdate(
            node_role=node.role.api_name if node else "worker",
            managers=self._current_managers(state),
            role_version=node.role_version if node else 0,
            heartbeat_seconds=self._heartbeats.period / HEARTBEATS_PER_PERIOD,
            rotation=_rotation_step(state.cluster),
            disk_threshold=disks.threshold(state),
            memory_guard=bool(state.cluster and state.cluster.memory_guard),
        )
        for feed in self.feeds:
            update = feed.amend(state, node, update)
        return update

    async def _send_cluster(self, session: Session) -> bool:
        """Send changes to the managers, role, heartbeat period and CA. Return False if the session ends."""
        state = self._state()
        node = state.nodes.get(session.node_id)
        if node is None:
            await session.send(m.Goodbye(reason="the node was removed from the cluster", removed=True))
            await session.channel.close()
            return False
        # This happens if the feature gate has opened while the node was unresponsive.
        if levels.is_too_old(state, node.description):
            await session.channel.close()
            return False
        message = self._cluster_message(state, node)
        if message != session.cluster:
            session.cluster = message
            await session.send(message)
        return True

    async def _send_feeds(self, session: Session) -> None:
        for feed in self.feeds:
            for message in feed.messages(self._state(), session):
                await session.send(message)

    async def _send_networks(self, session: Session, *, full: bool) -> None:
        """Send network table updates. They must precede the tasks that depend on them."""
        delta_steps = session.networks.next_update(self._tables, session.node_id, session.seq + 1, full=full)
        message = await self._limiter.run_steps(delta_steps)
        if message is not None:
            session.seq = message.seq
            await session.send(message)
        else:
            # The node needs no update, so it counts as having applied this version of the cluster state.
            due = self._drains.on_progress(session.node_id, session.networks, has_answered=False)
            self._wake_nodes(due - {session.node_id})

    async def _send_tasks(self, session: Session, *, full: bool) -> float | None:
        """Send changed assignments, holding back the stop of tasks that are still draining.

        Return the seconds until the next check, or None if no task is draining and no gap is about to end.
        """
        state = self._state()
        desired = session.desired_assignments(state)
        sent = session.sent_tasks
        delays = self._gaps.release_delays()
        tracked = self._drains.task_ids()
        stopping = {
            key: task
            for key, (task, _, _) in session.assignment_cache.items()
            if key in tracked or (task.desired > TaskState.RUNNING and task.status.state is TaskState.RUNNING)
        }
        for key, task in sorted(stopping.items()):
            # What a previous leader sent is unknown, so assume that a running task still receives traffic.
            previous = sent.get(key) or (replace(desired[key], desired=TaskState.RUNNING) if full else None)
            gap_version = self._gaps.opened_in(state, key)
            seconds = self._drains.stop_delay(
                state, task, previous.desired if previous else None, gap_version
            )
            if seconds > 0 and previous is not None:
                desired[key] = replace(previous, counts_listeners=desired[key].counts_listeners)
                delays.append(seconds)
        rebuilt = [key for key, one in desired.items() if one is not sent.get(key)]
        changed = sorted(key for key in rebuilt if needs_resend(desired[key], sent.get(key)))
        removed = tuple(sorted(sent.keys() - desired.keys()))
        session.sent_tasks = desired
        if rebuilt or removed:
            await session.send_payloads(state)
        if full or changed or removed:
            await session.send_assignments(
                full=full, tasks=[desired[key] for key in changed], removed=removed
            )
        for key in self._drains.take_withdrawals():
            with suppress(ClusterError):  # the next check tries again
                await self._submit(WithdrawTask(task=key))
        return min(delays, default=None)


def _rotation_step(cluster: Cluster | None) -> m.RotationStep | None:
    if cluster is None or cluster.root_rotation is None:
        return None
    authorities = ca_rotation.authorities(cluster)
    return m.RotationStep(
        id=ca_rotation.step_id(cluster.root_rotation),
        bundle=authorities.bundle,
        issuer=authorities.cert,
        probe_key=derive_probe_key(authorities.key),
        other_probe_key=derive_probe_key(authorities.other_key),
    )


async def _close(channel: Channel) -> None:
    with suppress(TransportError):
        await channel.close()


def managers_of(state: ClusterState) -> tuple[m.ManagerPeer, ...]:
    """Return the managers that are Raft members, ordered by node ID."""
    return tuple(m.ManagerPeer(node.id, node.manager_address) for node in state.nodes if node.manager_address)
