"""A manager: the log, the world, and, while it leads, the services of the leader.

What belongs here: putting the manager's shells together, serving their calls on the wire, following the
leadership. What does not: any of their work; joining and leaving clusters (node/).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable

from swarmpy.manager.attachments import AttachmentService
from swarmpy.manager.control import ManagerControl
from swarmpy.manager.diagnostics import NetworkDiagnostics
from swarmpy.manager.dispatcher.dispatcher import Dispatcher, managers_of
from swarmpy.manager.dispatcher.notifier import AgentNotifier
from swarmpy.manager.dispatcher.tcp_probes import TcpProber
from swarmpy.manager.leader_client import LeaderClient
from swarmpy.manager.logs import LogBroker
from swarmpy.manager.membership.certificates import CertificateService
from swarmpy.manager.membership.reachability import ReachabilityChecker
from swarmpy.manager.membership.roles import RoleManager
from swarmpy.manager.store import Store
from swarmpy.manager.writer import Writer
from swarmpy.model import messages as m
from swarmpy.model.commands import DaemonStopping, LeaveCluster
from swarmpy.model.ids import node_id_of
from swarmpy.model.lifecycle import Role
from swarmpy.ports import (
    Body,
    CallHandler,
    Channel,
    ChannelHandler,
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
from swarmpy.state.snapshot import ClusterState

logger = logging.getLogger(__name__)

LEADER_RETRY_INTERVAL = 0.2
"""Seconds before the leader's services are taken up again after one of them failed."""
LOG_RESTART_INTERVAL = 2.0
"""Seconds between attempts to start a log that stopped by itself."""
CORRUPT_LOG_RESTART_INTERVAL = 30.0
"""The same for a log that is damaged: it reads all of it each time, and only people can mend it."""

INIT_INCOMPLETE = (
    "This swarm was never begun: the daemon ended in the middle of 'swarm init'. Leave with --force, then "
    "begin it again."
)


class Manager:
    """`seat` is this manager's id in the log, `address()` (HOST:PORT) how others dial it; `store` is the
    machine that `log` drives. `on_stalled` is told why it has stopped at an entry that it cannot read."""

    def __init__(
        self,
        seat: str,
        address: Callable[[], str],
        log: ReplicatedLog,
        store: Store,
        transport: RpcTransport,
        clock: Clock,
        entropy: Entropy,
        on_stalled: Callable[[str], None] = lambda _reason: None,
    ) -> None:
        self._on_stalled = on_stalled
        self._log, self._store, self._transport = log, store, transport
        self._handlers: dict[str, CallHandler] = {}
        self.leader = LeaderClient(seat, address, log, transport, self._handlers)
        self._writer = Writer(log, store, clock)
        submit = self._writer.submit
        prober = TcpProber(transport, submit, self._state, self._writer.now)
        self._dispatcher = Dispatcher(submit, self._state, clock, log, prober)
        self._reachability = ReachabilityChecker(seat, log, transport)
        self._roles = RoleManager(seat, log, store, self._reachability, submit)
        self._certificates = CertificateService(submit, self._state, clock)
        self._attachments = AttachmentService(submit, self._state)
        notifier = AgentNotifier(lambda: self._dispatcher.sessions)
        self._broker = LogBroker(store, entropy, address, self.leader.call, notifier)
        self._diagnostics = NetworkDiagnostics(entropy, address, self.leader.call, notifier)
        self.control = ManagerControl(
            log, store, self._writer, self.leader, entropy, self._broker, self._diagnostics
        )
        self._task: asyncio.Task[None] | None = None
        self._unwatch: Callable[[], None] | None = None
        self._resumed = False
        self._had_leader = False
        """Whether anybody led since this daemon began."""

    @property
    def log(self) -> ReplicatedLog:
        """The replicated log."""
        return self._log

    @property
    def problem(self) -> str | None:
        """Why this manager does not do its part; None where it does."""
        init_incomplete = self._resumed and self._writer.ready.is_set() and self._store.state.cluster is None
        return self._log.failure or self._log.catch_up_error or (INIT_INCOMPLETE if init_incomplete else None)

    @property
    def store(self) -> Store:
        """The world on this manager."""
        return self._store

    def register(self) -> None:
        """Serve the manager's methods; must be called before the wire starts listening."""

        def on_call(method: str, handler: CallHandler) -> None:
            self._handlers[method] = handler
            self._transport.on_call(method, handler)

        on_channel = self._transport.on_channel
        on_call("ca.bundle", self._serve_ca_bundle)
        on_call("join", self._leader_only(self._certificates.join))
        on_call("ca.renew", self._leader_only(self._certificates.renew))
        on_call("control.submit", self._managers_only(self.control.serve_submit))
        on_call("control.join_raft", self._managers_only(self._roles.join_raft))
        on_call("logs.subscribe", self._managers_only(self._broker.serve_subscribe))
        on_call("net.examine", self._leader_only(self._diagnostics.serve_diagnose))
        on_call("net.told", self._leader_only(self._diagnostics.serve_sync_status))
        on_call("net.report", self._diagnostics.serve_report)
        on_call("cluster.managers", self._serve_managers)
        on_call("node.attach", self._leader_only(self._attachments.attach))
        on_call("node.detach", self._leader_only(self._attachments.detach))
        on_call("node.leave", self._leader_only(self._serve_leave))
        on_call("node.ends", self._leader_only(self._serve_shutdown))
        on_call("node.probe", self._reachability.serve)
        on_channel("session", self._leader_only_channel(self._dispatcher.serve))
        on_channel("logs.publish", self._broker.serve_publish)

    async def start(self, *, retry: bool = False) -> None:
        """Recover the log and take part. Raises what the log's start raises; `patient` tries again in the
        background instead, and the log's `failure` says why it does not run yet."""
        self._resumed = retry
        self._unwatch = self._store.watch(self._dispatcher.on_state_change)
        try:
            await self._log.start()
        except (OSError, ValueError):
            if not retry:
                raise
        self._task = asyncio.create_task(self._follow_leadership(), name="leadership")

    async def force_new_cluster(self) -> None:
        """Begin anew with this manager as the only one. Raises LogError where there is nothing to keep."""
        await self.stop()
        try:
            await self._log.force_new_cluster()
        finally:
            await self.start(retry=True)

    async def stop(self) -> None:
        """Stop leading and stop the log."""
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
        if self._unwatch is not None:
            self._unwatch()
            self._unwatch = None
        await self._log.stop()

    # ------------------------------------------------------------ leadership

    async def _follow_leadership(self) -> None:
        """Run the leader's services whenever this manager leads, and the log whenever it can run."""
        while True:
            try:
                await self._follow_log()
            except RaftError as error:
                logger.warning("this manager does not take part: %s", error)
                self._on_stalled(str(error) if self._log.outdated else "")
                try:
                    await self._restart_log(str(error))
                finally:
                    self._on_stalled("")

    async def _follow_log(self) -> None:
        """Follow the leadership until the log stops. Raises LogError then."""
        while True:
            status = self._log.status()
            while status.role is not RaftRole.LEADER:
                self._had_leader = self._had_leader or status.leader is not None
                status = await self._log.wait_status(status)
            logger.info("leading in term %d", status.term)
            leader_task = asyncio.create_task(
                self._run_leader_services(first=not self._had_leader), name=f"reign-{status.term}"
            )
            self._had_leader = True
            try:
                await self._wait_while_leader(status, leader_task)
                if leader_task.done():  # it failed while this manager leads: not again in the same instant
                    await asyncio.sleep(LEADER_RETRY_INTERVAL)
            finally:
                leader_task.cancel()
                await asyncio.gather(leader_task, return_exceptions=True)
                logger.info("no longer leading in term %d", status.term)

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
        """Start the log again as soon as that works: a full disk has space again, for instance."""
        delay = LOG_RESTART_INTERVAL
        while True:
            await asyncio.sleep(delay)
            if self._log.outdated:
                continue  # it stores and votes, until it stops for another reason: a full disk, say
            try:
                await self._log.stop()
                await self._log.start()
            except Exception as error:  # whatever it is: nobody else starts the log again
                delay = (
                    CORRUPT_LOG_RESTART_INTERVAL if isinstance(error, ValueError) else LOG_RESTART_INTERVAL
                )
                if str(error) != last_logged:
                    last_logged = str(error)
                    if isinstance(error, (OSError, ValueError, RaftError, MemoryError)):
                        logger.warning("the log of this manager cannot be started yet: %s", last_logged)
                    else:
                        logger.exception("the log of this manager cannot be started yet")
            else:
                logger.info("the log of this manager runs again")
                return

    async def _run_leader_services(self, *, first: bool) -> None:
        try:
            async with asyncio.TaskGroup() as group:
                group.create_task(self._writer.lead(first=first), name="writer")
                await self._writer.ready.wait()
                group.create_task(self._dispatcher.run(), name="dispatcher")
                group.create_task(self._roles.run(), name="roles")
                group.create_task(self._reachability.run(), name="reach")
        except* RaftError as errors:
            logger.info("leadership ended: %s", errors.exceptions[0])
        except* Exception:
            logger.exception("a service of the leader failed; leadership is taken up anew")

    # ------------------------------------------------------------ small handlers

    def _state(self) -> ClusterState:
        return self._store.state

    def _not_leader_error(self) -> RemoteError | None:
        if self._writer.ready.is_set():
            return None
        return RemoteError("NotLeader", "this manager is not the leader", {"leader": self.leader.address()})

    def _leader_only(self, handler: CallHandler) -> CallHandler:
        """The handler, for leaders only: others point to the leader."""

        async def serve(peer: Peer, body: Body) -> Body:
            error = self._not_leader_error()
            if error is not None:
                raise error
            return await handler(peer, body)

        return serve

    def _managers_only(self, handler: CallHandler) -> CallHandler:
        """The handler, on the leader, for nodes that are managers now.

        A certificate says what its node was when it was issued: that of a demoted manager is in time for
        months. The leader has applied everything that is committed, so it knows better. The log itself is not
        guarded like this but by its seats: a manager that lags behind must hear the leader to catch up.
        """

        async def serve(peer: Peer, body: Body) -> Body:
            node = self._store.state.nodes.get(peer.node_id)
            if node is None or node.role is not Role.MANAGER:
                raise RemoteError(
                    "PermissionDenied",
                    f"node {peer.node_id} is no manager of this cluster (any more): promote it first",
                )
            return await handler(peer, body)

        return self._leader_only(serve)

    def _leader_only_channel(self, handler: ChannelHandler) -> ChannelHandler:
        async def serve(channel: Channel, hello: Body) -> None:
            error = self._not_leader_error()
            if error is not None:
                raise error
            await handler(channel, hello)

        return serve

    async def _serve_ca_bundle(self, _peer: Peer, _body: Body) -> Body:
        cluster = self._store.state.cluster
        if cluster is None:
            raise RemoteError("Unavailable", "the cluster is still being initialised; try again")
        return {"bundle": cluster.root_cert.encode()}

    async def _serve_managers(self, _peer: Peer, _body: Body) -> Body:
        leader = node_id_of(self._log.status().leader or "")
        return {"leader": leader, "managers": [m.to_body(item) for item in managers_of(self._store.state)]}

    async def _serve_leave(self, peer: Peer, _body: Body) -> Body:
        await self._writer.submit(LeaveCluster(node=peer.node_id))
        return {}

    async def _serve_shutdown(self, peer: Peer, body: Body) -> Body:
        await self._writer.submit(
            DaemonStopping(node=peer.node_id, host_shutdown=body.get("machine") is True)
        )
        return {}
