"""The implementation of `ports.LocalNode`: init, join, leave and recovery after a restart."""

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Any

from swarmpy.agent.cleanup import remove_leftovers
from swarmpy.agent.network.attachments import AttachmentManager
from swarmpy.model.commands import InitCluster
from swarmpy.model.errors import (
    ClusterError,
    FailedPrecondition,
    InvalidArgument,
    PermissionDenied,
    Unavailable,
    error_from_name,
)
from swarmpy.model.network.tunnels import UnderlaySpec
from swarmpy.model.objects import StandaloneContainer
from swarmpy.model.streams.traffic import Versions
from swarmpy.node import addresses, bootstrap, preflight, reconnect, record, restore
from swarmpy.node.address_monitor import NodeAddress
from swarmpy.node.autolock import LOCKED, LockedEndpointHandler
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.join import request_admission
from swarmpy.node.member import RETRY_INTERVAL, ClusterMember
from swarmpy.node.record import MembershipRecord
from swarmpy.pki.errors import LockedError, PkiError, TokenError, WrongUnlockKeyError
from swarmpy.pki.identity import NodeIdentity, make_key_and_csr
from swarmpy.pki.keyring import Keyring
from swarmpy.pki.tokens import parse_unlock_key
from swarmpy.plan.admission.cluster import require_cluster
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.ports import (
    AttachRequest,
    ControlPlane,
    EngineError,
    InitRequest,
    JoinRequest,
    NodeView,
    RaftError,
    RemoteError,
    RestoreRequest,
    TransportError,
)
from swarmpy.ports.cluster import ALREADY_MEMBER, LEAVE_LAST_MANAGER
from swarmpy.ports.metrics import NodeMetrics
from swarmpy.state.cluster_state import ClusterState

logger = logging.getLogger(__name__)

JOIN_TIMEOUT = 20.0
"""Seconds after which a join request returns and the join continues in the background, as in Docker."""

JOIN_TIMED_OUT = (
    "Timeout was reached before node joined. The attempt to join the swarm will continue in the "
    'background. Use the "docker info" command to see the current swarm status of your node.'
)
JOIN_ABORTED = (
    "The join was aborted: this node left or was removed from the swarm before the join completed. "
    'Check its status with "docker info", then join again.'
)
MANAGER_LEAVE = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "Removing this node leaves {left} managers out of {all}. Without a Raft quorum your swarm will be "
    "inaccessible. The only way to restore a swarm that has lost consensus is to reinitialize it with "
    "`--force-new-cluster`. Use `--force` to suppress this message."
)
DUPLICATE = "this machine is a copy of another node: leave with --force, then join as a new node"
RECORD_UNREADABLE = "cannot read this node's membership record ({why}); retrying"
LEAVE_WITH_RAFT_LOG = (
    "This node has a manager's Raft log and may be the last manager. Leaving erases the log and all "
    "swarm state in it. Use `--force` to ignore this message. Current error: {why}"
)
WRONG_UNLOCK_KEY = (
    "swarm could not be unlocked: invalid key provided. If the key was rotated while this manager was down "
    "or locked, use the previous key."
)
AUTOLOCK_PENDING = (
    "the cluster was updated, but this manager has not applied the change yet and keeps trying: {why}. Run "
    "'swarmpy swarm unlock-key' for the current key, and keep the previous one too"
)
FORCE_WITH_AUTOLOCK = (
    "--force-new-cluster keeps the cluster's settings: omit --autolock, and run "
    "'swarmpy swarm update --autolock=true' afterwards"
)


class Node:
    """A node's cluster membership. `on_change` is called after it joins, leaves or becomes a manager."""

    def __init__(self, deps: NodeDependencies, on_change: Callable[[], None] = lambda: None) -> None:
        self._deps = deps
        self._on_change = on_change
        self._member: ClusterMember | None = None
        self._lock = asyncio.Lock()
        self._join_task: asyncio.Task[None] | None = None
        self._resume_task: asyncio.Task[None] | None = None
        self._pending_csrs: dict[JoinRequest, tuple[bytes, bytes]] = {}
        """The key and CSR of an unanswered join, reused so that a retry is recognized as the same node."""
        self._error = ""
        self._keyring: Keyring | None = None
        """The open key file. It outlives a member, so that restarting the member needs no unlock key."""
        self._locked: MembershipRecord | None = None
        """The membership that waits for the unlock key."""

    # ---- ports.LocalNode

    def view(self) -> NodeView:
        """Return the node's current status."""
        member = self._member
        locked = self._locked
        if locked is not None:
            return NodeView(
                "locked", locked.node_id, is_manager=True, error=LOCKED, cluster_id=locked.cluster_id
            )
        if member is None:
            if self._join_task is not None and not self._join_task.done():
                return NodeView(state="pending", error=self._error)
            return NodeView(state="error" if self._error else "inactive", error=self._error)
        problem = member.problem or self._error
        return NodeView(
            state="error" if problem else "active",
            node_id=member.record.node_id,
            address=member.address,
            is_manager=member.is_manager,
            error=problem,
            managers=member.managers,
            cluster_id=member.record.cluster_id,
            certificate_validity=member.certificate_validity,
            balancer=member.balancer,
            info=member.info,
        )

    @property
    def control(self) -> ControlPlane | None:
        """The control plane, or None if this node is not an active manager."""
        return self._member.control if self._member else None

    def metrics(self) -> NodeMetrics | None:
        """Return this node's measurements, or None if it is in no cluster."""
        return self._member.metrics() if self._member else None

    async def request_totals(self) -> Mapping[str, Versions]:
        """Return what this node's proxy has served, by service name."""
        return await self._member.request_totals() if self._member else {}

    def record_refusal(self, task_id: str, call: str) -> None:
        """Report a call that a task's read-only Docker socket has refused."""
        if self._member:
            self._member.record_refusal(task_id, call)

    async def start(self) -> None:
        """Resume the membership stored on disk, if any.

        Failures are reported in `view().error`. Disk read errors are retried in the background.
        """
        if not await self._resume():
            self._resume_task = asyncio.create_task(self._retry_resume(), name="membership")

    async def stop_tasks(self) -> bool:
        """Stop this node's tasks for a host shutdown, before `stop`. Return whether all have stopped."""
        return self._member is not None and await self._member.stop_tasks()

    async def stop(self, *, host_shutdown: bool = False) -> None:
        """Stop the node, leaving containers and state in place, and notify the leader.

        `host_shutdown` says that `stop_tasks` has succeeded. The leader then marks the node down at once.
        Otherwise the leader expects the daemon to restart, and waits longer than usual.
        """
        for task in (self._join_task, self._resume_task):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        if self._member is not None:
            await self._member.stop(host_shutdown=host_shutdown)
        await self._end_locked()

    async def init(self, request: InitRequest) -> str:
        """Create a cluster and return this node's ID."""
        async with self._lock:
            if request.force_new_cluster and self.view().state != "inactive":
                return await self._force_new_cluster(request)
            self._require_not_in_swarm()
            listening = addresses.resolve_listen(request.listen_address, self._deps.interfaces)
            advertised = addresses.resolve_advertise(
                request.advertise_address, listening, self._deps.interfaces
            )
            data_address = addresses.resolve_data_path(request.data_path_address, self._deps.interfaces)
            engine_info = await self._check_engine()
            description = await bootstrap.first_description(self._deps.sockets, _hostname(engine_info))
            created = bootstrap.cluster(self._deps.clock, self._deps.entropy, request)
            created = bootstrap.with_features(
                created, request, description, data_address or advertised[0], self._deps.features
            )
            await preflight.check_features(self._deps, created.cluster)
            membership = MembershipRecord(
                node_id=created.node_id,
                cluster_id=created.cluster.id,
                listen=addresses.join(*listening),
                advertise=addresses.join(*advertised),
                advertise_is_local=self._deps.has_address(advertised[0]),
                managers=((created.node_id, addresses.join(*advertised)),),
            )
            await preflight.check_disk(self._deps)
            if reason := await preflight.manager_blocker(self._deps, membership.listen):
                raise FailedPrecondition(reason)
            try:
                await self._start_member(
                    membership, created.identity, engine_info, created.cluster.unlock_key, bootstrap=True
                )
                await self._submit_init(
                    bootstrap.init_command(
                        created, request, membership, advertised[0], data_address, description
                    )
                )
            except BaseException:
                await self._abort_membership()
                raise
            self._on_change()
            return created.node_id

    async def join(self, request: JoinRequest) -> None:
        """Join a cluster."""
        async with self._lock:
            self._require_not_in_swarm()
            if not request.remote_addresses:
                raise InvalidArgument("at least 1 RemoteAddr is required to join")
            if not request.token:
                raise InvalidArgument(
                    "a join token is required: run 'docker swarm join-token worker' on a manager"
                )
            engine_info = await self._check_engine()
            self._error = ""
            self._join_task = asyncio.create_task(self._join(request, engine_info), name="join")
            done, _ = await asyncio.wait({self._join_task}, timeout=JOIN_TIMEOUT)
        if not done:
            self._join_task.add_done_callback(_log_background_join_failure)
            raise Unavailable(f"{JOIN_TIMED_OUT} {self.view().error}".strip())
        if self._join_task.cancelled():
            raise Unavailable(JOIN_ABORTED)
        self._join_task.result()

    async def restore(self, request: RestoreRequest) -> tuple[str, str]:
        """Become the only manager of a cluster from a backup. Returns this node's ID and its HOST:PORT."""
        async with self._lock:
            worker = self._stranded_worker(require_cluster(request.state).id)
            if worker is None:
                self._require_not_in_swarm()
            engine_info = await self._check_engine()
            own_id = worker.record.node_id if worker else ""
            restored = await restore.prepare(self._deps, request, _hostname(engine_info), own_id)
            membership, unlock_key = restored.record, require_cluster(restored.state).unlock_key
            await preflight.check_features(self._deps, require_cluster(restored.state))
            if worker is None:
                await preflight.check_disk(self._deps)  # this wipes leftovers, so not for a member
            if reason := await preflight.manager_blocker(self._deps, membership.listen):
                raise FailedPrecondition(reason)
            if worker is not None:
                await self._abort_membership()  # its containers go on, and the new manager adopts them
            try:
                await self._start_member(
                    membership,
                    restored.identity,
                    engine_info,
                    unlock_key,
                    bootstrap=False,
                    seed=restored.state,
                )
                await self._require_control().read_state()  # waits for the election
            except BaseException:
                await self._abort_membership()
                raise
            self._on_change()
            return membership.node_id, membership.advertise

    async def reconnect(self, address: str, *, force: bool = False) -> None:
        """Use the manager at `address` from now on, and wait for a session with its leader."""
        async with self._lock:
            member = self._member
            if member is None:
                raise Unavailable(self._error or "This node is not part of a swarm: use 'swarmpy join'")
            await member.reconnect(address, force=force)
        deadline = self._deps.clock.monotonic() + reconnect.SESSION_TIMEOUT
        while not member.connected:
            if self._member is not member or self._deps.clock.monotonic() > deadline:
                raise Unavailable(self.view().error or reconnect.NO_SESSION.format(address=address))
            await asyncio.sleep(reconnect.POLL_INTERVAL)

    async def unlock(self, unlock_key: str) -> None:
        """Open a locked manager's key file and resume its membership."""
        async with self._lock:
            if self._locked is None:
                raise FailedPrecondition("swarm is not locked")
            try:
                parse_unlock_key(unlock_key)
                self._keyring = self._deps.make_encryptor(create=False, unlock_key=unlock_key)
            except TokenError as error:
                raise InvalidArgument(str(error)) from None
            except WrongUnlockKeyError:
                logger.warning("unlock refused: reason=wrong-key")
                raise PermissionDenied(WRONG_UNLOCK_KEY) from None
            except (OSError, PkiError) as error:
                raise Unavailable(f"cannot read this node's key file: {error}") from None
            await self._end_locked()
            await self.start()
        self._on_change()
        if self._member is None:
            raise Unavailable(f"the key is correct, but this node cannot start: {self._error}")

    async def sync_autolock(self) -> None:
        """Wait until this node's disk is protected as its cluster state demands."""
        try:
            if self._member is not None:
                await self._member.autolock.sync()
        except (OSError, RaftError, ClusterError) as error:
            raise Unavailable(AUTOLOCK_PENDING.format(why=error)) from None

    async def attach(self, request: AttachRequest) -> tuple[StandaloneContainer, Mapping[str, LocalNetwork]]:
        """Attach a local standalone container to cluster networks."""
        return await self._require_standalones().attach(request)

    def finish_attach(self, standalone_id: str) -> None:
        """Signal that the container has been created, or never will be."""
        if self._member is not None and self._member.standalones is not None:
            self._member.standalones.attach_finished(standalone_id)

    async def detach(self, standalone_id: str, networks: tuple[str, ...] = ()) -> None:
        """Detach a standalone container from `networks`, or from all networks if empty."""
        await self._require_standalones().detach(standalone_id, networks)

    def _require_standalones(self) -> AttachmentManager:
        standalones = self._member.standalones if self._member is not None else None
        if self._locked is not None:
            raise Unavailable(LOCKED)
        if standalones is None:
            raise Unavailable("This node is not part of a swarm, or swarm networking is not available on it")
        return standalones

    async def hand_over(self, node_id: str) -> None:
        """Wait until other nodes have the data that only `node_id` stores. Raises FailedPrecondition."""
        if self._member is not None:
            await self._member.hand_over(node_id)

    async def leave(self, *, force: bool = False) -> None:
        """Leave the cluster: notify the leader, remove the cluster's containers and wipe the local state."""
        joining = self._join_task is not None and not self._join_task.done()
        if self._join_task is not None and joining:
            self._join_task.cancel()
            await asyncio.gather(self._join_task, return_exceptions=True)
        async with self._lock:
            member = self._member
            if member is None:
                if not self._error and not joining:
                    raise Unavailable("This node is not part of a swarm")
                if self._error and not force and (self._locked or self._has_raft_log()):
                    raise Unavailable(LEAVE_WITH_RAFT_LOG.format(why=self._error))
                if self._error:
                    await self._remove_leftovers()
                    self._deps.wipe_mounts()
                await self._end_locked()
                self._wipe_state()
                return
            if member.is_manager and not force:
                raise Unavailable(_leave_error_message(member))
            await member.notify_leave()
            await member.wipe()
            self._member = None
            self._wipe_state()

    # ---- helpers

    async def _resume(self, current_address: NodeAddress | None = None) -> bool:
        """Resume the membership stored on disk, if any. Returns False if this should be retried."""
        previous_member = self._member
        previous_error = self._error
        self._error = ""
        try:
            membership = record.load(self._deps.disk)
            if membership is None:
                return True
            if self._deps.disk.exists(record.DUPLICATE_FILE):
                reason = self._deps.disk.read(record.DUPLICATE_FILE).decode(errors="replace")
                self._member = None
                self._error = reason or DUPLICATE
                logger.error("node identity is in use on another machine: error=%s", self._error)
                # The daemon may have stopped before it had removed the duplicate containers.
                self._resume_task = asyncio.create_task(self._remove_leftovers())
                return True
            try:
                encryptor = self._keyring = self._keyring or self._deps.make_encryptor(create=False)
            except LockedError:
                await self._begin_locked(membership)
                return True
            identity = NodeIdentity.load(self._deps.disk, encryptor)
            self._member = ClusterMember(
                self._deps,
                membership,
                identity,
                encryptor,
                self._on_removed,
                self._on_moved,
                self._on_duplicate,
                current_address,
                manager_started=self._on_change,
            )
            await self._member.resume()
        except (OSError, ValueError, TransportError) as error:
            self._error = str(error)
            retry = False
            if isinstance(error, OSError) and self._member is previous_member:
                self._error = RECORD_UNREADABLE.format(why=error.strerror or error)
                retry = True
            if self._error != previous_error:
                logger.error("cannot resume cluster membership: error=%s", self._error)
            return not retry
        return True

    async def _begin_locked(self, membership: MembershipRecord) -> None:
        """Wait for the unlock key. No agent runs, so containers, networks and standby DNS stay as is."""
        self._locked = membership
        self._error = LOCKED
        logger.warning("manager is locked, run 'swarmpy swarm unlock': node=%s", membership.node_id)
        try:
            await self._deps.network.driver.start(LockedEndpointHandler())
        except OSError as error:
            logger.warning("cannot serve the network driver while locked: error=%s", error)

    async def _end_locked(self) -> None:
        if self._locked is not None:
            await self._deps.network.driver.stop()
            self._locked = None

    async def _retry_resume(self) -> None:
        """Retry `_resume`, to survive transient disk errors and descriptor exhaustion."""
        done = False
        while not done:
            await asyncio.sleep(RETRY_INTERVAL)
            async with self._lock:
                done = await self._resume()
        self._on_change()

    def _has_raft_log(self) -> bool:
        """Return whether the disk has a Raft log. Assumes that it does if the disk is unreadable."""
        try:
            return record.has_raft_log(self._deps.disk)
        except OSError:
            return True

    def _stranded_worker(self, cluster_id: str) -> ClusterMember | None:
        """Return this node's membership if it is a worker of the cluster `cluster_id`, or else None.

        Raises FailedPrecondition if that worker still has a session with a manager.
        """
        member = self._member
        if member is None or member.is_manager or member.record.cluster_id != cluster_id:
            return None
        if member.connected:
            raise FailedPrecondition(
                "this worker still has a session with a manager: if all are lost, try again in half a minute"
            )
        return member

    def _require_not_in_swarm(self) -> None:
        if self._member is not None or self._error:
            raise Unavailable(ALREADY_MEMBER)
        if self._join_task is not None and not self._join_task.done():
            raise Unavailable(
                'This node is already joining a swarm. Use "docker swarm leave" to cancel that attempt first.'
            )

    async def _check_engine(self) -> Mapping[str, Any]:
        """Return the Engine's info. Raises Unavailable if it is not responding or is in a Docker swarm."""
        try:
            info = await self._deps.engine.info()
        except EngineError as error:
            raise Unavailable(f"this node needs a running Docker Engine: {error}") from None
        if (info.get("Swarm") or {}).get("LocalNodeState", "inactive") != "inactive":
            raise Unavailable(
                "this node's Docker Engine is already part of a Docker swarm: run 'docker swarm leave "
                "--force' against the Engine's own socket first"
            )
        return info

    async def _start_member(
        self,
        membership: MembershipRecord,
        identity: NodeIdentity,
        engine_info: Mapping[str, Any],
        unlock_key: str,
        *,
        bootstrap: bool,
        seed: ClusterState | None = None,
    ) -> None:
        """Persist the membership and start the member. With `seed`, its Raft log begins with that state."""
        try:
            encryptor = self._keyring = self._deps.make_encryptor(create=True, unlock_key=unlock_key)
            self._member = ClusterMember(
                self._deps,
                membership,
                identity,
                encryptor,
                self._on_removed,
                self._on_moved,
                self._on_duplicate,
                manager_started=self._on_change,
            )
            identity.save(self._deps.disk, encryptor)
            if seed is None:
                record.save(self._deps.disk, membership)
            else:
                with record.saved_last(self._deps.disk, membership):
                    await self._member.seed_log(seed)
            await self._member.start(engine_info, bootstrap=bootstrap)
        except (OSError, ValueError, TransportError) as error:
            raise Unavailable(f"cannot start this node as a cluster member: {error}") from error

    async def _submit_init(self, command: InitCluster) -> None:
        await self._require_control().submit(command)

    def _require_control(self) -> ControlPlane:
        if self._member is None or self._member.control is None:
            raise Unavailable("the first manager did not start; see the daemon's log")
        return self._member.control

    async def _force_new_cluster(self, request: InitRequest) -> str:
        if self._locked is not None:
            raise Unavailable(LOCKED)
        if self._member is None or not self._member.is_manager:
            raise Unavailable("--force-new-cluster must be run on a manager of the cluster to recover")
        if request.auto_lock and not (self._keyring and self._keyring.autolock):
            raise InvalidArgument(FORCE_WITH_AUTOLOCK)
        if request.underlay != UnderlaySpec():
            raise InvalidArgument("--force-new-cluster keeps the cluster's underlay: omit its flags")
        try:
            await self._member.force_new_cluster()
        except (OSError, ValueError, RaftError) as error:
            raise Unavailable(f"cannot create a new cluster from this manager's state: {error}") from error
        return self._member.record.node_id

    async def _abort_membership(self) -> None:
        """Roll back a membership that failed to start."""
        if self._member is not None:
            await self._member.stop()
        self._member = None
        self._wipe_state()

    async def _remove_leftovers(self) -> None:
        """Remove what an earlier agent has set up."""
        for feature in self._deps.features:
            await feature.stop_leftovers()
        others = [feature.remove_leftovers for feature in self._deps.features]
        await remove_leftovers(self._deps.engine, self._deps.network, others)

    def _wipe_state(self) -> None:
        if self._resume_task is not None:
            self._resume_task.cancel()  # there is nothing left to resume
        self._deps.wipe()
        self._error = ""
        self._keyring = None
        self._on_change()

    async def _on_removed(self) -> None:
        """Handle removal from the cluster: remove all tasks, wipe the state and report an error."""
        member = self._member
        if member is None:
            return
        if self._join_task is not None:
            self._join_task.cancel()  # a manager may still be waiting to join the Raft group
        await member.wipe()
        self._deps.wipe()  # retried on a disk error; no join is possible until it succeeds
        self._member = None
        self._error = "this node was removed from the swarm: leave with --force, then join again"
        self._on_change()

    async def _on_duplicate(self, error: str) -> None:
        """Stand down as the copy of another node: remove the duplicate tasks and stop using the identity.

        The state is kept until `leave`, because it may include a Raft log.
        """
        member = self._member
        disk = self._deps.disk
        if member is None:
            return
        logger.error("node identity is in use on another machine: error=%s", error)
        try:
            await disk.run_blocking(lambda: disk.replace(record.DUPLICATE_FILE, error.encode()))
        except OSError as failure:  # after a restart, the leader turns this machine away again
            logger.warning("cannot record that this machine is a copy: error=%s", failure)
        await member.wipe()
        self._member = None
        self._error = error
        self._on_change()

    async def _on_moved(self, current_address: NodeAddress) -> None:
        """Restart the member on a new listen address, as after a daemon restart."""
        async with self._lock:
            previous = self._member
            if previous is not None:
                await previous.stop(host_shutdown=False)
        while previous is not None and self._member is previous:  # retry on transient disk errors
            async with self._lock:
                await self._resume(current_address)
            self._on_change()
            await asyncio.sleep(RETRY_INTERVAL if self._member is previous else 0)

    # ---- joining

    async def _join(self, request: JoinRequest, engine_info: Mapping[str, Any]) -> None:
        try:
            await self._join_once(request, engine_info)
        except PkiError as error:
            raise InvalidArgument(str(error)) from None
        except RemoteError as remote_error:
            raise error_from_name(remote_error.code, remote_error.message) from None
        except TransportError as error:
            raise Unavailable(f"could not join the swarm: {error}") from None
        self._on_change()

    async def _join_once(self, request: JoinRequest, engine_info: Mapping[str, Any]) -> None:
        if request not in self._pending_csrs:
            self._pending_csrs = {request: make_key_and_csr()}
        membership, identity, unlock_key = await request_admission(
            self._deps, request, engine_info, *self._pending_csrs[request]
        )
        self._pending_csrs = {}
        try:
            await self._start_member(membership, identity, engine_info, unlock_key, bootstrap=False)
        except BaseException:
            if self._member is not None:
                await self._member.notify_leave()
            await self._abort_membership()
            raise
        if self._member is not None:
            await self._member.wait_ready()


def _hostname(engine_info: Mapping[str, Any]) -> str:
    """Return the hostname that the Engine reports."""
    return str(engine_info.get("Name", ""))


def _leave_error_message(member: ClusterMember) -> str:
    count = len(member.managers)
    return LEAVE_LAST_MANAGER if count <= 1 else MANAGER_LEAVE.format(left=count - 1, all=count)


def _log_background_join_failure(joining: asyncio.Task[None]) -> None:
    """Log the failure of a join that outlived its request, since no caller receives the error."""
    if not joining.cancelled() and (error := joining.exception()) is not None:
        logger.warning("background join failed: error=%s", error)
