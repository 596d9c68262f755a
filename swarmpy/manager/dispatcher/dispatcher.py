"""The dispatcher: the leader's end of every agent's session.

It registers sessions, sends each node the difference between what it should run and what it was told, and
takes in reports and beats. It keeps nothing that matters: after a change of leader every agent comes back and
is told everything again.
What does not belong here: deciding what a node runs (plan/), noticing who is silent (heartbeats.py).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterable
from contextlib import suppress

from msgspec.structs import replace

from swarmpy.manager.dispatcher.draining import Leaving
from swarmpy.manager.dispatcher.heartbeats import BEATS_PER_PERIOD, Heartbeats, Submit
from swarmpy.manager.dispatcher.limiter import PerTurn
from swarmpy.manager.dispatcher.session import Session, differs
from swarmpy.manager.dispatcher.table_cache import Tables, Told
from swarmpy.manager.dispatcher.tcp_probes import Machines
from swarmpy.manager.dispatcher.validation import seen_address
from swarmpy.model import messages as m
from swarmpy.model.commands import ObserveNode, ReportTasks
from swarmpy.model.errors import Refusal
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Guest, Node, Task
from swarmpy.pki.probe_key import probe_key
from swarmpy.plan.admission.tasks import portions
from swarmpy.ports import Body, Channel, Clock, Log, RefusedError, WireError
from swarmpy.state.snapshot import Snapshot
from swarmpy.state.table import differing

logger = logging.getLogger(__name__)

STRANGER = (
    "The managers that answer do not know this node: their cluster was begun anew without it "
    "(--force-new-cluster), or comes from an older backup. What runs here is left alone; to take part there, "
    "leave with --force and join again."
)
TOLD = 25
"""Nodes that are told something, and tables for them, in one turn of the event loop. While the leader plans,
its turns are long: who waits hears of several plans at once, which costs far less than a message for each."""
NAMED = 20
"""Lost nodes that one line of the log names."""


class Dispatcher:
    """Runs while this manager leads."""

    def __init__(
        self, submit: Submit, world: Callable[[], Snapshot], clock: Clock, log: Log, machines: Machines
    ) -> None:
        self._submit, self._world, self._clock = submit, world, clock
        self._sessions: dict[str, Session] = {}
        self._heartbeats = Heartbeats(self._sessions, submit, world, clock, log, machines)
        self._tables = Tables(world)
        self._leaving = Leaving(clock, self._answering, self._lost)
        self._turns = PerTurn(TOLD)
        self._known_managers: tuple[object, tuple[m.Manager, ...]] | None = None

    @property
    def sessions(self) -> dict[str, Session]:
        """Live sessions by node id."""
        return self._sessions

    # ------------------------------------------------------------ leadership

    async def run(self) -> None:
        """Watch over the nodes until cancelled; all sessions end with it."""
        try:
            await self._heartbeats.watch()
        finally:
            sessions = list(self._sessions.values())
            self._sessions.clear()
            # All at once: each of them may be to a machine that answers nothing any more.
            async with asyncio.TaskGroup() as group:
                for one in sessions:
                    group.create_task(_close(one.channel))

    def moved(self, before: Snapshot, after: Snapshot) -> None:
        """The world changed: wake the sessions that it concerns."""
        if before.cluster is not after.cluster or before.networks is not after.networks:
            everyone = True
        elif before.nodes is not after.nodes:
            everyone = self._seated(before) != self._seated(after)
        else:
            everyone = False
        if everyone:
            for session in self._sessions.values():
                session.dirty.set()
        else:
            self._wake(before, after)
        self._tables.forget()
        self._leaving.follow(before, after)

    def _wake(self, before: Snapshot, after: Snapshot) -> None:
        """Wake the sessions whose node, or a task or guest on it, is another one now, and those with networks
        in whose tables that shows. What is said of a task tells of its service, too."""
        changed: list[Task | Guest | None] = []
        for key in differing(before.tasks, after.tasks):
            changed += (before.tasks.get(key), after.tasks.get(key))
        for key in differing(before.guests, after.guests):
            changed += (before.guests.get(key), after.guests.get(key))
        held = [one for one in changed if one is not None]
        nodes = {one.node_id for one in held} | differing(before.nodes, after.nodes)
        for service_id in differing(before.services, after.services):
            nodes.update(task.node_id for task in (after.bucket(service_id) or {}).values())
        for node_id in sorted(nodes & self._sessions.keys()):  # in the same order in every run
            self._sessions[node_id].dirty.set()
        every = before.nodes is not after.nodes or before.services is not after.services
        networks = {place.network_id for one in held for place in one.networks}
        for session in self._sessions.values() if every or networks else ():
            if session.networks.tables and (every or not networks.isdisjoint(session.networks.tables)):
                session.dirty.set()

    def _seated(self, world: Snapshot) -> tuple[m.Manager, ...]:
        """The managers of a world; looked for once as long as no node changes."""
        if self._known_managers is None or self._known_managers[0] is not world.nodes:
            self._known_managers = (world.nodes, managers_of(world))
        return self._known_managers[1]

    def _answering(self) -> Iterable[tuple[str, Told]]:
        return [(key, one.networks) for key, one in self._sessions.items() if not one.suspect]

    def _lost(self) -> Iterable[str]:
        heard = {key for key, _ in self._answering()}
        return [one.id for one in self._world().nodes if one.id not in heard]

    # ------------------------------------------------------------ one session

    async def serve(self, channel: Channel, body: Body) -> None:
        """Serve an agent's session until it ends. Raises RefusedError where the agent has no place here."""
        try:
            hello = m.hello_from(body)
        except ValueError as error:
            raise RefusedError("InvalidArgument", f"the session's hello is malformed: {error}") from None
        if hello.node_id != channel.peer.node_id:
            raise RefusedError("PermissionDenied", "a node may only open a session for itself")
        if self._world().cluster is None:
            raise RefusedError("Unavailable", "the cluster is still being initialised; try again")
        if hello.node_id not in self._world().nodes:
            raise RefusedError("NotFound", STRANGER)
        now = self._clock.monotonic()
        session = Session(hello.node_id, channel, now, networks=Told(since=now))
        before = self._sessions.get(hello.node_id)
        self._sessions[hello.node_id] = session
        try:
            await self._converse(session, hello, before)
        finally:
            if self._sessions.get(hello.node_id) is session:
                del self._sessions[hello.node_id]
                await self._heartbeats.observe(hello.node_id, NodeState.DISCONNECTED, "its connection broke")

    async def _converse(self, session: Session, hello: m.Hello, before: Session | None) -> None:
        async with asyncio.TaskGroup() as group:
            if before is not None:  # its machine may answer nothing there any more
                group.create_task(_close(before.channel))
            helpers = [group.create_task(one) for one in (self._record(session, hello), self._tell(session))]
            try:
                while True:
                    await self._hear(session, m.up_from(await session.channel.recv()))
            except (WireError, ValueError) as error:
                logger.info("session of node %s: %s", session.node_id, error)
            finally:
                for helper in helpers:
                    helper.cancel()

    async def _hear(self, session: Session, message: m.Up | None) -> None:
        """Take in one message. What the log has to know of waits for its turn there, the node's beats do not:
        a slow disk here would make it look silent."""
        session.heard = self._clock.monotonic()
        if session.suspect:
            session.suspect = False
            await session.unrecorded.put(None)
        match message:
            case m.Beat():
                self._tell_of_lost(session, message.lost)
                if session.cluster is not None and message.pace == session.cluster.beat_seconds:
                    session.period = message.pace * BEATS_PER_PERIOD
                await session.send(m.Acknowledged(number=0))  # so that the agent notices a silent leader
            case m.Applied():
                session.networks.applied(message.seq)
                if self._leaving:
                    for one in self._sessions.values():
                        one.dirty.set()
            case m.Statuses() | m.Describe():
                await session.unrecorded.put(message)

    def _tell_of_lost(self, session: Session, said: tuple[str, ...]) -> None:
        """For whoever reads the log: a partition between two nodes is seen by nobody else. A node may say
        anything: only nodes' addresses are told."""
        if said == session.lost:
            return
        lost = tuple(sorted({node.vtep for node in self._world().nodes}.intersection(said)))
        if lost == session.lost:
            return
        session.lost = lost
        more = f" and {len(lost) - NAMED} more" if len(lost) > NAMED else ""
        told = ", ".join(lost[:NAMED]) or "nobody any more"
        logger.info("node %s does not hear: %s%s", session.node_id, told, more)

    async def _record(self, session: Session, hello: m.Hello) -> None:
        """Write down that the node is there, and what it says from then on; the session ends where the log
        does not take it."""
        try:
            await self._register(session, hello)
            session.recorded.set()
            while True:
                match await session.unrecorded.get():
                    case m.Statuses() as message:
                        for part in portions(self._world(), message.items):
                            await self._submit(ReportTasks(node=session.node_id, statuses=part))
                        await session.send(m.Acknowledged(number=message.number))
                    case m.Describe() as message:
                        seen = ObserveNode(
                            node=session.node_id, state=NodeState.READY, description=message.description
                        )
                        await self._submit(seen)
                    case None:
                        await self._heartbeats.observe(session.node_id, NodeState.READY)
        except (WireError, ValueError, Refusal) as error:
            logger.info("session of node %s: %s", session.node_id, error)
            await _close(session.channel)
            while True:  # the reader may wait for room here; it ends with the channel, and this with it
                await session.unrecorded.get()

    async def _register(self, session: Session, hello: m.Hello) -> None:
        # What a node says of itself ends up in every node's kernel: an address, or what the connection shows.
        node = self._world().nodes.get(session.node_id)
        known = node.status.address if node is not None else ""
        address = seen_address(hello.address, session.channel.peer.address, known)
        seen = ObserveNode(
            node=session.node_id, state=NodeState.READY, address=address, description=hello.description
        )
        await self._submit(seen)

    async def _tell(self, session: Session) -> None:
        """Send what the node should know, and every difference from then on."""
        await session.recorded.wait()
        session.dirty.set()
        with suppress(WireError):
            await session.send(self._welcome(session))
            first = True
            pause: float | None = None
            while True:
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause):
                        await session.dirty.wait()
                await self._turns.wait()
                session.dirty.clear()
                if not await self._send_cluster(session):
                    return
                await self._send_networks(session, full=first)
                pause = await self._send_tasks(session, full=first)
                first = False

    def _welcome(self, session: Session) -> m.Welcome:
        world = self._world()
        node = world.nodes.get(session.node_id)
        now = session.cluster = self._cluster_message(world, node)
        session.period = self._heartbeats.period
        return m.Welcome(
            beat_seconds=now.beat_seconds,
            node_role=now.node_role,
            managers=now.managers,
            role_given=now.role_given,
            root_cert=world.cluster.root_cert if world.cluster else "",
            probe_key=probe_key(world.cluster.root_key) if world.cluster else b"",
        )

    def _cluster_message(self, world: Snapshot, node: Node | None) -> m.Cluster:
        return m.Cluster(
            node_role=node.role.word if node else "worker",
            managers=self._seated(world),
            role_given=node.role_given if node else 0,
            beat_seconds=self._heartbeats.period / BEATS_PER_PERIOD,
        )

    async def _send_cluster(self, session: Session) -> bool:
        """Tell of managers, role and pace where they changed; False when the node is no member any more."""
        world = self._world()
        node = world.nodes.get(session.node_id)
        if node is None:
            await session.send(m.Goodbye(reason="the node was removed from the cluster", removed=True))
            await session.channel.close()
            return False
        fresh = self._cluster_message(world, node)
        if fresh != session.cluster:
            session.cluster = fresh
            await session.send(fresh)
        return True

    async def _send_networks(self, session: Session, *, full: bool) -> None:
        """Tables go before the tasks that need them."""
        news = session.networks.news(self._tables, session.node_id, session.seq + 1, full=full)
        message = await self._turns.through(news)
        if message is not None:
            session.seq = message.seq
            await session.send(message)

    async def _send_tasks(self, session: Session, *, full: bool) -> float | None:
        """Send what differs. Returns after how many seconds to look again: a task that leaves traffic is
        told to stop only then."""
        world = self._world()
        wanted, told = session.wanted(world), session.told
        waits: list[float] = []
        ending = [key for key in wanted if self._leaving or session.made[key][0].desired > TaskState.RUNNING]
        for key in sorted(ending):
            task = session.made[key][0]
            # What an earlier leader said is not known: whoever runs is taken to be in traffic.
            known = told.get(key) or (replace(wanted[key], desired=TaskState.RUNNING) if full else None)
            seconds = self._leaving.wait(world, task, known.desired if known else None)
            if seconds > 0 and known is not None:
                wanted[key] = known
                waits.append(seconds)
        fresh = sorted(key for key, one in wanted.items() if differs(one, told.get(key)))
        removed = tuple(sorted(told.keys() - wanted.keys()))
        session.told = wanted
        await session.send_payloads(world)
        if full or fresh or removed:
            await session.assign(full=full, tasks=[wanted[key] for key in fresh], removed=removed)
        return min(waits, default=None)


async def _close(channel: Channel) -> None:
    with suppress(WireError):
        await channel.close()


def managers_of(world: Snapshot) -> tuple[m.Manager, ...]:
    """The managers that hold a seat, by node id."""
    return tuple(m.Manager(node.id, node.manager_address) for node in world.nodes if node.manager_address)
