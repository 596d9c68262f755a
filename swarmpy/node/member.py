"""Runs a cluster member's components: RPC transport, agent, manager and certificate renewal.

Starts and stops them together and applies role changes. Joining and leaving are in node.py.
"""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from typing import Any

from swarmpy.agent.agent import Agent
from swarmpy.agent.backoff import Backoff
from swarmpy.agent.dependencies import AgentPorts, Membership
from swarmpy.agent.doctor import doctor_handlers
from swarmpy.agent.network.attachments import AttachmentManager
from swarmpy.manager.store import Store
from swarmpy.model import messages as m
from swarmpy.model.errors import Unavailable
from swarmpy.model.streams.traffic import Versions
from swarmpy.node import addresses, reconnect
from swarmpy.node.address_monitor import AddressMonitor, NodeAddress
from swarmpy.node.autolock import Autolock
from swarmpy.node.ca_rotation import RotationFollower
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.feature import rules_of
from swarmpy.node.hand_over import hand_over
from swarmpy.node.leader_client import LeaderClient
from swarmpy.node.raft_member import LocalRaftMember
from swarmpy.node.record import MembershipRecord, RecordStore
from swarmpy.node.renewal import CertificateRenewer
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.identity import IdentityHolder, NodeIdentity
from swarmpy.pki.keyring import Keyring
from swarmpy.ports import Body, ControlPlane, RaftError, RaftRole, ReplicatedLog, RpcTransport, TransportError
from swarmpy.ports.metrics import NodeMetrics
from swarmpy.state import serialization
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.manager.manager import Manager

logger = logging.getLogger(__name__)

RAFT_LOG_MISSING = (
    "this manager's Raft log is missing from its state directory. Its votes and acknowledged entries "
    "are lost, so it cannot rejoin as the same Raft member. Run 'swarmpy node demote' and then "
    "'swarmpy node promote' for this node on another manager. If it was the only manager, restore the "
    "directory from a backup or leave with --force"
)
SHUTDOWN_NOTICE_TIMEOUT = 2.0
"""Timeout for notifying the leader of a daemon shutdown, in seconds."""
RETRY_INTERVAL = 1.0
"""Seconds between attempts to start the manager or agent, or to rerun a failed background task."""


class ClusterMember:
    """A running cluster member.

    `removed` is called when the node is removed from the cluster. `moved` is called when a manager's listen
    address changes; the caller then creates a new member with that `current_address`. `duplicated` is
    called with the leader's error when this machine turns out to be a copy of another node.
    """

    def __init__(  # noqa: PLR0913, PLR0917  callbacks
        self,
        deps: NodeDependencies,
        record: MembershipRecord,
        identity: NodeIdentity,
        encryptor: Keyring,
        removed: Callable[[], Awaitable[None]],
        moved: Callable[[NodeAddress], Awaitable[None]],
        duplicated: Callable[[str], Awaitable[None]],
        current_address: NodeAddress | None = None,
        manager_started: Callable[[], None] = lambda: None,
    ) -> None:
        self._duplicated_callback = duplicated
        self._duplicate_error = ""
        self._deps = deps
        self._encryptor = encryptor
        self._manager_started = manager_started
        self._removed_callback = removed
        self._moved_callback = moved
        self._records = RecordStore(deps.disk, record)
        self._address_monitor = AddressMonitor(deps, self._records, self._peer_addresses, current_address)
        self._identity = IdentityHolder(identity)
        self._revoked = RevocationList()
        self._transport: RpcTransport = deps.make_transport(self._identity, self._revoked)
        self._leader = LeaderClient(
            self._transport, lambda: self._manager_addresses(self._address_monitor.local_address), self._claim
        )
        self._agent = self._make_agent(deps, record)
        self.autolock = Autolock(
            deps.disk, encryptor, lambda: self._manager, self._is_worker, self._agent.set_autolock
        )
        self._renewal = CertificateRenewer(
            deps,
            self._identity,
            encryptor,
            self._call_leader,
            lambda: self._role,
            self.autolock.before_promotion,
        )
        self._rotation = RotationFollower(record.node_id, self._renewal, self._transport)
        self._raft_member = LocalRaftMember(
            self._records, lambda: self._address_monitor.current.advertise, self._request_membership
        )
        self._manager: Manager | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._role_changed = asyncio.Event()
        self._role_applied = asyncio.Event()
        self._role = self._identity.certificate.role
        self._managers_changed = asyncio.Event()
        self._listening = False
        self._errors: dict[str, str] = {}
        """Current errors, by background task name."""

    def _make_agent(self, deps: NodeDependencies, record: MembershipRecord) -> Agent:
        node = Membership(
            node_id=record.node_id,
            cluster_id=record.cluster_id,
            managers=list(record.managers),
            address=lambda: self._address_monitor.host,
            local_manager=lambda: self._address_monitor.local_address,
            call_leader=self._leader.call,
            on_cluster=self._on_cluster,
            on_removed=self._on_removed,
            on_duplicate=self._on_duplicate,
        )
        ports = AgentPorts(
            engine=deps.engine,
            sockets=deps.sockets,
            mounts=deps.make_mounts(record.node_id),
            volumes=deps.volumes,
            devices=deps.devices,
            memory_counters=deps.memory_counters,
            wait_for_network=deps.wait_for_network,
            bind_sources=deps.bind_sources,
            task_access=deps.task_access,
            transport=self._transport,
            disk=deps.disk,
            clock=deps.clock,
            entropy=deps.entropy,
            network=deps.network,
        )
        agent = Agent(node, ports, [feature.agent_part for feature in deps.features])
        agent.serve_streams(doctor_handlers(deps.doctor, deps.clock))
        return agent

    @property
    def record(self) -> MembershipRecord:
        """This node's membership record."""
        return self._records.current

    @property
    def address(self) -> str:
        """The IP address that this node advertises."""
        return self._address_monitor.current.host

    # ---- status

    @property
    def is_manager(self) -> bool:
        """Whether this node has the manager role, even if its manager is not running."""
        return self._manager is not None or self._identity.certificate.role == "manager"

    @property
    def certificate_validity(self) -> tuple[int, int]:
        """Start and end of the node certificate's validity, in ns since the epoch."""
        return self._identity.certificate.not_before, self._identity.certificate.not_after

    @property
    def balancer(self) -> str:
        """The load balancer in use, or "" if none is."""
        return self._agent.description.balancer

    @property
    def info(self) -> Mapping[str, str]:
        """See `NodeView.info`."""
        return self._agent.info()

    @property
    def problem(self) -> str:
        """The error that keeps this node from working, or ""."""
        failure = self._manager.problem if self._manager else None
        message = failure or next(iter(self._errors.values()), "") or self._raft_member.problem
        message = message or self.autolock.problem
        return self._duplicate_error or message or self._renewal.problem or self._agent.unknown_node_error

    @property
    def control(self) -> ControlPlane | None:
        """The control plane, or None if no manager is running."""
        return self._manager.control if self._manager else None

    @property
    def standalones(self) -> AttachmentManager | None:
        """The attachment manager for this node's standalone containers."""
        return self._agent.attachments

    @property
    def managers(self) -> tuple[tuple[str, str], ...]:
        """(node ID, address) of each known manager."""
        return tuple(self._manager_addresses(self._address_monitor.current.advertise))

    def metrics(self) -> NodeMetrics:
        """Return this node's measurements."""
        return self._agent.metrics(self._manager.metrics() if self._manager else None)

    async def request_totals(self) -> Mapping[str, Versions]:
        """Return what this node's proxy has served, by service name."""
        return await self._agent.request_totals()

    def record_refusal(self, task_id: str, call: str) -> None:
        """Report a call that a task's read-only Docker socket has refused."""
        self._agent.record_refusal(task_id, call)

    def _manager_addresses(self, own_address: str) -> list[tuple[str, str]]:
        known = self._agent.managers or self.record.managers
        return [(one, own_address if one == self.record.node_id else address) for one, address in known]

    def _is_worker(self) -> bool:
        """Return whether this node is a worker, with no promotion or demotion in progress."""
        return self._role == "worker" and not self.is_manager and not self.record.has_log

    def _claim(self) -> m.Claim:
        return self._agent.claim()

    def _peer_addresses(self) -> list[str]:
        return [address for one, address in self.record.managers if one != self.record.node_id]

    # ---- lifecycle

    async def start(self, engine_info: Mapping[str, Any], *, bootstrap: bool) -> None:
        """Start after an init or join. `engine_info` is a fresh response to the Engine's GET /info.

        Raises OSError, ValueError or TransportError. The caller may then still call `notify_leave`, and must
        call `stop`.
        """
        if self._identity.certificate.role == "manager":
            await self._start_manager(bootstrap=bootstrap)
        await self._agent.start(engine_info)
        self._spawn(self._watch_role, "role")
        self._spawn_upkeep()

    async def resume(self) -> None:
        """Start after a daemon restart.

        If the manager fails to start, it is retried in the background while the agent runs, and `problem`
        reports the error.
        """
        self._role_changed.set()
        role_task = self._spawn(self._watch_role, "role")
        applied = asyncio.ensure_future(self._role_applied.wait())
        await asyncio.wait({role_task, applied}, return_when=asyncio.FIRST_COMPLETED)
        applied.cancel()
        if role_task.done():
            role_task.result()  # cancelled because the node is stopping
        if not await self._start_agent():
            self._spawn(self._retry_start_agent, "agent")
        self._spawn_upkeep()

    def _spawn_upkeep(self) -> None:
        self._spawn(self._renewal.run, "renewal")
        self._spawn(self._renewal.persist_loop, "certificate")
        self._spawn(self._rotation.run, "ca-rotation")
        self._spawn(self.autolock.run, "autolock")
        self._spawn(self._persist_managers, "managers")
        self._spawn(self._watch_address, "address")

    async def _start_agent(self) -> bool:
        """Start the agent and return whether that succeeded. A failure is reported in `problem`."""
        try:
            await self._agent.start()
        except OSError as error:
            if self._errors.get("agent") != str(error):
                logger.error("agent failed to start, retrying: error=%s", error)
            self._errors["agent"] = str(error)
            return False
        self._errors.pop("agent", None)
        return True

    async def _retry_start_agent(self) -> None:
        """Retry until the agent starts, to survive transient failures such as low kernel memory."""
        while True:
            await asyncio.sleep(RETRY_INTERVAL)
            if await self._start_agent():
                return

    async def stop_tasks(self) -> bool:
        """Stop this node's tasks for a host shutdown, and return whether all have stopped."""
        return await self._agent.stop_tasks()

    async def stop(self, *, host_shutdown: bool | None = None) -> None:
        """Stop all components, leaving containers running.

        Unless `host_shutdown` is None, notify the leader of the stop and of whether the host is shutting
        down.
        """
        await self._cancel_background()
        await self._renewal.stop()
        await self._agent.stop()
        if host_shutdown is not None and not self._duplicate_error:
            body = {"node_id": self.record.node_id, "machine": host_shutdown}
            await self._leader.notify("node.ends", body, timeout=SHUTDOWN_NOTICE_TIMEOUT)
        if host_shutdown is not None and self._manager is not None:
            with suppress(RaftError):  # not the leader, or no successor: the others hold an election
                await self._manager.log.transfer_leadership(timeout=SHUTDOWN_NOTICE_TIMEOUT)
        await self._deps.disk.run_blocking(_noop)  # flush pending writes before any wipe
        if self._manager is not None:
            await self._manager.stop()
        await self._transport.stop()
        self._raft_member.joined.set()  # release `wait_ready` callers

    async def _cancel_background(self) -> None:
        current = asyncio.current_task()
        tasks = [task for task in self._tasks if task is not current]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    async def wipe(self) -> None:
        """Stop and remove the cluster's containers on this node, then stop all components."""
        if self._duplicate_error:  # a copy must not stay in the Raft group while its containers stop
            await self._cancel_background()
            if self._manager is not None:
                await self._manager.stop()
                self._manager = None
        await self._agent.wipe()
        await self.stop()

    async def hand_over(self, node_id: str) -> None:
        """Have the leader copy the data that only the node `node_id` stores. Raises FailedPrecondition.

        Does nothing if this node has no session with a leader.
        """
        if self.connected:
            await hand_over(self._leader, node_id)

    async def notify_leave(self) -> None:
        """Notify the leader that this node is leaving. Best effort."""
        if not self._duplicate_error:
            await self._leader.notify("node.leave", {"node_id": self.record.node_id}, timeout=5.0)

    async def wait_ready(self) -> None:
        """Wait until a manager has joined the Raft group. Returns immediately on a worker."""
        if self._identity.certificate.role == "manager":
            await self._raft_member.joined.wait()

    async def force_new_cluster(self) -> None:
        """Become the only manager, keeping the committed state (--force-new-cluster)."""
        if self._manager is None:
            raise Unavailable("this node is not a manager")
        await self._manager.force_new_cluster()

    async def seed_log(self, state: ClusterState) -> None:
        """Write a Raft log that begins with `state`, before `start`. Raises OSError or ValueError."""
        log = self._make_log(Store(), bootstrap=False)
        try:
            image = await self._deps.disk.run_blocking(lambda: serialization.save(state))
            await log.seed(state.version, image)
        finally:
            await log.stop()

    async def reconnect(self, address: str, *, force: bool) -> None:
        """Verify the manager at `address`, then persist and use its list of managers. Raises ClusterError."""
        must_keep_role = self.record.node_id if self.record.has_log and not force else ""
        managers = await reconnect.find_managers(self._transport, address, must_keep_role)
        try:
            await self._records.update(managers=managers)
        except OSError as error:
            raise Unavailable(f"cannot save the manager's address: {error}") from None
        await self._agent.reconnect(list(managers))
        logger.info("manager addresses replaced: managers=%s", ",".join(at for _, at in managers))

    @property
    def connected(self) -> bool:
        """Whether the agent has a session with the leader."""
        return self._agent.connected

    # ---- manager

    def _make_log(self, store: Store, *, bootstrap: bool) -> ReplicatedLog:
        return self._deps.make_log(
            self._raft_member.id,
            self._address_monitor.current.advertise,
            self._transport,
            store,
            self._encryptor,
            bootstrap=bootstrap,
            on_empty_log=self._check_log_not_lost,
        )

    async def _start_manager(self, *, bootstrap: bool, retry_in_background: bool = False) -> None:
        store = Store()
        store.watch(self._on_state_change)
        member_id = self._raft_member.id
        address = self._address_monitor.current
        log = self._make_log(store, bootstrap=bootstrap)
        manager = Manager(
            member_id,
            lambda: self._address_monitor.current.advertise,
            log,
            store,
            self._transport,
            self._deps.clock,
            self._deps.entropy,
            on_stalled=self._agent.manager_stalled,
            instance=self._claim().instance,
            rules=rules_of(self._deps.features),
            parts=[feature.manager_part for feature in self._deps.features],
        )
        manager.register()
        if not self._listening:
            self._agent.reserve_port(addresses.split(address.listen, addresses.DEFAULT_PORT)[1])
            await self._transport.start(address.listen)
            self._listening = True
        try:
            await manager.start(retry=retry_in_background)
            await self._raft_member.record_log_exists(manager.log)
        except BaseException:
            await manager.stop()
            raise
        self._manager = manager
        self._manager_started()
        self.autolock.wake_up()
        self._spawn(lambda: self._maintain_membership(manager), "raft-membership")

    def _check_log_not_lost(self) -> None:
        """Raise ValueError if this member's log was deleted, since it could then vote twice in a term."""
        if self.record.has_log:
            raise ValueError(RAFT_LOG_MISSING)

    def _on_state_change(self, before: ClusterState, after: ClusterState) -> None:
        if after.cluster is not None and before.cluster is not after.cluster:
            self._revoked.replace((entry.node_id for entry in after.cluster.revoked), ())
            self.autolock.wake_up()

    async def _maintain_membership(self, manager: Manager) -> None:
        await self._raft_member.maintain(manager.log, lambda: self._manager is manager)
        if self._raft_member.must_rejoin:
            self._role_changed.set()

    async def _request_membership(self, body: Body) -> Body:
        new = body["lineage"] is None  # a new member must first receive the whole log
        return await self._call_leader("control.join_raft", body, timeout=30.0 if new else 10.0)

    async def _call_leader(self, method: str, body: Body, *, timeout: float = 10.0) -> Body:
        """Call the leader.

        If this node is the leader, it is called directly, which works even without a valid certificate. That
        does not apply once the node has been made a worker: its manager then leads only a superseded log
        epoch.
        """
        manager = self._manager if self._role == "manager" else None
        if manager is not None and manager.log.status().role is RaftRole.LEADER:
            return await manager.leader.call(method, body)
        return await self._leader.call(method, body, timeout=timeout)

    # ---- cluster updates

    def _on_cluster(self, message: m.Welcome | m.ClusterUpdate) -> None:
        self._rotation.announce(message.rotation)
        if self._raft_member.accept_role(message, self._role):
            self._role = message.node_role
            self._role_changed.set()
        managers = tuple((manager.node_id, manager.address) for manager in message.managers)
        if managers and managers != self.record.managers:
            self._records.update_in_memory(managers=managers)
            self._managers_changed.set()

    async def _persist_managers(self) -> None:
        """Persist the manager list on every change. After a restart, the managers known at join may all be
        gone.
        """
        backoff = Backoff(logger)
        while True:
            await self._managers_changed.wait()
            self._managers_changed.clear()
            try:
                await self._records.update()
                backoff.reset("managers")
            except OSError as error:
                self._managers_changed.set()
                reason = f"cannot persist the manager addresses: {error}"
                await asyncio.sleep(backoff.record_failure("managers", reason))

    async def _on_removed(self) -> None:
        self._spawn(self._removed_callback, "removed")

    def _on_duplicate(self, error: str) -> None:
        self._duplicate_error = error
        self._spawn(lambda: self._duplicated_callback(error), "duplicate")

    async def _watch_role(self) -> None:
        """Apply each role change, retrying until it succeeds."""
        while True:
            await self._role_changed.wait()
            self._role_changed.clear()
            try:
                await self._apply_role()
            except Exception as error:  # retry even after a bug
                self._record_failure("role", error, self._errors.get("role"))
                self._role_applied.set()
                await asyncio.sleep(RETRY_INTERVAL)
                self._role_changed.set()
            else:
                self._errors.pop("role", None)
                self.autolock.wake_up()
                self._role_applied.set()

    async def _apply_role(self) -> None:
        """Renew the certificate if the role changed, then start or stop the manager."""
        await self._leave_raft_if_needed()  # finish an interrupted removal before rejoining
        await self._renewal.ensure_role()
        await self._leave_raft_if_needed()
        if self._identity.certificate.role == "manager" and self._manager is None:
            logger.info("starting manager")
            if not self._listening:
                self._address_monitor.current = self._address_monitor.detect()
            await self._start_manager(bootstrap=False, retry_in_background=True)

    async def _leave_raft_if_needed(self) -> None:
        """Discard the Raft membership after a demotion, a removal or an interrupted discard."""
        worker = self._identity.certificate.role == "worker" and (self._manager or self.record.has_log)
        if not (worker or self._raft_member.must_rejoin or self.record.leaving_raft):
            return
        if self._manager is not None:
            logger.info(
                "stopping manager: demoted to worker"
                if worker
                else "stopping manager: must rejoin as a new Raft member"
            )
            await self._manager.stop()
            self._manager = None
        await self._raft_member.discard()

    async def _watch_address(self) -> None:
        """Track address changes. Restart the member if a manager's listen address changes."""
        while True:
            address = await self._address_monitor.wait_moved()
            if self._listening:
                logger.warning("manager address changed: address=%s", address.advertise)
                if address.listen != self._address_monitor.current.listen:
                    break
            self._address_monitor.current = address
        await self._moved_callback(address)

    def _record_failure(self, name: str, error: Exception, last_message: str | None) -> str:
        """Record an error for `problem` and log it if it changed, with a traceback if it is unexpected."""
        asyncio.get_running_loop()  # raises without a loop: finalization after loop shutdown is not a failure
        message = str(error) or type(error).__name__
        if message != last_message:
            unexpected = not isinstance(error, (OSError, ValueError, TransportError))
            logger.error(
                "background task failed, retrying: task=%s error=%s", name, message, exc_info=unexpected
            )
        self._errors[name] = message
        return message

    def _spawn(self, work: Callable[[], Awaitable[None]], name: str) -> asyncio.Task[None]:
        """Run `work` in a background task, and rerun it whenever it fails."""

        async def run() -> None:
            last_message = None
            while True:
                try:
                    return await work()
                except Exception as error:
                    last_message = self._record_failure(name, error, last_message)
                await asyncio.sleep(RETRY_INTERVAL)
                self._errors.pop(name, None)

        task = asyncio.create_task(run(), name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _noop() -> None:
    """Do nothing. Used as a barrier in the disk's job queue."""
