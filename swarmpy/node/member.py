"""A node inside a cluster: its wire, its agent, its manager if it is one, and its certificate.

What belongs here: starting and stopping these together, following the role that the cluster gives, renewal.
What does not: how a node enters or leaves a cluster (node.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from typing import Any

from swarmpy.agent.agent import Agent
from swarmpy.agent.backoff import Backoff
from swarmpy.agent.network.attachments import AttachmentManager
from swarmpy.manager.manager import Manager
from swarmpy.manager.store import Store
from swarmpy.model import messages as m
from swarmpy.model.errors import Unavailable
from swarmpy.node import addresses
from swarmpy.node.address_monitor import AddressMonitor, NodeAddress
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.leader_client import LeaderClient
from swarmpy.node.raft_member import LocalRaftMember
from swarmpy.node.record import MembershipRecord, RecordStore
from swarmpy.node.renewal import CertificateRenewer
from swarmpy.pki.authorization import RevocationList
from swarmpy.pki.encryption import Encryptor
from swarmpy.pki.identity import IdentityHolder, NodeIdentity
from swarmpy.ports import Body, ControlPlane, RaftRole, RpcTransport, TransportError
from swarmpy.state.snapshot import ClusterState

logger = logging.getLogger(__name__)

RAFT_LOG_MISSING = (
    "the journal of this manager is missing from its state directory, and with it what it promised and "
    "whom it voted for: it must not take part again under this seat; demote this node and promote it again "
    "('swarmpy node demote', 'swarmpy node promote' on another manager), or, where it was the only manager, "
    "put the directory back from a backup or leave with --force"
)
SHUTDOWN_NOTICE_TIMEOUT = 2.0
"""Seconds for telling the leader that this daemon ends."""
RETRY_INTERVAL = 1.0
"""Seconds between attempts to take a seat among the managers, or to start a log that stopped."""


class ClusterMember:
    """See the file's charter. `removed` is called when the cluster no longer knows this node, `moved` when a
    manager has to listen elsewhere: it begins anew, as after a restart of the daemon, and is `here` then."""

    def __init__(
        self,
        deps: NodeDependencies,
        record: MembershipRecord,
        identity: NodeIdentity,
        encryptor: Encryptor,
        removed: Callable[[], Awaitable[None]],
        moved: Callable[[NodeAddress], Awaitable[None]],
        current_address: NodeAddress | None = None,
    ) -> None:
        self._deps, self._encryptor, self._removed_callback, self._moved_callback = (
            deps,
            encryptor,
            removed,
            moved,
        )
        self._records = RecordStore(deps.disk, record)
        self._address_monitor = AddressMonitor(deps, self._records, self._peer_addresses, current_address)
        self._identity = IdentityHolder(identity)
        self._revoked = RevocationList()
        self._transport: RpcTransport = deps.make_transport(self._identity, self._revoked)
        self._leader = LeaderClient(
            self._transport, lambda: self._manager_addresses(self._address_monitor.local_address)
        )
        self._agent = Agent(
            node_id=record.node_id,
            cluster_id=record.cluster_id,
            engine=deps.engine,
            sockets=deps.sockets,
            mounts=deps.make_mounts(record.node_id),
            transport=self._transport,
            disk=deps.disk,
            clock=deps.clock,
            entropy=deps.entropy,
            managers=list(record.managers),
            address=lambda: self._address_monitor.host,
            local_manager=lambda: self._address_monitor.local_address,
            network_ports=deps.network,
            call_leader=self._leader.call,
            on_cluster=self._on_cluster,
            on_removed=self._on_removed,
        )
        self._renewal = CertificateRenewer(
            deps, self._identity, encryptor, self._call_leader, lambda: self._role
        )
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
        """By what has them."""

    @property
    def record(self) -> MembershipRecord:
        """What this node remembers of its membership."""
        return self._records.current

    @property
    def address(self) -> str:
        """The address of this node, as others know it or will."""
        return self._address_monitor.current.host

    # ------------------------------------------------------------ what others see

    @property
    def is_manager(self) -> bool:
        """Whether this node is a manager, also one that is not at its post yet, or cannot be."""
        return self._manager is not None or self._identity.certificate.role == "manager"

    @property
    def certificate_validity(self) -> tuple[int, int]:
        """When this node's certificate begins and ends, in ns since the epoch."""
        return self._identity.certificate.not_before, self._identity.certificate.not_after

    @property
    def problem(self) -> str:
        """What keeps this node from doing its part; "" when nothing does."""
        failure = self._manager.problem if self._manager else None
        message = failure or next(iter(self._errors.values()), "") or self._raft_member.problem
        return message or self._renewal.problem or self._agent.unknown_node_error

    @property
    def control(self) -> ControlPlane | None:
        """The control plane of this node's manager."""
        return self._manager.control if self._manager else None

    @property
    def standalones(self) -> AttachmentManager | None:
        """The containers of this node's users in networks of the cluster."""
        return self._agent.attachments

    @property
    def managers(self) -> tuple[tuple[str, str], ...]:
        """(node id, address) of the managers known."""
        return tuple(self._manager_addresses(self._address_monitor.current.advertise))

    def _manager_addresses(self, own_address: str) -> list[tuple[str, str]]:
        known = self._agent.managers or self.record.managers
        return [(one, own_address if one == self.record.node_id else address) for one, address in known]

    def _peer_addresses(self) -> list[str]:
        return [address for one, address in self.record.managers if one != self.record.node_id]

    # ------------------------------------------------------------ life

    async def start(self, engine_info: Mapping[str, Any], *, bootstrap: bool) -> None:
        """Take part for the first time. `engine`: what the Engine said of itself just now. Raises OSError,
        ValueError or WireError with a sentence; it can still say goodbye then, and has to be stopped."""
        if self._identity.certificate.role == "manager":
            await self._start_manager(bootstrap=bootstrap)
        await self._agent.start(engine_info)
        self._spawn(self._watch_role, "role")
        self._spawn(self._renewal.run, "renewal")
        self._spawn(self._renewal.persist_loop, "certificate")
        self._spawn(self._persist_managers, "managers")
        self._spawn(self._watch_address, "address")

    async def resume(self) -> None:
        """Take part again after a restart. What keeps the manager from its part is tried again until it
        works (`problem` says what it is), and meanwhile the agent does its own."""
        self._role_changed.set()
        role_task = self._spawn(self._watch_role, "role")
        applied = asyncio.ensure_future(self._role_applied.wait())
        await asyncio.wait({role_task, applied}, return_when=asyncio.FIRST_COMPLETED)
        applied.cancel()
        if role_task.done():
            role_task.result()  # it was cancelled: this node stops
        if not await self._start_agent():
            self._spawn(self._retry_start_agent, "agent")
        self._spawn(self._renewal.run, "renewal")
        self._spawn(self._renewal.persist_loop, "certificate")
        self._spawn(self._persist_managers, "managers")
        self._spawn(self._watch_address, "address")

    async def _start_agent(self) -> bool:
        """Whether the agent runs; `problem` says why it does not."""
        try:
            await self._agent.start()
        except OSError as error:
            if self._errors.get("agent") != str(error):
                logger.error("the agent of this node does not start yet: %s", error)
            self._errors["agent"] = str(error)
            return False
        self._errors.pop("agent", None)
        return True

    async def _retry_start_agent(self) -> None:
        """A kernel that is short of memory for a moment costs no node its place."""
        while True:
            await asyncio.sleep(RETRY_INTERVAL)
            if await self._start_agent():
                return

    async def stop(self, *, machine: bool | None = None) -> None:
        """Stop; containers stay as they are. `machine`: whether the machine shuts down or just the daemon
        ends, for the leader to know; None where it is not told."""
        current = asyncio.current_task()
        tasks = [task for task in self._tasks if task is not current]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self._renewal.stop()
        await self._agent.stop()
        if machine is not None:
            body = {"node_id": self.record.node_id, "machine": machine}
            await self._leader.notify("node.ends", body, timeout=SHUTDOWN_NOTICE_TIMEOUT)
        await self._deps.disk.run_blocking(
            _noop
        )  # what was being written is on the disk now, not after a wipe
        if self._manager is not None:
            await self._manager.stop()
        await self._transport.stop()
        self._raft_member.joined.set()  # nobody waits for it here any more

    async def wipe(self) -> None:
        """Stop, and stop and remove all containers of the cluster on this node."""
        await self._agent.wipe()
        await self.stop()

    async def notify_leave(self) -> None:
        """Tell the leader that this node leaves; best effort."""
        await self._leader.notify("node.leave", {"node_id": self.record.node_id}, timeout=5.0)

    async def wait_ready(self) -> None:
        """Return once this node is registered; a manager also has its seat."""
        if self._identity.certificate.role == "manager":
            await self._raft_member.joined.wait()

    async def force_new_cluster(self) -> None:
        """Begin anew as the only manager, keeping the committed state (--force-new-cluster)."""
        if self._manager is None:
            raise Unavailable("this node is not a manager")
        await self._manager.force_new_cluster()

    # ------------------------------------------------------------ manager

    async def _start_manager(self, *, bootstrap: bool, retry_in_background: bool = False) -> None:
        store = Store()
        store.watch(self._on_state_change)
        member_id, address = self._raft_member.id, self._address_monitor.current
        log = self._deps.make_log(
            member_id,
            address.advertise,
            self._transport,
            store,
            self._encryptor,
            bootstrap=bootstrap,
            on_empty_log=self._check_log_not_lost,
        )
        manager = Manager(
            member_id,
            lambda: self._address_monitor.current.advertise,
            log,
            store,
            self._transport,
            self._deps.clock,
            self._deps.entropy,
            on_stalled=self._agent.manager_stalled,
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
        self._spawn(lambda: self._maintain_membership(manager), "seat")

    def _check_log_not_lost(self) -> None:
        """Nothing of a log is on the disk. Whoever empties it to make room must not have us vote anew."""
        if self.record.has_log:
            raise ValueError(RAFT_LOG_MISSING)

    def _on_state_change(self, before: ClusterState, after: ClusterState) -> None:
        if after.cluster is not None and before.cluster is not after.cluster:
            self._revoked.replace((entry.node_id for entry in after.cluster.revoked), ())

    async def _maintain_membership(self, manager: Manager) -> None:
        await self._raft_member.maintain(manager.log, lambda: self._manager is manager)
        if self._raft_member.must_rejoin:
            self._role_changed.set()

    async def _request_membership(self, body: Body) -> Body:
        new = body["lineage"] is None  # and gets all of the log before it has the seat
        return await self._call_leader("control.join_raft", body, timeout=30.0 if new else 10.0)

    async def _call_leader(self, method: str, body: Body, *, timeout: float = 10.0) -> Body:
        """Where that is this node's own manager, no wire is needed, for which it may lack a certificate."""
        if self._manager is not None and self._manager.log.status().role is RaftRole.LEADER:
            return await self._manager.leader.call(method, body)
        return await self._leader.call(method, body, timeout=timeout)

    # ------------------------------------------------------------ what the cluster says

    def _on_cluster(self, message: m.Welcome | m.ClusterUpdate) -> None:
        if self._raft_member.accept_role(message, self._role):
            self._role = message.node_role
            self._role_changed.set()
        managers = tuple((manager.node_id, manager.address) for manager in message.managers)
        if managers and managers != self.record.managers:
            self._records.update_in_memory(managers=managers)
            self._managers_changed.set()

    async def _persist_managers(self) -> None:
        """Write down who the managers are whenever that changes: after a restart they are the way back, and
        those that were known at the join may all be gone by then."""
        backoff = Backoff(logger)
        while True:
            await self._managers_changed.wait()
            self._managers_changed.clear()
            try:
                await self._records.update()
                backoff.reset("managers")
            except OSError as error:
                self._managers_changed.set()
                reason = f"the managers' addresses cannot be written down yet: {error}"
                await asyncio.sleep(backoff.record_failure("managers", reason))

    async def _on_removed(self) -> None:
        self._spawn(self._removed_callback, "removed")

    async def _watch_role(self) -> None:
        """Whenever the role may have changed, make of this node what it says; again until that works."""
        while True:
            await self._role_changed.wait()
            self._role_changed.clear()
            try:
                await self._apply_role()
            except Exception as error:  # a defect, too, costs no more than a pause
                self._record_failure("role", error, self._errors.get("role"))
                self._role_applied.set()
                await asyncio.sleep(RETRY_INTERVAL)
                self._role_changed.set()
            else:
                self._errors.pop("role", None)
                self._role_applied.set()

    async def _apply_role(self) -> None:
        """Renew the certificate when the role changed, then start or stop the manager."""
        await (
            self._leave_raft_if_needed()
        )  # what an earlier attempt left half-done, before another seat is taken
        await self._renewal.ensure_role()
        await self._leave_raft_if_needed()
        if self._identity.certificate.role == "manager" and self._manager is None:
            logger.info("this node is a manager")
            if not self._listening:
                self._address_monitor.current = self._address_monitor.detect()
            await self._start_manager(bootstrap=False, retry_in_background=True)

    async def _leave_raft_if_needed(self) -> None:
        """Give up the seat of a worker, one that was lost, and one that was given up half."""
        worker = self._identity.certificate.role == "worker" and (self._manager or self.record.has_log)
        if not (worker or self._raft_member.must_rejoin or self.record.leaving_raft):
            return
        if self._manager is not None:
            logger.info("this node is a worker now" if worker else "this manager needs another seat")
            await self._manager.stop()
            self._manager = None
        await self._raft_member.discard()

    async def _watch_address(self) -> None:
        """A manager is known by its address: where its machine has another one, it goes by that."""
        while True:
            address = await self._address_monitor.wait_moved()
            if self._listening:
                logger.warning("this manager is at %s now", address.advertise)
                if address.listen != self._address_monitor.current.listen:
                    break
            self._address_monitor.current = address
        await self._moved_callback(address)

    def _record_failure(self, name: str, error: Exception, last_message: str | None) -> str:
        """Show what is wrong; the daemon's log has it once, and where it is a defect with its traceback."""
        asyncio.get_running_loop()  # raises where there is none: what is closed after its loop has not failed
        message = str(error) or type(error).__name__
        if message != last_message:
            unexpected = not isinstance(error, (OSError, ValueError, TransportError))
            logger.error("%s failed, and is tried again: %s", name, message, exc_info=unexpected)
        self._errors[name] = message
        return message

    def _spawn(self, work: Callable[[], Awaitable[None]], name: str) -> asyncio.Task[None]:
        """Do it in the background, again where it fails: nobody else would until the daemon restarts."""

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
    """A job that only waits for the jobs before it."""
