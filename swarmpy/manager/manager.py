"""Manager assembly: wires up the manager's services, serves their RPCs and follows Raft leadership."""

import asyncio
import contextvars
import copy
import logging
from collections.abc import Callable, Sequence

from swarmpy.manager.activity import TokenRefusals
from swarmpy.manager.attachments import AttachmentService
from swarmpy.manager.autoscale import Autoscaler
from swarmpy.manager.control import ManagerControl
from swarmpy.manager.diagnostics import NetworkDiagnostics
from swarmpy.manager.dispatcher.dispatcher import Dispatcher, managers_of
from swarmpy.manager.dispatcher.notifier import AgentNotifier
from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.manager.leader_client import LeaderClient
from swarmpy.manager.leader_loop import LeaderContext, LeaderLoop
from swarmpy.manager.logs import LogBroker
from swarmpy.manager.membership.certificates import CertificateService
from swarmpy.manager.membership.cut_nodes import CutNodes
from swarmpy.manager.membership.reachability import ReachabilityChecker
from swarmpy.manager.membership.roles import RoleManager
from swarmpy.manager.migration_watcher import MigrationWatcher
from swarmpy.manager.parts import ManagerContext, ManagerPart
from swarmpy.manager.store import Store
from swarmpy.manager.streams import StreamBroker
from swarmpy.manager.volumes import bind_surveyor
from swarmpy.manager.volumes.mover import VolumeMover
from swarmpy.manager.volumes.surveyor import VolumeSurveyor
from swarmpy.manager.writer import Writer
from swarmpy.model import messages as m
from swarmpy.model.commands import DaemonStopping, LeaveCluster
from swarmpy.model.ids import node_id_of
from swarmpy.model.lifecycle import Role
from swarmpy.plan.admission.admit import CORE
from swarmpy.plan.canary.status import with_canaries
from swarmpy.plan.rules import Rules
from swarmpy.ports import (
    Body,
    CallHandler,
    Channel,
    Clock,
    Entropy,
    Peer,
    RaftError,
    RaftRole,
    RaftStatus,
    RemoteError,
    ReplicatedLog,
    RpcTransport,
)
from swarmpy.ports.metrics import ManagerMetrics
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.task_group import TaskGroup, cancel_and_wait
lazy from swarmpy.manager.canary import drive
lazy from swarmpy.manager.update_judge import judge_updates

logger = logging.getLogger(__name__)

LEADER_RETRY_INTERVAL = 0.2
"""Seconds before the leader services are restarted after one of them fails."""
LOG_RESTART_INTERVAL = 2.0
"""Seconds between attempts to restart a Raft log that stopped on an error."""
CORRUPT_LOG_RESTART_INTERVAL = 30.0
"""Restart interval for a corrupt log. Each attempt reads the whole log, and only an operator can repair
it.
"""

INIT_INCOMPLETE = (
    "Swarm initialization is incomplete: the daemon stopped during 'swarm init'. Leave with --force, "
    "then run it again."
)


class Manager:
    """A manager's Raft log, store and leader services.

    `member_id` is its Raft member ID, `address()` its advertised HOST:PORT, and `store` the state machine of
    `log`. `on_stalled` is called with the reason when the manager stalls at an entry that it cannot read.
    `instance` is that of this node's agent; see `messages.Claim`. `parts` create the features' parts.
    """

    def __init__(  # noqa: PLR0913  ports and callbacks
        self,
        member_id: str,
        address: Callable[[], str],
        log: ReplicatedLog,
        store: Store,
        transport: RpcTransport,
        clock: Clock,
        entropy: Entropy,
        on_stalled: Callable[[str], None] = lambda _reason: None,
        *,
        instance: int = 0,
        rules: Rules = CORE,
        parts: Sequence[Callable[[ManagerContext], ManagerPart | None]] = (),
    ) -> None:
        self._node_id = node_id_of(member_id)
        self._on_stalled = on_stalled
        self._log = log
        self._store = store
        self._transport = transport
        self._handlers: dict[str, CallHandler] = {}
        self.leader = LeaderClient(member_id, address, log, transport, self._handlers)
        self._writer = Writer(log, store, clock, rules=rules)
        submit = self._writer.submit
        prober = TcpProber(transport, submit, self._state, self._writer.now)
        self._dispatcher = Dispatcher(submit, self._state, clock, log, prober, instance)
        self._reachability = ReachabilityChecker(member_id, log, transport)
        self._cut_nodes = CutNodes(log, self._state, self.leader.call, self._reachability)
        self._roles = RoleManager(member_id, log, store, self._reachability, submit)
        refusals = TokenRefusals(self._writer.counters)
        self._certificates = CertificateService(submit, self._state, clock, refusals)
        self._attachments = AttachmentService(submit, self._state)
        notifier = AgentNotifier(lambda: self._dispatcher.sessions)
        self._broker = LogBroker(store, entropy, address, self.leader.call, notifier)
        self._diagnostics = NetworkDiagnostics(entropy, address, self.leader.call, notifier)
        self._streams = StreamBroker(entropy, address, self.leader.call, notifier, self._state)
        self.control = ManagerControl(
            log, store, self._writer, self.leader, entropy, self._broker, self._diagnostics, self._streams
        )
        context = ManagerContext(
            self._node_id,
            log,
            store,
            self._writer,
            self.control,
            transport,
            clock,
            rules,
            self._dispatcher.sessions,
        )
        self._parts = [part for create in parts if (part := create(context))]
        self._dispatcher.feeds += (feed for part in self._parts for feed in part.feeds())
        self._diagnostics.checks += (part.diagnose for part in self._parts)
        self._context = LeaderContext(store, submit, self._streams.open, self._writer.now, clock, entropy)
        self._loops = self._leader_loops()
        self._task: asyncio.Task[None] | None = None
        self._unwatch: Callable[[], None] | None = None
        self._resumed = False
        self._had_leader = False
        """Whether any leader has been seen since this daemon started."""

    @property
    def log(self) -> ReplicatedLog:
        """The replicated log."""
        return self._log

    @property
    def problem(self) -> str | None:
        """The reason this manager is not functioning, or None."""
        init_incomplete = self._resumed and self._writer.ready.is_set() and self._store.state.cluster is None
        return self._log.failure or self._log.catch_up_error or (INIT_INCOMPLETE if init_incomplete else None)

    @property
    def store(self) -> Store:
        """This manager's copy of the cluster state."""
        return self._store

    def metrics(self) -> ManagerMetrics:
        """Return this manager's measurements."""
        status = self._log.status()
        leading = status.role is RaftRole.LEADER and self._writer.ready.is_set()
        return ManagerMetrics(status, self._store.state, leading, copy.deepcopy(self._writer.counters))

    def register(self) -> None:
        """Register the manager's RPC handlers. Must be called before the transport starts listening."""

        def on_call(method: str, handler: CallHandler) -> None:
            self._handlers[method] = handler
            self._transport.on_call(method, handler)

        on_channel = self._transport.on_channel
        on_call("ca.bundle", self._serve_ca_bundle)
        on_call("join", self._leader_only(self._certificates.join))
        on_call("ca.renew", self._leader_only(self._original_only(self._certificates.renew)))
        on_call("ca.confirm", self._leader_only(self._original_only(self._certificates.confirm)))
        on_call("control.submit", self._managers_only(self.control.serve_submit))
        on_call("control.join_raft", self._managers_only(self._original_only(self._roles.join_raft)))
        on_call("logs.subscribe", self._managers_only(self._broker.serve_subscribe))
        on_call("stream.request", self._managers_only(self._streams.serve_request))
        on_call("net.examine", self._leader_only(self._diagnostics.serve_diagnose))
        on_call("net.applied", self._leader_only(self._diagnostics.serve_applied))
        on_call("net.told", self._leader_only(self._diagnostics.serve_sync_status))
        on_call("net.report", self._diagnostics.serve_report)
        on_call("cluster.managers", self._serve_managers)
        on_call("node.attach", self._leader_only(self._original_only(self._attachments.attach)))
        on_call("node.detach", self._leader_only(self._original_only(self._attachments.detach)))
        on_call("node.leave", self._leader_only(self._original_only(self._serve_leave)))
        on_call("node.hand_over", self._leader_only(self._original_only(self._serve_hand_over)))
        on_call("node.ends", self._leader_only(self._original_only(self._serve_shutdown)))
        on_call("node.probe", self._reachability.serve)
        on_call("node.redirected", self._managers_only(self._cut_nodes.serve))
        for part in self._parts:
            for method, handler in part.calls().items():
                on_call(method, handler)
        on_channel("stream.attach", self._streams.serve_attach)
        on_channel("session", self._serve_session)
        on_channel("logs.publish", self._broker.serve_publish)

    async def start(self, *, retry: bool = False) -> None:
        """Recover the Raft log and start the manager.

        Errors from starting the log propagate unless `retry` is set. In that case the start is retried in the
        background, and the log's `failure` holds the reason.
        """
        self._resumed = retry
        self._unwatch = self._store.watch(self._dispatcher.on_state_change)
        try:
            await self._log.start()
        except OSError, ValueError:
            if not retry:
                raise
        context = contextvars.Context()  # its work is not that of the API caller who started it
        self._task = context.run(asyncio.create_task, self._follow_leadership(), name="leadership")
        for part in self._parts:
            context.run(part.start)

    async def force_new_cluster(self) -> None:
        """Restart as the only manager of the cluster. Raises RaftError if there is no state to keep."""
        await self.stop()
        try:
            await self._log.force_new_cluster()
        finally:
            await self.start(retry=True)

    async def stop(self) -> None:
        """Stop the leader services and the Raft log."""
        for part in self._parts:
            await part.stop()
        await self._cut_nodes.stop()
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        if self._unwatch is not None:
            self._unwatch()
            self._unwatch = None
        await self._log.stop()

    # ------------------------------------------------------------ leadership

    async def _follow_leadership(self) -> None:
        """Run the leader services while this manager is the leader, and restart the Raft log if it stops."""
        while True:
            try:
                await self._follow_log()
            except RaftError as error:
                logger.warning("raft log stopped: error=%s", error)
                self._on_stalled(str(error) if self._log.outdated else "")
                try:
                    await self._restart_log(str(error))
                finally:
                    self._on_stalled("")

    async def _follow_log(self) -> None:
        """Follow leadership changes until the Raft log stops, then raise RaftError."""
        while True:
            status = self._log.status()
            while status.role is not RaftRole.LEADER:
                self._had_leader = self._had_leader or status.leader is not None
                status = await self._log.wait_status(status)
            logger.info("leadership acquired: term=%d", status.term)
            leader_task = asyncio.create_task(
                self._run_leader_services(first=not self._had_leader), name=f"leader-term-{status.term}"
            )
            self._had_leader = True
            try:
                await self._wait_while_leader(status, leader_task)
                if leader_task.done():  # failed while still the leader: avoid a tight restart loop
                    await asyncio.sleep(LEADER_RETRY_INTERVAL)
            finally:
                await cancel_and_wait(leader_task)
                logger.info("leadership ended: term=%d", status.term)

    async def _wait_while_leader(self, status: RaftStatus, leader_task: asyncio.Task[None]) -> None:
        term = status.term
        while status.role is RaftRole.LEADER and status.term == term and not leader_task.done():
            changed = asyncio.ensure_future(self._log.wait_status(status))
            await asyncio.wait({changed, leader_task}, return_when=asyncio.FIRST_COMPLETED)
            if changed.done():
                status = changed.result()
            else:
                changed.cancel()
                await asyncio.gather(changed, return_exceptions=True)

    async def _restart_log(self, last_logged: str) -> None:
        """Retry starting the Raft log until it succeeds, for example once disk space is freed."""
        delay = LOG_RESTART_INTERVAL
        while True:
            await asyncio.sleep(delay)
            if self._log.outdated:
                continue  # an outdated log still stores entries and votes until another error stops it
            try:
                await self._log.stop()
                await self._log.start()
            except Exception as error:  # catch everything: nothing else restarts the log
                delay = (
                    CORRUPT_LOG_RESTART_INTERVAL if isinstance(error, ValueError) else LOG_RESTART_INTERVAL
                )
                if str(error) != last_logged:
                    last_logged = str(error)
                    if isinstance(error, (OSError, ValueError, RaftError, MemoryError)):
                        logger.warning("cannot restart raft log, retrying: error=%s", last_logged)
                    else:
                        logger.exception("unexpected error restarting raft log, retrying")
            else:
                logger.info("raft log restarted")
                return

    async def _run_leader_services(self, *, first: bool) -> None:
        try:
            async with TaskGroup() as group:
                group.create_task(self._writer.lead(first=first), name="writer")
                await self._writer.ready.wait()
                for loop in self._loops:
                    group.create_task(loop.run(self._context), name=loop.name)
        except* RaftError as errors:
            logger.info("leader services stopped: reason=%s", errors.exceptions[0])
        except* Exception:
            logger.exception("leader service failed, restarting leader services")

    def _leader_loops(self) -> list[LeaderLoop]:
        """Return the loops in the order in which they start."""
        loops = [
            LeaderLoop("dispatcher", lambda _: self._dispatcher.run()),
            LeaderLoop("roles", self._roles.run),
            LeaderLoop("autoscaler", lambda leader: Autoscaler(leader).run()),
            LeaderLoop("volume-mover", lambda leader: VolumeMover(leader).run()),
            LeaderLoop("volume-surveyor", lambda leader: VolumeSurveyor(leader).run()),
            LeaderLoop("bind-surveyor", bind_surveyor.run),
            LeaderLoop("canaries", _drive_canaries),
            LeaderLoop("update-judge", _judge_updates),
            LeaderLoop("migration-watcher", lambda leader: MigrationWatcher(leader).run()),
            LeaderLoop("reachability", lambda _: self._reachability.run()),
        ]
        return loops + [loop for part in self._parts for loop in part.loops]

    # ------------------------------------------------------------ small handlers

    def _state(self) -> ClusterState:
        return self._store.state

    def _not_leader_error(self) -> RemoteError | None:
        if self._writer.ready.is_set():
            return None
        return RemoteError("NotLeader", "this manager is not the leader", {"leader": self.leader.address()})

    def _leader_only(self, handler: CallHandler) -> CallHandler:
        """Wrap `handler` so that followers return NotLeader with the leader's address."""

        async def serve(peer: Peer, body: Body) -> Body:
            error = self._not_leader_error()
            if error is not None:
                raise error
            return await handler(peer, body)

        return serve

    def _managers_only(self, handler: CallHandler) -> CallHandler:
        """Wrap `handler` so that it runs only on the leader and only for current managers.

        The certificate is not enough: a demoted manager's stays valid for months. The leader has applied
        every committed entry, so its state is authoritative. Raft traffic is authorized by membership
        instead, because a lagging manager must accept the leader's messages to catch up.
        """

        async def serve(peer: Peer, body: Body) -> Body:
            node = self._store.state.nodes.get(peer.node_id)
            if node is None or node.role is not Role.MANAGER:
                raise RemoteError(
                    "PermissionDenied",
                    f"node {peer.node_id} is not a manager of this cluster: promote it first",
                )
            return await handler(peer, body)

        return self._leader_only(serve)

    def _original_only(self, handler: CallHandler) -> CallHandler:
        """Wrap `handler` so that a copy of a node cannot act in the original's name."""

        async def serve(peer: Peer, body: Body) -> Body:
            await self._dispatcher.claims.check_call(peer, body)
            return await handler(peer, body)

        return serve

    async def _serve_session(self, channel: Channel, hello: Body) -> None:
        error = self._not_leader_error()
        if error is not None:
            self._cut_nodes.on_redirect(channel.peer.node_id)
            raise error
        self._cut_nodes.on_arrival(channel.peer.node_id)
        await self._dispatcher.serve(channel, hello)

    async def _serve_ca_bundle(self, _peer: Peer, _body: Body) -> Body:
        cluster = self._store.state.cluster
        if cluster is None:
            raise RemoteError("Unavailable", "the cluster is still being initialised; try again")
        reply = {"bundle": cluster.root_cert.encode()}
        if (rotation := cluster.root_rotation) is not None and rotation.endorsement:
            reply |= {"next": rotation.new_cert.encode(), "endorsement": rotation.endorsement}
        return reply

    async def _serve_managers(self, peer: Peer, _body: Body) -> Body:
        status = self._log.status()
        state = self._store.state
        return {
            "leader": node_id_of(status.leader or ""),
            "has_quorum": status.has_quorum,
            "managers": [m.to_body(item) for item in managers_of(state)],
            "responder": self._node_id,
            "member": peer.node_id in state.nodes,
        }

    async def _serve_leave(self, peer: Peer, _body: Body) -> Body:
        await self._writer.submit(LeaveCluster(node=peer.node_id))
        return {}

    async def _serve_hand_over(self, peer: Peer, body: Body) -> Body:
        """Serve `node.hand_over`. A manager may ask about any node, but a worker only about itself."""
        caller = self._store.state.nodes.get(peer.node_id)
        node_id = str(body.get("node")) if caller and caller.role is Role.MANAGER else peer.node_id
        remaining = [await part.hand_over(node_id) for part in self._parts]
        return {"remaining": "; ".join(filter(None, remaining))}

    async def _serve_shutdown(self, peer: Peer, body: Body) -> Body:
        await self._writer.submit(
            DaemonStopping(node=peer.node_id, host_shutdown=body.get("machine") is True)
        )
        return {}


async def _drive_canaries(leader: LeaderContext) -> None:
    while True:
        await leader.wait_until(with_canaries)
        await drive(leader)


async def _judge_updates(leader: LeaderContext) -> None:
    await leader.wait_until(lambda state: state.indexes["service", "judged"].get(""))
    await judge_updates(leader)
