"""A node and its membership: ports.LocalNode over a Toolbox.

What belongs here: init, join, leave, recovery after a restart, becoming manager or worker when the cluster
says so. What does not: adapters (the toolbox brings them), HTTP (api/), any decision of the cluster.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Any

from swarmpy.agent.cleanup import remove_leftovers
from swarmpy.agent.network.attachments import AttachmentManager
from swarmpy.model.commands import InitCluster
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, Unavailable, error_from_name
from swarmpy.model.objects import StandaloneContainer
from swarmpy.node import addresses, bootstrap, preflight, record
from swarmpy.node.address_monitor import NodeAddress
from swarmpy.node.dependencies import NodeDependencies
from swarmpy.node.join import request_admission
from swarmpy.node.member import RETRY_INTERVAL, ClusterMember
from swarmpy.node.record import MembershipRecord
from swarmpy.pki.errors import PkiError
from swarmpy.pki.identity import NodeIdentity, make_key_and_csr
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
    TransportError,
)

logger = logging.getLogger(__name__)

JOIN_TIMEOUT = 20.0
"""Seconds that a join call waits before it says that it goes on in the background (Docker)."""

ALREADY_IN_SWARM = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
)
JOIN_TIMED_OUT = (
    "Timeout was reached before node joined. The attempt to join the swarm will continue in the "
    'background. Use the "docker info" command to see the current swarm status of your node.'
)
JOIN_ABORTED = (
    "This node did not join: it left, or was removed from the swarm, before it had taken its place. See what "
    '"docker info" says of it, then join again.'
)
MANAGER_LEAVE = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "Removing this node leaves {left} managers out of {all}. Without a Raft quorum your swarm will be "
    "inaccessible. The only way to restore a swarm that has lost consensus is to reinitialize it with "
    "`--force-new-cluster`. Use `--force` to suppress this message."
)
RECORD_UNREADABLE = "this node's membership cannot be read from its disk yet ({why}); it is tried again"
LEAVE_WITH_RAFT_LOG = (
    "This node keeps the log of a manager, maybe of the last one, which leaving erases with all state of the "
    "swarm in it. Use `--force` to ignore this message. What is wrong here: {why}"
)
LAST_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. "
)


class Node:
    """A node's cluster membership. `on_change` is called after the node has entered or left a cluster."""

    def __init__(self, deps: NodeDependencies, on_change: Callable[[], None] = lambda: None) -> None:
        self._deps, self._on_change = deps, on_change
        self._member: ClusterMember | None = None
        self._lock = asyncio.Lock()
        self._join_task: asyncio.Task[None] | None = None
        self._resume_task: asyncio.Task[None] | None = None
        self._pending_csrs: dict[JoinRequest, tuple[bytes, bytes]] = {}
        """The key and request of a join that was not answered: who asks again is the same node."""
        self._error = ""

    # ------------------------------------------------------------ ports.LocalNode

    def view(self) -> NodeView:
        """The present state."""
        member = self._member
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
        )

    @property
    def control(self) -> ControlPlane | None:
        """The control plane; None where this node is no active manager."""
        return self._member.control if self._member else None

    async def start(self) -> None:
        """Take up the membership found on disk, if any. What is wrong with it shows in `view().error`; a disk
        that does not let it be read is asked again in the background."""
        if not await self._resume():
            self._resume_task = asyncio.create_task(self._retry_resume(), name="membership")

    async def stop(self, *, machine: bool = False) -> None:
        """Stop taking part, leaving containers and state as they are. The leader is told, and whether the
        `machine` shuts down: if not it waits longer than it would for a daemon that just disappears."""
        for task in (self._join_task, self._resume_task):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        if self._member is not None:
            await self._member.stop(machine=machine)

    async def init(self, request: InitRequest) -> str:
        """Begin a cluster."""
        async with self._lock:
            if request.force_new_cluster and self.view().state != "inactive":
                return await self._force_new_cluster()
            self._require_not_in_swarm()
            listening = addresses.resolve_listen(request.listen_address, self._deps.interfaces)
            advertised = addresses.resolve_advertise(
                request.advertise_address, listening, self._deps.interfaces
            )
            data_address = addresses.resolve_data_path(request.data_path_address, self._deps.interfaces)
            engine_info = await self._check_engine()
            created = bootstrap.cluster(self._deps.clock, self._deps.entropy, request)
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
                await self._start_member(membership, created.identity, engine_info, bootstrap=True)
                await self._submit_init(
                    bootstrap.init_command(
                        created, request, membership, advertised[0], data_address, _hostname(engine_info)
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
                    "a join token is required: ask a manager with 'docker swarm join-token worker'"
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

    async def attach(self, request: AttachRequest) -> tuple[StandaloneContainer, Mapping[str, LocalNetwork]]:
        """Places in networks for a container of this node."""
        return await self._require_standalones().attach(request)

    def finish_attach(self, standalone_id: str) -> None:
        """The container is made, or will not be."""
        if self._member is not None and self._member.standalones is not None:
            self._member.standalones.attach_finished(standalone_id)

    async def detach(self, standalone_id: str, networks: tuple[str, ...] = ()) -> None:
        """The container gives up its places."""
        await self._require_standalones().detach(standalone_id, networks)

    def _require_standalones(self) -> AttachmentManager:
        standalones = self._member.standalones if self._member is not None else None
        if standalones is None:
            raise Unavailable("This node is not part of a swarm, or has no networks of one")
        return standalones

    async def leave(self, *, force: bool = False) -> None:
        """Leave: say goodbye, stop and remove the cluster's containers, forget everything."""
        joining = self._join_task is not None and not self._join_task.done()
        if self._join_task is not None and joining:
            self._join_task.cancel()
            await asyncio.gather(self._join_task, return_exceptions=True)
        async with self._lock:
            member = self._member
            if member is None:
                if not self._error and not joining:
                    raise Unavailable("This node is not part of a swarm")
                if self._error and not force and self._has_raft_log():
                    raise Unavailable(LEAVE_WITH_RAFT_LOG.format(why=self._error))
                if self._error:
                    await remove_leftovers(self._deps.engine, self._deps.network)
                self._wipe_state()
                return
            if member.is_manager and not force:
                raise Unavailable(_leave_error_message(member))
            await member.notify_leave()
            await member.wipe()
            self._member = None
            self._wipe_state()

    # ------------------------------------------------------------ steps

    async def _resume(self, current_address: NodeAddress | None = None) -> bool:
        """Take up the membership found on disk, if any. False where that is to be tried again."""
        previous_member, previous_error = self._member, self._error
        self._error = ""
        try:
            membership = record.load(self._deps.disk)
            if membership is None:
                return True
            encryptor = self._deps.make_encryptor(create=False)
            identity = NodeIdentity.load(self._deps.disk, encryptor)
            self._member = ClusterMember(
                self._deps, membership, identity, encryptor, self._on_removed, self._on_moved, current_address
            )
            await self._member.resume()
        except (OSError, ValueError, TransportError) as error:
            self._error, retry = str(error), False
            if isinstance(error, OSError) and self._member is previous_member:
                self._error, retry = RECORD_UNREADABLE.format(why=error.strerror or error), True
            if self._error != previous_error:
                logger.error("this node cannot take up its place in the cluster: %s", self._error)
            return not retry
        return True

    async def _retry_resume(self) -> None:
        """A disk that fails for a moment, or a machine that has no file left to open, costs no place."""
        done = False
        while not done:
            await asyncio.sleep(RETRY_INTERVAL)
            async with self._lock:
                done = await self._resume()
        self._on_change()

    def _has_raft_log(self) -> bool:
        """Whether there is a manager's log on the disk, as far as it can be read."""
        try:
            return record.has_raft_log(self._deps.disk)
        except OSError:
            return True

    def _require_not_in_swarm(self) -> None:
        if self._member is not None or self._error:
            raise Unavailable(ALREADY_IN_SWARM)
        if self._join_task is not None and not self._join_task.done():
            raise Unavailable(
                'This node is joining a swarm at the moment; use "docker swarm leave" to give that up first.'
            )

    async def _check_engine(self) -> Mapping[str, Any]:
        """What the Engine says of itself. Raises Unavailable where it does not answer."""
        try:
            info = await self._deps.engine.info()
        except EngineError as error:
            raise Unavailable(f"this node needs a running Docker Engine: {error}") from None
        if (info.get("Swarm") or {}).get("LocalNodeState", "inactive") != "inactive":
            raise Unavailable(
                "this node's Docker Engine is itself part of a Docker swarm: leave that one first "
                "(with the docker command line, on the Engine's own socket: 'swarm leave --force')"
            )
        return info

    async def _start_member(
        self,
        membership: MembershipRecord,
        identity: NodeIdentity,
        engine_info: Mapping[str, Any],
        *,
        bootstrap: bool,
    ) -> None:
        """Write down the membership and take it up."""
        try:
            encryptor = self._deps.make_encryptor(create=True)
            self._member = ClusterMember(
                self._deps, membership, identity, encryptor, self._on_removed, self._on_moved
            )
            identity.save(self._deps.disk, encryptor)
            record.save(self._deps.disk, membership)
            await self._member.start(engine_info, bootstrap=bootstrap)
        except (OSError, ValueError, TransportError) as error:
            raise Unavailable(f"this node could not take up its place in the cluster: {error}") from error

    async def _submit_init(self, command: InitCluster) -> None:
        if self._member is None or self._member.control is None:
            raise Unavailable("the first manager did not start; see the daemon's log")
        await self._member.control.submit(command)

    async def _force_new_cluster(self) -> str:
        if self._member is None or not self._member.is_manager:
            raise Unavailable("--force-new-cluster needs a node that is a manager of the lost cluster")
        try:
            await self._member.force_new_cluster()
        except (OSError, ValueError, RaftError) as error:
            raise Unavailable(f"a new cluster cannot be made of what this manager keeps: {error}") from error
        return self._member.record.node_id

    async def _abort_membership(self) -> None:
        """Undo a membership that could not be taken up."""
        if self._member is not None:
            await self._member.stop()
        self._member = None
        self._wipe_state()

    def _wipe_state(self) -> None:
        if self._resume_task is not None:
            self._resume_task.cancel()  # there is nothing left to be read
        self._deps.wipe()
        self._error = ""
        self._on_change()

    async def _on_removed(self) -> None:
        """The cluster removed this node: its tasks end, and it says so."""
        member = self._member
        if member is None:
            return
        if self._join_task is not None:
            self._join_task.cancel()  # a manager that still waited for its seat
        await member.wipe()
        self._deps.wipe()  # where the disk refuses, it is tried again, and nobody joins before
        self._member = None
        self._error = "this node was removed from the swarm: leave with --force, then join again"
        self._on_change()

    async def _on_moved(self, current_address: NodeAddress) -> None:
        """A manager listens elsewhere from now on: take the membership up anew, as a new daemon would."""
        async with self._lock:
            previous = self._member
            if previous is not None:
                await previous.stop(machine=False)
        while (
            previous is not None and self._member is previous
        ):  # a disk that fails for a moment costs no place
            async with self._lock:
                await self._resume(current_address)
            self._on_change()
            await asyncio.sleep(RETRY_INTERVAL if self._member is previous else 0)

    # ------------------------------------------------------------ joining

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
        membership, identity = await request_admission(
            self._deps, request, engine_info, *self._pending_csrs[request]
        )
        self._pending_csrs = {}
        try:
            await self._start_member(membership, identity, engine_info, bootstrap=False)
        except BaseException:
            if self._member is not None:
                await self._member.notify_leave()
            await self._abort_membership()
            raise
        if self._member is not None:
            await self._member.wait_ready()


def _hostname(engine_info: Mapping[str, Any]) -> str:
    """The host name that the Engine reports."""
    return str(engine_info.get("Name", ""))


def _leave_error_message(member: ClusterMember) -> str:
    count = len(member.managers)
    return LAST_MANAGER if count <= 1 else MANAGER_LEAVE.format(left=count - 1, all=count)


def _log_background_join_failure(joining: asyncio.Task[None]) -> None:
    """Joining went on after whoever asked for it had been told so: nobody else hears how it ended."""
    if not joining.cancelled() and (error := joining.exception()) is not None:
        logger.warning("this node did not join: %s", error)
