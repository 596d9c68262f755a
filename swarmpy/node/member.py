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
from swarmpy.agent.backoff import Setbacks
from swarmpy.agent.network.attachments import GuestKeeper
from swarmpy.manager.manager import Manager
from swarmpy.manager.store import Store
from swarmpy.model import messages as m
from swarmpy.model.errors import Unavailable
from swarmpy.node import addresses
from swarmpy.node.address_monitor import Location, Whereabouts
from swarmpy.node.dependencies import Toolbox
from swarmpy.node.leader_client import LeaderClient
from swarmpy.node.raft_member import Seat
from swarmpy.node.record import Record, Remembered
from swarmpy.node.renewal import Renewal
from swarmpy.pki.authorization import Revoked
from swarmpy.pki.encryption import Sealing
from swarmpy.pki.identity import Identity, NodeIdentity
from swarmpy.ports import Body, Control, LogRole, Wire, WireError
from swarmpy.state.snapshot import Snapshot

logger = logging.getLogger(__name__)

LOG_GONE = (
    "the journal of this manager is missing from its state directory, and with it what it promised and "
    "whom it voted for: it must not take part again under this seat; demote this node and promote it again "
    "('swarmpy node demote', 'swarmpy node promote' on another manager), or, where it was the only manager, "
    "put the directory back from a backup or leave with --force"
)
FAREWELL = 2.0
"""Seconds for telling the leader that this daemon ends."""
RETRY = 1.0
"""Seconds between attempts to take a seat among the managers, or to start a log that stopped."""


class Member:
    """See the file's charter. `removed` is called when the cluster no longer knows this node, `moved` when a
    manager has to listen elsewhere: it begins anew, as after a restart of the daemon, and is `here` then."""

    def __init__(
        self,
        tools: Toolbox,
        kept: Record,
        identity: NodeIdentity,
        sealer: Sealing,
        removed: Callable[[], Awaitable[None]],
        moved: Callable[[Location], Awaitable[None]],
        here: Location | None = None,
    ) -> None:
        self._tools, self._sealer, self._removed, self._moved = tools, sealer, removed, moved
        self._remembered = Remembered(tools.disk, kept)
        self._where = Whereabouts(tools, self._remembered, self._others, here)
        self._identity = Identity(identity)
        self._revoked = Revoked()
        self._wire: Wire = tools.wire(self._identity, self._revoked)
        self._leader = LeaderClient(self._wire, lambda: self._known(self._where.door))
        self._agent = Agent(
            node_id=kept.node_id,
            cluster_id=kept.cluster_id,
            engine=tools.engine,
            sockets=tools.sockets,
            mounts=tools.mounts(kept.node_id),
            wire=self._wire,
            disk=tools.disk,
            clock=tools.clock,
            entropy=tools.entropy,
            managers=list(kept.managers),
            address=lambda: self._where.host,
            door=lambda: self._where.door,
            fabric=tools.fabric,
            call_leader=self._leader.call,
            on_cluster=self._on_cluster,
            on_removed=self._on_removed,
        )
        self._renewal = Renewal(tools, self._identity, sealer, self._ask_leader, lambda: self._role)
        self._seat = Seat(self._remembered, lambda: self._where.here.told, self._ask_for_seat)
        self._manager: Manager | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._role_changed = asyncio.Event()
        self._role_taken = asyncio.Event()
        self._role = self._identity.certificate.role
        self._managers_changed = asyncio.Event()
        self._listening = False
        self._problems: dict[str, str] = {}
        """By what has them."""

    @property
    def record(self) -> Record:
        """What this node remembers of its membership."""
        return self._remembered.now

    @property
    def address(self) -> str:
        """The address of this node, as others know it or will."""
        return self._where.here.host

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
        told = failure or next(iter(self._problems.values()), "") or self._seat.problem
        return told or self._renewal.problem or self._agent.unknown

    @property
    def control(self) -> Control | None:
        """The control plane of this node's manager."""
        return self._manager.control if self._manager else None

    @property
    def guests(self) -> GuestKeeper | None:
        """The containers of this node's users in networks of the cluster."""
        return self._agent.guests

    @property
    def managers(self) -> tuple[tuple[str, str], ...]:
        """(node id, address) of the managers known."""
        return tuple(self._known(self._where.here.told))

    def _known(self, own: str) -> list[tuple[str, str]]:
        known = self._agent.managers or self.record.managers
        return [(one, own if one == self.record.node_id else address) for one, address in known]

    def _others(self) -> list[str]:
        return [address for one, address in self.record.managers if one != self.record.node_id]

    # ------------------------------------------------------------ life

    async def start(self, engine: Mapping[str, Any], *, bootstrap: bool) -> None:
        """Take part for the first time. `engine`: what the Engine said of itself just now. Raises OSError,
        ValueError or WireError with a sentence; it can still say goodbye then, and has to be stopped."""
        if self._identity.certificate.role == "manager":
            await self._start_manager(bootstrap=bootstrap)
        await self._agent.start(engine)
        self._spawn(self._follow_role, "role")
        self._spawn(self._renewal.run, "renewal")
        self._spawn(self._renewal.keep, "certificate")
        self._spawn(self._keep_managers, "managers")
        self._spawn(self._follow_address, "address")

    async def resume(self) -> None:
        """Take part again after a restart. What keeps the manager from its part is tried again until it
        works (`problem` says what it is), and meanwhile the agent does its own."""
        self._role_changed.set()
        following = self._spawn(self._follow_role, "role")
        taken = asyncio.ensure_future(self._role_taken.wait())
        await asyncio.wait({following, taken}, return_when=asyncio.FIRST_COMPLETED)
        taken.cancel()
        if following.done():
            following.result()  # it was cancelled: this node stops
        if not await self._start_agent():
            self._spawn(self._start_agent_later, "agent")
        self._spawn(self._renewal.run, "renewal")
        self._spawn(self._renewal.keep, "certificate")
        self._spawn(self._keep_managers, "managers")
        self._spawn(self._follow_address, "address")

    async def _start_agent(self) -> bool:
        """Whether the agent runs; `problem` says why it does not."""
        try:
            await self._agent.start()
        except OSError as error:
            if self._problems.get("agent") != str(error):
                logger.error("the agent of this node does not start yet: %s", error)
            self._problems["agent"] = str(error)
            return False
        self._problems.pop("agent", None)
        return True

    async def _start_agent_later(self) -> None:
        """A kernel that is short of memory for a moment costs no node its place."""
        while True:
            await asyncio.sleep(RETRY)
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
            await self._leader.tell("node.ends", body, timeout=FAREWELL)
        await self._tools.disk.work(_nothing)  # what was being written is on the disk now, not after a wipe
        if self._manager is not None:
            await self._manager.stop()
        await self._wire.stop()
        self._seat.taken.set()  # nobody waits for it here any more

    async def wipe(self) -> None:
        """Stop, and stop and remove all containers of the cluster on this node."""
        await self._agent.wipe()
        await self.stop()

    async def goodbye(self) -> None:
        """Tell the leader that this node leaves; best effort."""
        await self._leader.tell("node.leave", {"node_id": self.record.node_id}, timeout=5.0)

    async def settled(self) -> None:
        """Return once this node is registered; a manager also has its seat."""
        if self._identity.certificate.role == "manager":
            await self._seat.taken.wait()

    async def recover_alone(self) -> None:
        """Begin anew as the only manager, keeping the committed state (--force-new-cluster)."""
        if self._manager is None:
            raise Unavailable("this node is not a manager")
        await self._manager.recover_alone()

    # ------------------------------------------------------------ manager

    async def _start_manager(self, *, bootstrap: bool, patient: bool = False) -> None:
        store = Store()
        store.watch(self._on_world)
        seat, place = self._seat.id, self._where.here
        log = self._tools.log(
            seat, place.told, self._wire, store, self._sealer, bootstrap=bootstrap, begins=self._begins_log
        )
        manager = Manager(
            seat,
            lambda: self._where.here.told,
            log,
            store,
            self._wire,
            self._tools.clock,
            self._tools.entropy,
            on_stalled=self._agent.manager_stalled,
        )
        manager.register()
        if not self._listening:
            self._agent.listens(addresses.split(place.listen, addresses.PORT)[1])
            await self._wire.start(place.listen)
            self._listening = True
        try:
            await manager.start(patient=patient)
            await self._seat.remember(manager.log)
        except BaseException:
            await manager.stop()
            raise
        self._manager = manager
        self._spawn(lambda: self._keep_seat(manager), "seat")

    def _begins_log(self) -> None:
        """Nothing of a log is on the disk. Whoever empties it to make room must not have us vote anew."""
        if self.record.logged:
            raise ValueError(LOG_GONE)

    def _on_world(self, before: Snapshot, after: Snapshot) -> None:
        if after.cluster is not None and before.cluster is not after.cluster:
            self._revoked.replace((entry.node_id for entry in after.cluster.revoked), ())

    async def _keep_seat(self, manager: Manager) -> None:
        await self._seat.keep(manager.log, lambda: self._manager is manager)
        if self._seat.lost:
            self._role_changed.set()

    async def _ask_for_seat(self, body: Body) -> Body:
        new = body["lineage"] is None  # and gets all of the log before it has the seat
        return await self._ask_leader("control.join_raft", body, timeout=30.0 if new else 10.0)

    async def _ask_leader(self, method: str, body: Body, *, timeout: float = 10.0) -> Body:
        """Where that is this node's own manager, no wire is needed, for which it may lack a certificate."""
        if self._manager is not None and self._manager.log.status().role is LogRole.LEADER:
            return await self._manager.leader.call(method, body)
        return await self._leader.call(method, body, timeout=timeout)

    # ------------------------------------------------------------ what the cluster says

    def _on_cluster(self, message: m.Welcome | m.Cluster) -> None:
        if self._seat.heeds(message, self._role):
            self._role = message.node_role
            self._role_changed.set()
        managers = tuple((one.node_id, one.address) for one in message.managers)
        if managers and managers != self.record.managers:
            self._remembered.hear(managers=managers)
            self._managers_changed.set()

    async def _keep_managers(self) -> None:
        """Write down who the managers are whenever that changes: after a restart they are the way back, and
        those that were known at the join may all be gone by then."""
        setbacks = Setbacks(logger)
        while True:
            await self._managers_changed.wait()
            self._managers_changed.clear()
            try:
                await self._remembered.change()
                setbacks.over("managers")
            except OSError as error:
                self._managers_changed.set()
                why = f"the managers' addresses cannot be written down yet: {error}"
                await asyncio.sleep(setbacks.failed("managers", why))

    async def _on_removed(self) -> None:
        self._spawn(self._removed, "removed")

    async def _follow_role(self) -> None:
        """Whenever the role may have changed, make of this node what it says; again until that works."""
        while True:
            await self._role_changed.wait()
            self._role_changed.clear()
            try:
                await self._take_role()
            except Exception as error:  # a defect, too, costs no more than a pause
                self._failed("role", error, self._problems.get("role"))
                self._role_taken.set()
                await asyncio.sleep(RETRY)
                self._role_changed.set()
            else:
                self._problems.pop("role", None)
                self._role_taken.set()

    async def _take_role(self) -> None:
        """Renew the certificate when the role changed, then start or stop the manager."""
        await self._resign()  # what an earlier attempt left half-done, before another seat is taken
        await self._renewal.take_role()
        await self._resign()
        if self._identity.certificate.role == "manager" and self._manager is None:
            logger.info("this node is a manager")
            if not self._listening:
                self._where.here = self._where.look()
            await self._start_manager(bootstrap=False, patient=True)

    async def _resign(self) -> None:
        """Give up the seat of a worker, one that was lost, and one that was given up half."""
        worker = self._identity.certificate.role == "worker" and (self._manager or self.record.logged)
        if not (worker or self._seat.lost or self.record.spent):
            return
        if self._manager is not None:
            logger.info("this node is a worker now" if worker else "this manager needs another seat")
            await self._manager.stop()
            self._manager = None
        await self._seat.give_up()

    async def _follow_address(self) -> None:
        """A manager is known by its address: where its machine has another one, it goes by that."""
        while True:
            place = await self._where.moved()
            if self._listening:
                logger.warning("this manager is at %s now", place.told)
                if place.listen != self._where.here.listen:
                    break
            self._where.here = place
        await self._moved(place)

    def _failed(self, name: str, error: Exception, told: str | None) -> str:
        """Show what is wrong; the daemon's log has it once, and where it is a defect with its traceback."""
        asyncio.get_running_loop()  # raises where there is none: what is closed after its loop has not failed
        problem = str(error) or type(error).__name__
        if problem != told:
            defect = not isinstance(error, (OSError, ValueError, WireError))
            logger.error("%s failed, and is tried again: %s", name, problem, exc_info=defect)
        self._problems[name] = problem
        return problem

    def _spawn(self, work: Callable[[], Awaitable[None]], name: str) -> asyncio.Task[None]:
        """Do it in the background, again where it fails: nobody else would until the daemon restarts."""

        async def run() -> None:
            told = None
            while True:
                try:
                    return await work()
                except Exception as error:
                    told = self._failed(name, error, told)
                await asyncio.sleep(RETRY)
                self._problems.pop(name, None)

        task = asyncio.create_task(run(), name=name)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task


def _nothing() -> None:
    """A job that only waits for the jobs before it."""
