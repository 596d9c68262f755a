"""A node's agent: the worker, the session, the log sender, and what the node says of itself.

What belongs here: putting them together, the node's description. What does not: their work.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import Any

from msgspec.structs import replace

from swarmpy.agent import journal
from swarmpy.agent.cleanup import ended
from swarmpy.agent.description import description_of
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.logs import LogSender
from swarmpy.agent.network.attachments import CallLeader, GuestKeeper
from swarmpy.agent.network.diagnostics import Examined
from swarmpy.agent.network.endpoints import AgentPlumber
from swarmpy.agent.network.engine_networks import EngineNetworks, remove_all
from swarmpy.agent.network.link_monitor import TetherKeeper
from swarmpy.agent.network.probes import Probing
from swarmpy.agent.network.reconciler import FabricWorker
from swarmpy.agent.session import NodeRemovedError, Session
from swarmpy.agent.tasks.worker import Trigger, Worker
from swarmpy.model import messages as m
from swarmpy.model.objects import Description
from swarmpy.plan.agent.network.endpoints import LocalNetwork
from swarmpy.plan.template import NodeFacts
from swarmpy.ports import (
    Disk,
    Engine,
    EngineError,
    Entropy,
    FabricError,
    FabricPorts,
    NodeClock,
    Sockets,
    TaskMounts,
    Wire,
)

logger = logging.getLogger(__name__)

REFRESH = 20.0
"""Seconds between looks at the Engine's description (Swarm's interval)."""
FIRST_LOOK = 0.5
"""Seconds between attempts to read it for the first time."""
ANEW = 1.0
"""Seconds before a part that failed begins anew."""
WIPE = 60.0
"""Seconds that a leaving node waits for its containers to end by themselves."""

OnCluster = Callable[[m.Welcome | m.Cluster], None]
OnRemoved = Callable[[], Awaitable[None]]


async def _for_ever(part: Callable[[], Awaitable[None]]) -> None:
    """Run a part of the agent until it returns. A defect in it is told, and it begins anew: a node whose
    worker or session ended quietly would look alive and do nothing."""
    while True:
        try:
            return await part()
        except Exception as error:
            asyncio.get_running_loop().call_exception_handler(
                {"message": "a part of the agent failed and begins anew", "exception": error}
            )
        await asyncio.sleep(ANEW)


@dataclass(frozen=True, slots=True)
class _TaskNetwork:
    """Implements `worker.TaskNetwork` over the agent's networking components."""

    engine_networks: EngineNetworks
    fabric: FabricWorker
    link_monitor: TetherKeeper
    standalone: GuestKeeper

    def local_networks(self) -> Mapping[str, LocalNetwork]:
        return self.fabric.local_networks()

    def is_ready(self, task_id: str) -> bool:
        return self.fabric.is_wired(task_id)

    def link_error(self, task_id: str) -> str:
        return self.link_monitor.severed(task_id)

    def containers_polled(self, started_at: float) -> None:
        self.link_monitor.engine_seen(started_at)
        self.fabric.look()
        if self.fabric.tables:  # without networks, the periodic poll of standalone containers is enough
            self.standalone.look()


class Agent:
    """`managers` are (node id, HOST:PORT) to begin with; `address` says the node's own, "" if others see it
    best, and `door` where it reaches its own manager. `on_cluster` hears of managers and of the node's role;
    `on_removed` that the cluster forgot it."""

    def __init__(  # noqa: PLR0913  the node's ports, each by its name
        self,
        *,
        node_id: str,
        cluster_id: str,
        engine: Engine,
        sockets: Sockets,
        mounts: TaskMounts,
        wire: Wire,
        disk: Disk,
        clock: NodeClock,
        entropy: Entropy,
        managers: list[tuple[str, str]],
        address: Callable[[], str] = str,
        door: Callable[[], str] = str,
        fabric: FabricPorts,
        call_leader: CallLeader,
        on_cluster: OnCluster,
        on_removed: OnRemoved,
    ) -> None:
        self._node_id, self._cluster_id, self._engine, self._disk = node_id, cluster_id, engine, disk
        self._on_cluster, self._on_removed = on_cluster, on_removed
        self.description = Description()
        self._described = asyncio.Event()
        self._mounts, self._stalled = mounts, ""
        self._features: frozenset[str] = frozenset()
        self._tasks: list[asyncio.Task[None]] = []

        state = LocalState()
        self._trigger = trigger = Trigger()
        self._session = Session(
            node_id, wire, entropy, managers, address, lambda: self.description, self._heard, state.statuses,
            door=door, lost=self._lost_peers,
        )  # fmt: skip
        link_monitor = TetherKeeper(state, look=trigger.refresh, lost=trigger.wake)
        self._fabric = FabricWorker(
            node_id, address(), fabric, disk, state, link_monitor,
            wired=trigger.wake, applied=self._session.applied,
        )  # fmt: skip
        self._probing = Probing(
            fabric.prober, entropy, self._fabric.local, lambda: self._fabric.tables, self._fabric.without
        )
        self._engine_networks = EngineNetworks(engine, self._fabric.local_networks, trigger.wake)
        self.guests = GuestKeeper(node_id, engine, state, self._engine_networks, self._fabric, call_leader)
        """The containers of this node's users in networks of the cluster."""
        self._worker = Worker(
            cluster_id=cluster_id, engine=engine, sockets=sockets, disk=disk, clock=clock, mounts=mounts,
            state=state, trigger=trigger, session=self._session,
            network=_TaskNetwork(self._engine_networks, self._fabric, link_monitor, self.guests),
            facts=self._facts, on_engine_status=self._engine_is,
        )  # fmt: skip
        self._doctor = Examined(
            node_id, wire, engine, self._fabric, self._probing, lambda: state.standalone_sandboxes
        )
        self._logs = LogSender(wire, engine, self._worker)

    @property
    def managers(self) -> list[tuple[str, str]]:
        """The managers known at present."""
        return self._session.managers

    @property
    def unknown(self) -> str:
        """What a leader said that does not know this node; "" while none does."""
        return self._session.unknown

    def listens(self, port: int) -> None:
        """The node's own manager is at this TCP port from now on: no published port is taken in its place."""
        self._fabric.listening |= {port}
        self._fabric.changed()

    def manager_stalled(self, why: str) -> None:
        """Report why this node's manager has stopped applying the Raft log; "" when it applies it again."""
        self._stalled = why
        if self._described.is_set() and self.description.stalled != why:
            self.description = replace(self.description, stalled=why)
            self._session.describe_again()

    @property
    def connected(self) -> bool:
        """Whether the session with the leader stands."""
        return self._session.connected

    async def start(self, engine: Mapping[str, Any] | None = None) -> None:
        """Adopt what runs, and take part. `engine`: what the Engine said of itself just now, so that nobody
        waits until it is asked again. Raises OSError."""
        # All that may fail comes before anything that runs, so that who is refused may try again.
        memory = await self._disk.work(lambda: journal.load(self._disk))
        self._fabric.remember(await self._disk.work(lambda: journal.load_networks(self._disk)))
        try:
            self._features = await self._probe(self._fabric.ports)
        except FabricError as error:  # memory that is short for a moment, say
            raise OSError(str(error)) from error
        if engine is not None:
            self.description = await self._with_network(description_of(engine))
            self._described.set()
        # Before all else: the Engine may ask for it as soon as it restarts a container.
        await self._fabric.ports.driver.start(AgentPlumber(self._fabric))
        await self._mounts.restore()
        self._worker.remember(memory)
        self._session.update_managers(memory.managers)
        self._tasks = [
            asyncio.create_task(_for_ever(self._describe), name="describe"),
            asyncio.create_task(_for_ever(self._worker.run), name="worker"),
            asyncio.create_task(_for_ever(self._worker.listeners.run), name="listeners"),
            asyncio.create_task(_for_ever(self._converse), name="session"),
            asyncio.create_task(self._learn(), name="learn"),
        ]
        self._tasks.append(asyncio.create_task(_for_ever(self._fabric.run), name="fabric"))
        self._probing.know(self._fabric.probe_key)
        self._tasks.append(asyncio.create_task(_for_ever(self._probing.run), name="probing"))
        self._tasks.append(asyncio.create_task(_for_ever(self.guests.run), name="guests"))

    @staticmethod
    async def _probe(ports: FabricPorts) -> frozenset[str]:
        found = set(await ports.overlay.probe())
        if await ports.balancer.probe():
            found.add(ports.balancer.name)
        if await ports.cipher.probe():
            found.add("encryption")
        return frozenset(found)

    async def stop(self) -> None:
        """Stop taking part; containers stay as they are."""
        current = asyncio.current_task()
        tasks, self._tasks = [task for task in self._tasks if task is not current], []
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        self._mounts.close()
        await self._logs.stop()
        await self._fabric.ports.driver.stop()
        await self._fabric.ports.names.stop()
        await self._fabric.ports.prober.stop()
        await self._doctor.stop()

    async def wipe(self) -> None:
        """Stop and remove every container of the cluster on this node; the session ends first."""
        for task in self._tasks:
            if task.get_name() == "session" and task is not asyncio.current_task():
                task.cancel()
        self._worker.abandon()
        try:
            async with asyncio.timeout(WIPE):
                await self._worker.emptied()
        except TimeoutError:
            await ended(self._engine, self._cluster_id, self._node_id)
        await self._mounts.retain(frozenset())
        await self.guests.wipe()
        await self._fabric.wipe()
        await remove_all(self._engine)

    # ------------------------------------------------------------ parts

    def _facts(self) -> NodeFacts:
        known = self.description
        return NodeFacts(
            self._node_id, known.hostname, known.os or "linux", known.architecture, known.engine_version
        )

    def _lost_peers(self) -> tuple[str, ...]:
        return self._probing.lost

    def _tables_came(self, fabric: FabricWorker, message: m.Networks) -> None:
        fabric.take(message)
        self._engine_networks.stale |= message.full or bool(message.removed)
        self._trigger.wake()
        self._probing.look()
        self.guests.tables_changed()

    def _heard(self, message: m.Down) -> None:
        match message:
            case m.Assignments():
                self._worker.assign(message)
                self._fabric.tasks_changed()
            case m.Payloads():
                self._worker.receive(message)
            case m.Networks():
                self._tables_came(self._fabric, message)
            case m.Welcome() | m.Cluster():
                if isinstance(message, m.Welcome):
                    self._welcomed(message)
                self._worker.save_soon()
                self._on_cluster(message)
            case m.LogsWanted():
                self._logs.begin(message)
            case m.LogsDone():
                self._logs.end(message.subscription)
            case m.Examine():
                self._doctor.begin(message)

    def _welcomed(self, message: m.Welcome) -> None:
        self._worker.payloads.clear()  # each session sends those that are still needed
        self._fabric.begin_session(message.probe_key)
        self._probing.know(message.probe_key)

    async def _describe(self) -> None:
        if self._described.is_set():
            await asyncio.sleep(REFRESH)
        told = ""
        while True:
            try:
                fresh = await self._with_network(description_of(await self._engine.info()))
            except EngineError as error:
                if str(error) != told:
                    logger.warning("the Engine does not say what it is: %s", error)
                told = str(error)
            else:
                told = ""
                fresh = replace(fresh, trouble=self.description.trouble)  # which the worker knows better
                if fresh != self.description:
                    self.description = fresh
                    self._session.describe_again()
                self._described.set()
            await asyncio.sleep(REFRESH if self._described.is_set() else FIRST_LOOK)

    def _engine_is(self, trouble: str) -> None:
        """The Engine went, or is back: until then the node is to get nothing new."""
        if self._described.is_set() and self.description.trouble != trouble:
            self.description = replace(self.description, trouble=trouble)
            self._session.describe_again()

    async def _with_network(self, about: Description) -> Description:
        """What the kernel offers to networks, and how wide its link to the other nodes is."""
        local = self._fabric.local()
        mtu = 0
        with suppress(FabricError):  # it is asked again at the next description
            if local:  # in a thread: the kernel lets nobody read links while it removes many
                mtu = await asyncio.to_thread(self._fabric.ports.overlay.underlay_mtu, local)
        return replace(about, mtu=mtu, features=tuple(sorted(self._features)), stalled=self._stalled)

    async def _learn(self) -> None:
        await self._described.wait()
        await self._doctor.learn()

    async def _converse(self) -> None:
        await self._described.wait()
        try:
            await self._session.run()
        except NodeRemovedError as error:
            logger.warning("this node is no longer a member of the cluster: %s", error)
            await self._on_removed()
