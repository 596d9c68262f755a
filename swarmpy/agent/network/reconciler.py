"""The agent's network: keeps links, balancers, routing mesh and names as the tables say, for ever.

It compares (plan/agent/network/reconcile), carries out, and looks again: at once when something changed, and every
second so that what others broke is mended. What does not belong here: decisions (plan/), the Engine's
questions (endpoints.py), the kernel (adapters).
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import groupby
from typing import Protocol

from swarmpy.agent import journal
from swarmpy.agent.backoff import Setbacks
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.network.drift import Drift
from swarmpy.agent.network.firewall import Fence, cleared
from swarmpy.agent.network.links import Links
from swarmpy.agent.network.pending_endpoints import PATIENCE, Joining, unfinished
from swarmpy.agent.network.rules import Rules
from swarmpy.agent.poll_interval import Pace
from swarmpy.model.dataplane import Answer, LinkSeen, Question
from swarmpy.model.messages import Networks
from swarmpy.model.network_tables import NetworkTable, patched
from swarmpy.plan.agent.network import firewall, local_tables
from swarmpy.plan.agent.network import reconcile as p
from swarmpy.plan.agent.network.dns import Resolver, upstreams
from swarmpy.plan.agent.network.endpoints import LocalNetwork, local_networks
from swarmpy.plan.agent.network.probes import reachable
from swarmpy.ports import Disk, FabricError, FabricPorts

logger = logging.getLogger(__name__)

VERIFY = 0.5
"""Seconds between looks at the guard of the ports: someone else may have changed it. What the kernel refused
is tried again then, too."""
VERIFY_ROUND = 2
"""Looks at the guard between two looks at the balancers and the encryption."""
LOOK_ROUND = 10
"""Looks at the guard between two looks at links and forwarding."""
AT_ONCE = 8
"""Containers programmed at the same time: each waits for the kernel, for longer than the work takes."""
COMPARISONS = 3
"""In one turn: what the first made possible is done after the second, and mostly nothing is left then."""


class LinkListener(Protocol):
    """Receives the result of each poll of the kernel's links."""

    def links_seen(
        self, links: Mapping[str, LinkSeen], tables: Mapping[str, NetworkTable], began: float
    ) -> None:
        """Handle a poll that started at event loop time `began`. Both mappings are keyed by network ID."""


class FabricWorker:
    """Reconciles the node's kernel with the network tables, for the containers in `state`.

    `wired` is called when the set of fully programmed containers changes, and `applied` with the sequence
    number up to which all tables are in effect. `complete` is true once the leader has sent all networks.
    """

    def __init__(
        self,
        node_id: str,
        address: str,
        ports: FabricPorts,
        disk: Disk,
        state: LocalState,
        link_listener: LinkListener,
        wired: Callable[[], None],
        applied: Callable[[int], None],
    ) -> None:
        self._node_id, self._address, self.ports, self._disk = node_id, address, ports, disk
        self._state, self._link_listener, self._wired, self._applied = state, link_listener, wired, applied
        self.tables: dict[str, NetworkTable] = {}
        self.complete, self._seq, self._session = False, 0, 0
        self.links = Links(ports.overlay)
        self.drift = Drift()
        self._rules, self._fence = Rules(ports, self.drift), Fence(ports)
        self._joining, self._early = Joining(), set[asyncio.Task[None]]()
        self._done_with = frozenset[str]()
        self._pace, self._patient = Pace(rest=3.0, longest=5.0), False
        self._at_rest: p.World | None = None
        """The world in which nothing was left to do: the same one needs no plan."""
        self._wake = asyncio.Event()
        self._resolver: Resolver | None = None
        self._unsaved, self._fresh, self.listening = False, True, frozenset[int]()
        self.problems: dict[str, str] = {}
        self._setbacks = Setbacks(logger)
        self.probe_key, self._lost = b"", frozenset[str]()
        self._seen: dict[str, NetworkTable] | None = None
        self._saved_guests: dict[str, tuple[str, ...]] = {}
        self._waiting: list[asyncio.Future[None]] = []
        ports.names.begin(self.resolve)

    # ------------------------------------------------------------ what is wanted

    def remember(self, kept: journal.KeptNetworks) -> None:
        """Begin with what was known before the restart."""
        self.tables, self.probe_key = dict(kept.tables), kept.probe_key
        self.changed()

    def take(self, message: Networks) -> None:
        """Take over changes of tables."""
        if message.full:
            self.tables = {}
            self.complete = True
        for delta in message.deltas:
            self.tables[delta.head.id] = patched(self.tables.get(delta.head.id), delta)
        for network_id in message.removed:
            self.tables.pop(network_id, None)
        self._seq = message.seq
        self._unsaved = True
        self.changed()

    def begin_session(self, probe_key: bytes) -> None:
        """Sequence numbers begin anew."""
        self._seq = 0
        self._session += 1
        self._unsaved |= self.probe_key != probe_key
        self.probe_key = probe_key

    def without(self, lost: frozenset[str]) -> None:
        """Tasks on the nodes with these addresses get no traffic from here."""
        self._lost = lost
        self.changed()

    @property
    def seen(self) -> dict[str, NetworkTable]:
        """The tables as this node uses them: without the nodes that do not answer it."""
        if self._seen is None:
            self._seen = {key: reachable(table, self._lost) for key, table in self.tables.items()}
        return self._seen

    def abandon(self) -> None:
        """Nothing is wanted any more."""
        self.tables, self.complete = {}, True
        self.changed()

    def changed(self) -> None:
        """What answers depend on, or containers, changed."""
        self._seen, self._fresh = None, True
        self.tasks_changed()
        self.look()

    def tasks_changed(self) -> None:
        """Containers may have other name servers of their own."""
        self._resolver = None
        self.ports.names.changed()

    def look(self) -> None:
        """Compare again, soon."""
        self._wake.set()

    def local_networks(self) -> Mapping[str, LocalNetwork]:
        """What containers' creation needs to know of the networks."""
        return local_networks(self.tables, self._node_id)

    def is_wired(self, task_id: str) -> bool:
        """Whether the task's container has everything that it needs of us."""
        sandbox = (self._state.sandboxes() or {}).get(task_id)
        return sandbox is not None and sandbox.path in self._done_with

    # ------------------------------------------------------------ names

    def resolve(self, question: Question) -> Answer:
        """The answer to a question of one of the node's containers."""
        if self._resolver is None:
            self._resolver = Resolver(self.seen, self._upstreams())
        return self._resolver.answer(question)

    def _upstreams(self) -> dict[str, tuple[str, ...]]:
        tasks = (one.assigned for one in self._state.tasks.values())
        return upstreams(tasks, self.seen) | self._state.standalone_upstreams

    # ------------------------------------------------------------ the loop

    async def run(self) -> None:
        """Work until cancelled; what is programmed stays."""
        try:
            await self._run()
        finally:
            for task in self._early:
                task.cancel()
            if self._early:  # gathering nothing makes a loop where none runs any more
                await asyncio.gather(*self._early, return_exceptions=True)

    async def _run(self) -> None:
        rounds, clock = 0, asyncio.get_running_loop().time
        due = clock() + VERIFY
        while True:
            self._wake.clear()
            seq, session = self._seq, self._session
            waiting, self._waiting = self._waiting, []
            if waiting or self.links.known is None or rounds >= LOOK_ROUND:
                await self._observe()
                rounds = 0
            if waiting:
                await self._verify(whole=True)
            began = clock()
            patient = self._patient = not waiting and self._pace.wait(began) > 0
            clean = await self._turn()
            if not patient:
                self._pace.worked(began, clock())
            for one in waiting:
                if not one.done():
                    one.set_result(None)
            if clean and seq and session == self._session:
                self._applied(seq)
            await self._save()
            # Where something was done, something else may wait for its turn.
            rest = self._pace.wait(clock()) if clean and self._patient else VERIFY
            with suppress(TimeoutError):
                async with asyncio.timeout_at(min(due, clock() + rest)):
                    await self._wake.wait()
            if clock() >= due:  # however often it is woken
                due = clock() + VERIFY
                rounds += 1
                await self._fence.verify_guard()
                if rounds % VERIFY_ROUND == 0:
                    await self._verify(whole=False)

    async def looked(self) -> None:
        """Look at everything at once and mend it; returns when that is done, or could not be."""
        self._waiting.append(done := asyncio.get_running_loop().create_future())
        self.look()
        await done

    async def _observe(self) -> None:
        began = asyncio.get_running_loop().time()
        try:
            found = await self.links.look()
            self.problems.pop("links", None)
            self._link_listener.links_seen(found, self.tables, began)
        except FabricError as error:
            self._complain("links", error)

    async def _verify(self, *, whole: bool) -> None:
        """What was changed behind our back is programmed again. News cannot wait for all of it."""
        running = {one.path for one in (self._state.sandboxes() or {}).values() if one.path}
        if await self._rules.verify(running, None if whole else self._wake.is_set):
            await self._fence.verify_cipher()

    def world(self) -> p.World:
        """All that is known at the moment."""
        known, rules, seen = self._state.sandboxes(), self._rules, self._state.standalone_polled_at
        now = min(asyncio.get_running_loop().time(), seen)  # who joined and was not looked for yet is joining
        sandboxes = {key: one.path for key, one in (known or {}).items() if one.path}
        endpoints = held = None
        if known is not None:
            rules.keep({*sandboxes.values(), *self._joining.paths(now)})
        if known is not None and seen >= 0:
            held = self._joining.endpoints(now) | {end for one in known.values() for end in one.endpoints}
            endpoints = held | unfinished(
                self.links.known or {}, self._state.tasks, complete=self._state.tasks_complete
            )
        return p.World(
            node_id=self._node_id, local=self.local(), tables=self.seen, links=self.links.known,
            sandboxes=sandboxes, programmed=rules.tables(), mesh=rules.mesh, mesh_known=rules.mesh_known,
            listening=self.listening, served=rules.served, endpoints=endpoints, held=held,
            fenced=self._fence.seen(), complete=self.complete, patient=self._patient,
        )  # fmt: skip

    def local(self) -> str:
        """This node's VXLAN address, as the others know it."""
        return local_tables.local_of(self.tables, self._node_id) or self._address

    async def _turn(self) -> bool:
        """Carry out what can be done; whether all went well. News may come faster than they are carried out:
        what is left after some comparisons is another turn's, or nothing else would get one."""
        world = self.world()
        if world == self._at_rest:
            self._fresh = False
            return True
        self._at_rest = None  # parts of it are changed in place from here on
        failed: set[str] = set()
        for _ in range(COMPARISONS):
            if self.links.doubtful:
                await self._observe()
                world = self.world()
            actions = [one for one in p.plan(world) if not p.blocked(one, failed, self.tables)]
            if not actions:
                break
            for balancing, some in groupby(actions, lambda one: isinstance(one, p.Balance)):
                left = iter(tuple(some))
                async with asyncio.TaskGroup() as group:
                    for _ in range(AT_ONCE if balancing else 1):
                        group.create_task(self._carry_out(left, failed))
            self._patient = True  # what came meanwhile and may wait is for another turn
            world = self.world()
        else:
            self.look()
        self._settle(world)
        self.problems = {key: text for key, text in self.problems.items() if key in {"links", *failed}}
        clean = not failed and self.links.known is not None and world.endpoints is not None
        at_rest = clean and not actions
        self._fresh &= not at_rest
        self._at_rest = world if at_rest else None
        return clean

    async def _carry_out(self, actions: Iterator[p.Action], failed: set[str]) -> None:
        """One after the other; others may take from the same ones. What fails is added to `failed`."""
        for action in actions:
            if p.blocked(action, failed, self.tables):
                continue  # something before it failed in this very turn
            try:
                await self._act(action)
                if not self._fresh and (what := p.drift(action)):
                    self.drift.note(p.network_of(action), what)
            except FabricError as error:
                failed.update(p.subjects(action))
                self._complain(p.key(action), error)

    def _settle(self, world: p.World) -> None:
        """Containers whose namespace holds all that they need."""
        done = p.finished(world)
        if done != self._done_with:
            self._done_with = done
            self._wired()

    def _complain(self, key: str, error: FabricError) -> None:
        """Once, and only of what lasts: a container that ends meanwhile is no trouble."""
        if self.problems.get(key) == str(error):
            return
        log = logger.warning if key in self.problems else logger.info
        self.problems[key] = str(error)
        log("%s: %s", key, error)

    async def _act(self, action: p.Action) -> None:
        match action:
            case firewall.Guard() | firewall.Cipher():
                left = (self.links.known or {}).keys() - self.tables.keys()
                if action.table is None and left:
                    raise FabricError(f"it stays as long as there are links of network {min(left)}")
                await self._fence.act(action)
            case p.Ensure(link):
                async with self.links.lock(link.network_id):
                    await self.links.ensure(link)
            case p.Forward():
                await self.links.forward(action)
            case p.Balance(path, table, before):
                await self._rules.balance(path, table, before)
            case p.Mesh(table, before):
                await self._rules.set_mesh(table, before)
            case p.Serve(network_id, addresses):
                await self._rules.serve(network_id, addresses)
            case p.Unplug(network_id, endpoint_id):
                await self.links.unplug(network_id, endpoint_id)
            case p.Drop(network_id):
                async with self.links.lock(network_id):
                    if network_id not in self.tables:  # it may be wanted again since this was planned
                        await self._rules.serve(network_id, ())
                        await self.links.remove(network_id)

    # ------------------------------------------------------------ for the plumber

    async def prepare(self, network_id: str) -> NetworkTable:
        """The network's table, its links made. Raises FabricError."""
        async with self.links.lock(network_id):  # it may be about to go, or to be made, just now
            table = self.tables.get(network_id)
            if table is None:
                raise FabricError(f"network {network_id} is not known on this node: no task of it is here")
            seen = (self.links.known or {}).get(network_id)
            link = local_tables.link_of(
                table, self._node_id, self.local(), seen.plugs.values() if seen else ()
            )
            if seen is None or seen.link != link:
                for first in firewall.before(self.tables, link.local, self._fence.seen()):
                    await self._fence.act(first)
                await self.links.ensure(link)
                self.look()
        return table

    def joined(self, task_id: str, endpoint_id: str, path: str) -> None:
        """A container joins. Its namespace is made later; its process must find its balancers there."""
        self._joining.began(endpoint_id, path, asyncio.get_running_loop().time())
        task = asyncio.get_running_loop().create_task(self._program_early(task_id, path), name="early")
        self._early.add(task)
        task.add_done_callback(self._early.discard)

    async def _program_early(self, task_id: str, path: str) -> None:
        if not await self.ports.sandboxes.appeared(path, patience=PATIENCE):
            return
        if table := local_tables.Sandboxes(self.seen).table(task_id):
            await self._rules.prepare(path, table)

    def left(self, endpoint_id: str) -> None:
        """A container left."""
        self._joining.ended(endpoint_id)
        self.look()

    # ------------------------------------------------------------ life

    async def wipe(self) -> None:
        """Remove everything of ours from the node."""
        self.abandon()
        await self.ports.names.wipe()
        await cleared(self.ports)

    async def _save(self) -> None:
        guests = self._state.standalone_upstreams
        if not self._unsaved and guests == self._saved_guests:
            return
        self._unsaved, self._saved_guests = False, guests
        kept = journal.KeptNetworks(tables=dict(self.tables), probe_key=self.probe_key, upstreams=guests)
        if not await self._setbacks.save("the agent's networks", self._disk, journal.save_networks, kept):
            self._unsaved = True
