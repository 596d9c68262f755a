"""A node and its membership: ports.LocalNode over a Toolbox.

What belongs here: init, join, leave, recovery after a restart, becoming manager or worker when the cluster
says so. What does not: adapters (the toolbox brings them), HTTP (api/), any decision of the cluster.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping
from typing import Any

from swarmpy.agent.cleanup import swept
from swarmpy.agent.network.attachments import GuestKeeper
from swarmpy.model.commands import InitCluster
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, Unavailable, refusal_from
from swarmpy.model.objects import Guest
from swarmpy.node import addresses, preflight, record
from swarmpy.node import bootstrap as begin
from swarmpy.node.address_monitor import Location
from swarmpy.node.dependencies import Toolbox
from swarmpy.node.join import admitted
from swarmpy.node.member import RETRY, Member
from swarmpy.node.record import Record
from swarmpy.pki.errors import PkiError
from swarmpy.pki.identity import NodeIdentity, make_key_and_csr
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.ports import (
    AttachRequest,
    Control,
    EngineError,
    InitRequest,
    JoinRequest,
    LogError,
    NodeView,
    RefusedError,
    WireError,
)

logger = logging.getLogger(__name__)

JOIN_PATIENCE = 20.0
"""Seconds that a join call waits before it says that it goes on in the background (Docker)."""

ALREADY = (
    'This node is already part of a swarm. Use "docker swarm leave" to leave this swarm and join another one.'
)
SLOW_JOIN = (
    "Timeout was reached before node joined. The attempt to join the swarm will continue in the "
    'background. Use the "docker info" command to see the current swarm status of your node.'
)
GIVEN_UP = (
    "This node did not join: it left, or was removed from the swarm, before it had taken its place. See what "
    '"docker info" says of it, then join again.'
)
MANAGER_LEAVE = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "Removing this node leaves {left} managers out of {all}. Without a Raft quorum your swarm will be "
    "inaccessible. The only way to restore a swarm that has lost consensus is to reinitialize it with "
    "`--force-new-cluster`. Use `--force` to suppress this message."
)
UNREAD = "this node's membership cannot be read from its disk yet ({why}); it is tried again"
UNREAD_LEAVE = (
    "This node keeps the log of a manager, maybe of the last one, which leaving erases with all state of the "
    "swarm in it. Use `--force` to ignore this message. What is wrong here: {why}"
)
LAST_MANAGER = (
    "You are attempting to leave the swarm on a node that is participating as a manager. "
    "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. "
)


class Node:
    """A node's cluster membership. `on_change` is called after the node has entered or left a cluster."""

    def __init__(self, tools: Toolbox, on_change: Callable[[], None] = lambda: None) -> None:
        self._tools, self._on_change = tools, on_change
        self._member: Member | None = None
        self._busy = asyncio.Lock()
        self._joining: asyncio.Task[None] | None = None
        self._resuming: asyncio.Task[None] | None = None
        self._asked: dict[JoinRequest, tuple[bytes, bytes]] = {}
        """The key and request of a join that was not answered: who asks again is the same node."""
        self._error = ""

    # ------------------------------------------------------------ ports.LocalNode

    def view(self) -> NodeView:
        """The present state."""
        member = self._member
        if member is None:
            if self._joining is not None and not self._joining.done():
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
    def control(self) -> Control | None:
        """The control plane; None where this node is no active manager."""
        return self._member.control if self._member else None

    async def start(self) -> None:
        """Take up the membership found on disk, if any. What is wrong with it shows in `view().error`; a disk
        that does not let it be read is asked again in the background."""
        if not await self._resume():
            self._resuming = asyncio.create_task(self._resume_later(), name="membership")

    async def stop(self, *, machine: bool = False) -> None:
        """Stop taking part, leaving containers and state as they are. The leader is told, and whether the
        `machine` shuts down: if not it waits longer than it would for a daemon that just disappears."""
        for task in (self._joining, self._resuming):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        if self._member is not None:
            await self._member.stop(machine=machine)

    async def init(self, request: InitRequest) -> str:
        """Begin a cluster."""
        async with self._busy:
            if request.force_new_cluster and self.view().state != "inactive":
                return await self._start_over()
            self._must_be_outside()
            listening = addresses.listen(request.listen_address, self._tools.interfaces)
            advertised = addresses.advertise(request.advertise_address, listening, self._tools.interfaces)
            data = addresses.data_path(request.data_path_address, self._tools.interfaces)
            engine = await self._engine_answers()
            made = begin.cluster(self._tools.clock, self._tools.entropy, request)
            kept = Record(
                node_id=made.node_id,
                cluster_id=made.cluster.id,
                listen=addresses.join(*listening),
                advertise=addresses.join(*advertised),
                own=self._tools.has_address(advertised[0]),
                managers=((made.node_id, addresses.join(*advertised)),),
            )
            await preflight.try_disk(self._tools)
            if why := await preflight.unfit(self._tools, kept.listen):
                raise FailedPrecondition(why)
            try:
                await self._enter(kept, made.identity, engine, bootstrap=True)
                await self._found(begin.command(made, request, kept, advertised[0], data, _name(engine)))
            except BaseException:
                await self._withdraw()
                raise
            self._on_change()
            return made.node_id

    async def join(self, request: JoinRequest) -> None:
        """Join a cluster."""
        async with self._busy:
            self._must_be_outside()
            if not request.remote_addresses:
                raise InvalidArgument("at least 1 RemoteAddr is required to join")
            if not request.token:
                raise InvalidArgument(
                    "a join token is required: ask a manager with 'docker swarm join-token worker'"
                )
            engine = await self._engine_answers()
            self._error = ""
            self._joining = asyncio.create_task(self._join(request, engine), name="join")
            done, _ = await asyncio.wait({self._joining}, timeout=JOIN_PATIENCE)
        if not done:
            self._joining.add_done_callback(_failed_later)
            raise Unavailable(f"{SLOW_JOIN} {self.view().error}".strip())
        if self._joining.cancelled():
            raise Unavailable(GIVEN_UP)
        self._joining.result()

    async def attach(self, request: AttachRequest) -> tuple[Guest, Mapping[str, LocalNetwork]]:
        """Places in networks for a container of this node."""
        return await self._guests().attach(request)

    def arrived(self, guest_id: str) -> None:
        """The container is made, or will not be."""
        if self._member is not None and self._member.guests is not None:
            self._member.guests.arrived(guest_id)

    async def detach(self, guest_id: str, networks: tuple[str, ...] = ()) -> None:
        """The container gives up its places."""
        await self._guests().detach(guest_id, networks)

    def _guests(self) -> GuestKeeper:
        guests = self._member.guests if self._member is not None else None
        if guests is None:
            raise Unavailable("This node is not part of a swarm, or has no networks of one")
        return guests

    async def leave(self, *, force: bool = False) -> None:
        """Leave: say goodbye, stop and remove the cluster's containers, forget everything."""
        joining = self._joining is not None and not self._joining.done()
        if self._joining is not None and joining:
            self._joining.cancel()
            await asyncio.gather(self._joining, return_exceptions=True)
        async with self._busy:
            member = self._member
            if member is None:
                if not self._error and not joining:
                    raise Unavailable("This node is not part of a swarm")
                if self._error and not force and self._keeps_log():
                    raise Unavailable(UNREAD_LEAVE.format(why=self._error))
                if self._error:
                    await swept(self._tools.engine, self._tools.fabric)
                self._forget()
                return
            if member.is_manager and not force:
                raise Unavailable(_leave_refusal(member))
            await member.goodbye()
            await member.wipe()
            self._member = None
            self._forget()

    # ------------------------------------------------------------ steps

    async def _resume(self, here: Location | None = None) -> bool:
        """Take up the membership found on disk, if any. False where that is to be tried again."""
        known, before = self._member, self._error
        self._error = ""
        try:
            found = record.load(self._tools.disk)
            if found is None:
                return True
            sealer = self._tools.sealer(create=False)
            identity = NodeIdentity.load(self._tools.disk, sealer)
            self._member = Member(self._tools, found, identity, sealer, self._removed, self._moved, here)
            await self._member.resume()
        except (OSError, ValueError, WireError) as error:
            self._error, again = str(error), False
            if isinstance(error, OSError) and self._member is known:
                self._error, again = UNREAD.format(why=error.strerror or error), True
            if self._error != before:
                logger.error("this node cannot take up its place in the cluster: %s", self._error)
            return not again
        return True

    async def _resume_later(self) -> None:
        """A disk that fails for a moment, or a machine that has no file left to open, costs no place."""
        done = False
        while not done:
            await asyncio.sleep(RETRY)
            async with self._busy:
                done = await self._resume()
        self._on_change()

    def _keeps_log(self) -> bool:
        """Whether there is a manager's log on the disk, as far as it can be read."""
        try:
            return record.keeps_log(self._tools.disk)
        except OSError:
            return True

    def _must_be_outside(self) -> None:
        if self._member is not None or self._error:
            raise Unavailable(ALREADY)
        if self._joining is not None and not self._joining.done():
            raise Unavailable(
                'This node is joining a swarm at the moment; use "docker swarm leave" to give that up first.'
            )

    async def _engine_answers(self) -> Mapping[str, Any]:
        """What the Engine says of itself. Raises Unavailable where it does not answer."""
        try:
            info = await self._tools.engine.info()
        except EngineError as error:
            raise Unavailable(f"this node needs a running Docker Engine: {error}") from None
        if (info.get("Swarm") or {}).get("LocalNodeState", "inactive") != "inactive":
            raise Unavailable(
                "this node's Docker Engine is itself part of a Docker swarm: leave that one first "
                "(with the docker command line, on the Engine's own socket: 'swarm leave --force')"
            )
        return info

    async def _enter(
        self, kept: Record, identity: NodeIdentity, engine: Mapping[str, Any], *, bootstrap: bool
    ) -> None:
        """Write down the membership and take it up."""
        try:
            sealer = self._tools.sealer(create=True)
            self._member = Member(self._tools, kept, identity, sealer, self._removed, self._moved)
            identity.save(self._tools.disk, sealer)
            record.save(self._tools.disk, kept)
            await self._member.start(engine, bootstrap=bootstrap)
        except (OSError, ValueError, WireError) as error:
            raise Unavailable(f"this node could not take up its place in the cluster: {error}") from error

    async def _found(self, command: InitCluster) -> None:
        if self._member is None or self._member.control is None:
            raise Unavailable("the first manager did not start; see the daemon's log")
        await self._member.control.submit(command)

    async def _start_over(self) -> str:
        if self._member is None or not self._member.is_manager:
            raise Unavailable("--force-new-cluster needs a node that is a manager of the lost cluster")
        try:
            await self._member.recover_alone()
        except (OSError, ValueError, LogError) as error:
            raise Unavailable(f"a new cluster cannot be made of what this manager keeps: {error}") from error
        return self._member.record.node_id

    async def _withdraw(self) -> None:
        """Undo a membership that could not be taken up."""
        if self._member is not None:
            await self._member.stop()
        self._member = None
        self._forget()

    def _forget(self) -> None:
        if self._resuming is not None:
            self._resuming.cancel()  # there is nothing left to be read
        self._tools.wipe()
        self._error = ""
        self._on_change()

    async def _removed(self) -> None:
        """The cluster removed this node: its tasks end, and it says so."""
        member = self._member
        if member is None:
            return
        if self._joining is not None:
            self._joining.cancel()  # a manager that still waited for its seat
        await member.wipe()
        self._tools.wipe()  # where the disk refuses, it is tried again, and nobody joins before
        self._member = None
        self._error = "this node was removed from the swarm: leave with --force, then join again"
        self._on_change()

    async def _moved(self, here: Location) -> None:
        """A manager listens elsewhere from now on: take the membership up anew, as a new daemon would."""
        async with self._busy:
            before = self._member
            if before is not None:
                await before.stop(machine=False)
        while before is not None and self._member is before:  # a disk that fails for a moment costs no place
            async with self._busy:
                await self._resume(here)
            self._on_change()
            await asyncio.sleep(RETRY if self._member is before else 0)

    # ------------------------------------------------------------ joining

    async def _join(self, request: JoinRequest, engine: Mapping[str, Any]) -> None:
        try:
            await self._join_once(request, engine)
        except PkiError as error:
            raise InvalidArgument(str(error)) from None
        except RefusedError as refused:
            raise refusal_from(refused.code, refused.message) from None
        except WireError as error:
            raise Unavailable(f"could not join the swarm: {error}") from None
        self._on_change()

    async def _join_once(self, request: JoinRequest, engine: Mapping[str, Any]) -> None:
        if request not in self._asked:
            self._asked = {request: make_key_and_csr()}
        kept, identity = await admitted(self._tools, request, engine, *self._asked[request])
        self._asked = {}
        try:
            await self._enter(kept, identity, engine, bootstrap=False)
        except BaseException:
            if self._member is not None:
                await self._member.goodbye()
            await self._withdraw()
            raise
        if self._member is not None:
            await self._member.settled()


def _name(engine: Mapping[str, Any]) -> str:
    """The host name that the Engine reports."""
    return str(engine.get("Name", ""))


def _leave_refusal(member: Member) -> str:
    count = len(member.managers)
    return LAST_MANAGER if count <= 1 else MANAGER_LEAVE.format(left=count - 1, all=count)


def _failed_later(joining: asyncio.Task[None]) -> None:
    """Joining went on after whoever asked for it had been told so: nobody else hears how it ended."""
    if not joining.cancelled() and (error := joining.exception()) is not None:
        logger.warning("this node did not join: %s", error)
