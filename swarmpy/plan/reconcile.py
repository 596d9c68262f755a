"""The manager's judgement: all planners in their order, as one plan.

Each step sees the world as the steps before it left it, so that one pass takes a new service to ASSIGNED
tasks and a lost node's tasks to their new nodes; tasks for places where there was nothing are shown to those
alone whom they concern (`Memory.welcome`). `plan` looks at everything each time; `Planner` remembers what was
at rest, looks at what changed, and decides the same.
What does not belong here: any decision of its own.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterable, Iterator, Set
from dataclasses import dataclass

from swarmpy.model.objects import Node, Service
from swarmpy.plan import garbage, liveness
from swarmpy.plan.allocator import addresses, standalone
from swarmpy.plan.allocator.address_queue import Lacking
from swarmpy.plan.cache import Known, Memory
from swarmpy.plan.network import key_rotation
from swarmpy.plan.orchestrator import enforcer, promotion, reaper, restart, update
from swarmpy.plan.orchestrator.modes import global_, replicated
from swarmpy.plan.orchestrator.slot_index import Roster
from swarmpy.plan.orchestrator.slots import Slot, SlotKey
from swarmpy.plan.scheduler import placement
from swarmpy.plan.scheduler.node_set import NodeSet
from swarmpy.plan.types import NOTHING, Plan, earliest, finished
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.snapshot import Snapshot
from swarmpy.state.table import Table

OfWorld = Callable[[int, Snapshot], Plan]
OfNodeSet = Callable[[int, Snapshot, NodeSet, int], Generator[None, None, Plan]]
OfTasks = Callable[[int, Snapshot, Lacking, int], Plan]
OfKnown = Callable[[int, Snapshot, Known, int], Plan]
"""The last argument of these three: changes of which no more are of use."""
OfSlot = Callable[[int, Snapshot, Service, Slot], Plan]
OfPlace = Callable[[int, Snapshot, Known, SlotKey], Plan]
OfNode = Callable[[int, Snapshot, Node], Plan]
OfGone = Callable[[int, Snapshot, str], Plan]
OfSeveral = Callable[[int, Snapshot, Iterable[str], int], addresses.Several]
"""The last argument: how many are changed at most, or one more."""


def _living(known: Known) -> bool:
    return known.service is not None


def _scales(*, rolling: bool) -> Callable[[Known], bool]:
    return lambda known: known.mode is not None and not known.per_node and known.mode.rolling == rolling


def _is_per_node(known: Known) -> bool:
    return known.per_node


def _rolls(known: Known) -> bool:
    return known.mode is not None and known.mode.rolling


def _is_constrained(known: Known) -> bool:
    return known.constrained and not known.per_node


def _is_linked(known: Known) -> bool:
    return known.linked


def _is_removed(known: Known) -> bool:
    return known.service is None


@dataclass(frozen=True, slots=True)
class Step:
    """One planner: of the whole world, of what its nodes hold, of the tasks that lack addresses, of each
    service, of places of each service, of several services that share something, likewise of nodes, of each
    node that was removed."""

    world: OfWorld | None = None
    node_set: OfNodeSet | None = None
    lacking: OfTasks | None = None
    service: OfKnown | None = None
    place: OfPlace | None = None
    of: Callable[[Known], bool] = _living
    """Of a step of services or places: which services are its concern."""
    among: Callable[[Roster], set[SlotKey]] | None = None
    """Of a step of places: the only ones that can be its concern."""
    services: OfSeveral | None = None
    node: OfNode | None = None
    nodes: OfSeveral | None = None
    gone: OfGone | None = None
    apart: bool = False
    """Whether what it does is no concern of the steps after it: it is spared a draft of the world."""


def _slots(
    planner: OfSlot,
    of: Callable[[Known], bool] = _living,
    among: Callable[[Roster], set[SlotKey]] | None = None,
) -> Step:
    """A planner of the slots with tasks that are not to be removed."""

    def of_place(now: int, world: Snapshot, known: Known, place: SlotKey) -> Plan:
        slot = known.roster.slots.get(place)
        if slot is None or not slot.tasks or known.service is None:
            return NOTHING
        return planner(now, world, known.service, slot)

    return Step(place=of_place, of=of, among=among)


def _discard(now: int, _world: Snapshot, known: Known, _most: int) -> Plan:
    return known.mode.discard(now, known.service, known.roster) if known.mode and known.service else NOTHING


def _scale(now: int, world: Snapshot, known: Known, most: int) -> Plan:
    if known.mode is None or known.service is None:
        return NOTHING
    return known.mode.scale(now, world, known.service, known.roster, min(most, replicated.ADDED))


def _removed(now: int, _world: Snapshot, known: Known, place: SlotKey) -> Plan:
    slot = known.roster.slots.get(place)
    return replicated.of_removed(now, slot) if slot is not None else NOTHING


def _global(now: int, world: Snapshot, known: Known, place: SlotKey) -> Plan:
    slot = known.roster.slots.get(place)
    return global_.of_place(now, world, known.service, str(place), slot) if known.service else NOTHING


def _rollout(now: int, world: Snapshot, known: Known, most: int) -> Plan:
    if known.service is None:
        return NOTHING
    return update.of_service(now, world, known.service, known.roster, most)


def _reap(now: int, world: Snapshot, known: Known, place: SlotKey) -> Plan:
    slot = known.roster.slots.get(place)
    return reaper.of_slot(now, world, known.service, slot) if slot is not None else NOTHING


STEPS = (
    Step(node=liveness.of_node),
    Step(gone=liveness.of_removed),
    Step(world=standalone.plan),
    _slots(enforcer.of_slot, _is_constrained),
    Step(node=enforcer.of_node),
    Step(service=_discard, of=lambda known: _living(known) and not _rolls(known)),
    Step(service=_scale, of=_scales(rolling=True)),
    Step(place=_removed, of=_is_removed),
    Step(place=_global, of=_is_per_node),
    _slots(restart.of_slot, among=lambda roster: roster.broken),
    Step(service=_scale, of=_scales(rolling=False)),  # restarts decide which slots of a job have ended
    Step(service=_rollout, of=_rolls),
    _slots(promotion.of_slot, among=lambda roster: roster.preparing),
    Step(services=addresses.of_services, of=_is_linked),
    Step(nodes=addresses.of_nodes),
    Step(lacking=addresses.of_tasks),
    Step(node_set=placement.steps, apart=True),
    Step(place=_reap, among=lambda roster: roster.unwanted),
    Step(place=_reap, of=_is_removed, among=lambda roster: roster.unwanted),
    Step(world=garbage.plan, apart=True),
    Step(world=key_rotation.plan, apart=True),
)
"""Facts about nodes first, then what should exist, then where it goes, then what may be forgotten (the reaper
last: placement counts failures). What each depends on is what cache.py says; whoever depends on more must
say so there."""


Steps = Generator[None, None, Plan]
"""A plan in the making: whoever waits for it may do something else at each `yield`."""
LOOK = 100
"""Nodes, services or places that are looked at in one go."""
GLANCE = 2000
"""Services of which a step finds out in one go whether they are its concern."""
MOST = 1000
"""Changes of one step in one plan at most; it goes on at once in the next. A batch holds no more, and a
leader that works out tens of thousands for each batch is silent for too long."""


def plan(now: int, world: Snapshot, most: int = MOST) -> Plan:
    """Everything that should change now, one change per object, and when to look again."""
    return finished(_run(now, world, Memory(), most))


class Planner:
    """`plan` for one leader's term: what is at rest is not looked at again until something that it depends on
    changes. The decisions are those of `plan`, which is its oracle in the tests."""

    def __init__(self, most: int = MOST) -> None:
        self._memory, self._most = Memory(), most

    def prepare(self, world: Snapshot) -> Generator[None, None, None]:
        """Take in a world before the first plan, in portions: a leader that begins must not be silent while
        it gets to know a hundred thousand tasks. It need not be the world that is planned then."""
        return self._memory.prepare(world)

    def plan(self, now: int, world: Snapshot) -> Plan:
        """Everything that should change now, one change per object, and when to look again."""
        return finished(self.steps(now, world))

    def steps(self, now: int, world: Snapshot) -> Steps:
        """`plan` in portions of some milliseconds: when half of a large cluster is lost, all of it takes a
        second. To be gone through to its end before the next plan begins."""
        return _run(now, world, self._memory, self._most)


def _run(now: int, world: Snapshot, memory: Memory, most: int) -> Steps:
    working = world
    changes: list[Change] = []
    wakes: list[int | None] = []
    yield from memory.begin(now, world)
    for number, step in enumerate(STEPS):
        if step.world is None:
            yield from memory.follow(working)
        decided = yield from _Turn(number, step, now, working, memory, most).decide()
        if len(decided.changes) > most:
            decided = Plan(addresses.first(decided.changes, most), now)
        wakes.append(decided.wake_at)
        if decided.changes:
            changes += decided.changes
            if not step.apart:
                working = working.evolve(memory.welcome(decided.changes), at=now)
    yield from memory.follow(working)  # nothing may come of what the last steps did, either
    rest = memory.end()
    wakes.append(max(now, rest) if rest is not None else None)
    return Plan(addresses.in_order(coalesce(world, changes)), earliest(wakes))


@dataclass(frozen=True, slots=True)
class _Turn:
    """One step in one plan. It goes on until it has more changes than it may make: so it does not matter how
    many it looked at in vain. What it did not come to waits for its next turn."""

    number: int
    step: Step
    now: int
    world: Snapshot
    memory: Memory
    most: int

    def decide(self) -> Steps:
        step, now, world, memory = self.step, self.now, self.world, self.memory
        if step.world is not None:
            return step.world(now, world)
        if step.node_set is not None:
            return (yield from step.node_set(now, world, memory.node_set, self.most + 1))
        if step.lacking is not None:
            tasks = memory.node_set.waiting.lacking
            return step.lacking(now, world, tasks, self.most + 1) if tasks else NOTHING
        if step.services is not None:
            yield from self._queue_up()
            return (yield from self._of_several(step.services, world.services))
        if step.nodes is not None:
            for node_id in memory.nodes:
                memory.queues[self.number].put(node_id)
            return (yield from self._of_several(step.nodes, world.nodes))
        if step.node is not None or step.gone is not None:
            return (yield from self._of_nodes())
        yield from self._queue_up()
        return (yield from self._of_services())

    def _of_several(self, planner: OfSeveral, table: Table[Node] | Table[Service]) -> Steps:
        queue = self.memory.queues[self.number]
        present = (key for key, _ in queue if key in table)
        changes, restless = yield from planner(self.now, self.world, present, self.most)
        for key in restless:
            queue.put(key)
        return Plan(changes)

    def _of_nodes(self) -> Steps:
        changes: list[Change] = []
        node_ids = sorted(self.memory.nodes)
        for count, node_id in enumerate(node_ids):
            if count % LOOK == LOOK - 1:
                yield
            node = self.world.nodes.get(node_id)
            if self.step.node is not None and node is not None:
                decided = self.step.node(self.now, self.world, node)
                self.memory.node_alarms.set(node_id, (self.number, 0), decided.wake_at)
            elif self.step.gone is not None and node is None:
                decided = self.step.gone(self.now, self.world, node_id)
            else:
                continue
            if decided.changes:
                changes += decided.changes
                self.memory.put_off([node_id])  # nothing may come of this plan
            if len(changes) > self.most:
                self.memory.put_off(node_ids[count:])
                break
        return Plan(tuple(changes))

    def _queue_up(self) -> Iterator[None]:
        """What was stirred and is the step's concern joins what it did not come to in earlier plans."""
        of, among, memory, queue = self.step.of, self.step.among, self.memory, self.memory.queues[self.number]
        yield
        for count, (service_id, known) in enumerate(memory.stirred.items(), 1):
            if count % GLANCE == 0:
                yield
            if not of(known):
                continue
            if self.step.place is None:
                queue.put(service_id)
                continue
            restless = known.roster.restless
            places = restless if among is None else restless & among(known.roster)
            if places:
                queue.put(service_id, frozenset(places))
            if len(places) < len(restless) and service_id in memory.alarms:
                for place in restless - places:
                    memory.alarms.set(service_id, (self.number, place), None)

    def _of_services(self) -> Steps:
        changes: list[Change] = []
        queue = self.memory.queues[self.number]
        for count, (service_id, places) in enumerate(queue):
            if count % LOOK == LOOK - 1:
                yield
            known = self.memory.known.get(service_id)
            if known is None or not self.step.of(known):
                continue  # it was removed while it waited here
            rest: Set[SlotKey] = frozenset()
            if self.step.service is not None:
                decided = self.step.service(self.now, self.world, known, self.most + 1 - len(changes))
                self.memory.alarms.set(service_id, (self.number, 0), decided.wake_at)
                changes += decided.changes
            elif self.step.place is not None:
                rest = yield from self._of_places(service_id, known, self.step.place, places, changes)
            if len(changes) > self.most:
                queue.put(service_id, rest)
                break
        return Plan(tuple(changes))

    def _of_places(
        self, service_id: str, known: Known, planner: OfPlace, places: Set[SlotKey], changes: list[Change]
    ) -> Generator[None, None, Set[SlotKey]]:
        """Returns the places that it did not come to."""
        ordered = sorted(places)
        for count, place in enumerate(ordered):
            if count % LOOK == LOOK - 1:
                yield
            decided = planner(self.now, self.world, known, place)
            self.memory.alarms.set(service_id, (self.number, place), decided.wake_at)
            changes += decided.changes
            if len(changes) > self.most:
                return frozenset(ordered[count:])
        return frozenset()


def coalesce(base: Snapshot, changes: Iterable[Change]) -> tuple[Change, ...]:
    """The last change of each object, in the order of their first ones, with all their causes. What was made
    and deleted within the plan never was."""
    last: dict[tuple[str, str], Change] = {}
    for change in changes:
        key = change.key
        before = last.get(key)
        if before is not None and before.cause and before.cause != change.cause:
            cause = f"{before.cause}; {change.cause}"
            change = Put(change.item, cause) if isinstance(change, Put) else Delete(*key, cause)  # noqa: PLW2901  the joined cause replaces it
        last[key] = change
    return tuple(
        change for key, change in last.items() if isinstance(change, Put) or base.object(*key) is not None
    )
