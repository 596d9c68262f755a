"""Memory: rosters of all services, and what of the world is to be looked at.

What no planner would change stays so until something that it depends on does: a slot until one of its tasks,
the node of one, or the cluster changes; a service until its object or a slot of it does; a node until its
object does, or a task of one that is not ready; each also until the instant that a planner named. So a plan
costs what has changed since the last one, and what a step did not come to waits for that step alone. The
drafts of a plan are changes, too: what one step did the next ones look at, and the next plan again, whatever
became of it.
What does not belong here: any decision; forgetting everything must never change a plan, only its cost.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Generator, Iterable, Iterator
from itertools import groupby
from operator import attrgetter

from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.allocator.addresses import may_have_vips, mesh_of
from swarmpy.plan.allocator.attachments import networks_of
from swarmpy.plan.nodes import usable
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slot_index import Roster, put
from swarmpy.plan.orchestrator.slots import SlotKey
from swarmpy.plan.scheduler.node_set import NodeSet
from swarmpy.plan.scheduler.pending import Waiting
from swarmpy.plan.types import Pair, Pairs, earliest
from swarmpy.plan.work_queue import Alarms, Queue
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import Snapshot
from swarmpy.state.table import differing

TASKS, PORTION = 1000, 50
"""Tasks, and nodes or services, that are taken in at once."""


class Known:
    """A service, or (None) what is left of one that was removed. What steps choose services by is read from
    its spec once."""

    __slots__ = ("constrained", "linked", "mode", "per_node", "roster", "service")

    def __init__(self, service: Service | None, roster: Roster) -> None:
        self.roster = roster
        self.become(service)

    def become(self, service: Service | None) -> None:
        """The service is another one now."""
        self.service = service
        self.mode = mode_of(service) if service is not None else None
        self.per_node = self.mode is not None and self.mode.per_node
        self.constrained = service is not None and bool(service.view.task_template.placement.constraints)
        self.linked = service is not None and may_have_vips(service)


def batched(pairs: Pairs) -> Iterator[Pairs]:
    """The pairs in portions."""
    return (pairs[start : start + TASKS] for start in range(0, len(pairs), TASKS))


class Memory:
    """What was known of the world after the last plan, and what to look at in this one."""

    def __init__(self) -> None:
        self.known: dict[str, Known] = {}
        """All services by id, removed ones that have tasks included."""
        self.nodes: set[str] = set()
        """Ids of nodes to look at."""
        self.node_set = NodeSet(self._failed)
        self._world = Snapshot()
        self._mesh: object = None
        self._usable: set[str] = set()
        """Ids of nodes on which tasks may stay."""
        self._ready: set[str] = set()
        """Ids of nodes that are ready."""
        self.stirred: dict[str, Known] = {}
        """Services of which something changed: all steps look at them, at the restless places of their
        rosters..."""
        self.queues: defaultdict[int, Queue] = defaultdict(Queue)
        """...and each step, by number, at what it did not come to."""
        self.alarms, self.node_alarms = Alarms(), Alarms()
        self._newcomers: dict[str, Task] = {}
        self._again: dict[str, set[SlotKey]] | None = None
        self._nodes_again: set[str] = set()

    # ---- in the order of a plan

    def prepare(self, world: Snapshot) -> Generator[None, None, None]:
        """Take in a world in portions, each of which takes but a few milliseconds."""
        yield from self.follow(world)
        yield from self.node_set.prepare(world)

    def begin(self, now: int, world: Snapshot) -> Iterator[None]:
        """Find out what to look at, in portions."""
        yield from self.follow(world)
        for service_id, place in self.alarms.due(now):
            self._stir(service_id, self.known[service_id], (place,) if place else ())
        self.nodes.update(node_id for node_id, _ in self.node_alarms.due(now))
        self._again, self._nodes_again = {}, set()

    def welcome(self, changes: Iterable[Change]) -> list[Change]:
        """Take in newcomers: tasks that are made for places where there was nothing. Until they are committed
        they concern those who give them addresses and a node, and nobody else; so all others are spared a
        draft of them. Returns the other changes."""
        others: list[Change] = []
        found: dict[str, Task] = {}
        for change in changes:
            task = change.item if isinstance(change, Put) else None
            if isinstance(task, Task):
                roster = self.known[task.service_id].roster
                if task.place not in roster.slots:
                    found[task.id] = task
                    continue
            others.append(change)
        known = self._newcomers
        self.node_set.waiting.revise([(known.get(key), task) for key, task in found.items()])
        known |= found
        return others

    def _dismiss(self) -> None:
        """What becomes of the newcomers is read from the next world; who wanted them looks again."""
        tasks, self._newcomers = self._newcomers.values(), {}
        self.node_set.waiting.remove(tasks)
        for service_id, siblings in groupby(tasks, attrgetter("service_id")):
            self._once_more(service_id, (task.place for task in siblings))

    def end(self) -> int | None:
        """Nothing is looked at again but drafts and what was put off. Returns when to look again."""
        self._dismiss()
        for known in self.stirred.values():
            known.roster.restless.clear()
        again, self._again, self.stirred = self._again or {}, None, {}
        for service_id, places in again.items():
            if service_id in self.known:
                self._stir(service_id, self.known[service_id], places)
        self.nodes, self._nodes_again = self._nodes_again, set()
        return earliest((self.alarms.first(), self.node_alarms.first()))

    def put_off(self, nodes: Iterable[str]) -> None:
        """These nodes are looked at in the next plan, too."""
        self._nodes_again.update(nodes)

    def _once_more(self, service_id: str, places: Iterable[SlotKey]) -> None:
        if self._again is not None:
            self._again.setdefault(service_id, set()).update(places)

    # ---- following the world

    def follow(self, world: Snapshot) -> Iterator[None]:
        """Take in, in portions, what is another in this world: the one to plan for, or what the steps before
        have made of it."""
        old, self._world = self._world, world
        if old is world:
            return
        moved = old.networks is not world.networks and self._follow_networks(old, world)
        nodes = [
            key for key in differing(old.nodes, world.nodes) if old.nodes.get(key) is not world.nodes.get(key)
        ]  # fmt: skip
        for key in nodes:
            node = world.nodes.get(key)
            put(self._usable, key, usable(node))
            put(self._ready, key, node is not None and node.status.state is NodeState.READY)
        fresh = yield from self._follow_services(old, world)
        for service_id in fresh:
            yield from self._enlist(
                service_id, [(None, task) for task in (world.bucket(service_id) or {}).values()]
            )
        yield from self._follow_tasks(old, world, fresh)
        if moved:  # who has all addresses is to be seen anew
            self.node_set.waiting = Waiting(networks_of(world), world.unplaced())
        yield from self._follow_nodes(world, nodes)
        if old.cluster is not world.cluster:
            self._stir_nodes(world.nodes.rows)
            for service_id, known in self.known.items():
                self._stir_all(service_id, known)

    def _follow_networks(self, old: Snapshot, world: Snapshot) -> bool:
        """Take in networks; returns whether that matters to all who wait."""
        mesh = mesh_of(world.ingress_network())
        if mesh != self._mesh:
            self._mesh = mesh
            self._stir_nodes(world.nodes.rows)
        if old.networks.rows.keys() != world.networks.rows.keys():
            for service_id, known in self.known.items():
                self._stir(service_id, known, ())
        return networks_of(world) != self.node_set.waiting.networks

    def _failed(self, _world: Snapshot, service_id: str) -> Collection[Task]:
        known = self.known.get(service_id)
        return known.roster.failed.values() if known is not None else ()

    def _follow_services(self, old: Snapshot, world: Snapshot) -> Generator[None, None, set[str]]:
        """Take in services; returns those whose roster is of the new world already."""
        fresh: set[str] = set()
        for count, key in enumerate(differing(old.services, world.services)):
            if count % PORTION == PORTION - 1:
                yield
            before, after = old.services.get(key), world.services.get(key)
            known = self.known.get(key)
            if before is after:
                continue
            if known is not None and after is None:
                self._orphan(key, known)
                continue
            if not (known and before and after) or known.mode is not mode_of(after):
                self._begin(key, after)
                fresh.add(key)
                continue
            known.become(after)
            other = before.spec_version != after.spec_version or before.spec != after.spec
            # Which history is kept depends on both (plan/orchestrator/reaper.py).
            judged = other or before.update != after.update
            self._stir(key, known, tuple(known.roster.unwanted) if judged else ())
            if other or (before.update is not None and after.update is None):
                known.roster.unsurveyed = None
                if known.per_node or after.view.task_template.placement.constraints:
                    self._stir_all(key, known)
        return fresh

    def _orphan(self, service_id: str, known: Known) -> None:
        """A service was removed: what is left of it has its places."""
        self._drop(service_id)
        if known.roster.slots:
            rest = self.known[service_id] = Known(None, known.roster)
            rest.roster.stir_all()
            self.stirred[service_id] = rest
            self._once_more(service_id, rest.roster.slots)

    def _drop(self, service_id: str) -> None:
        del self.known[service_id]
        self.alarms.drop(service_id)
        self.stirred.pop(service_id, None)

    def _begin(self, service_id: str, service: Service | None) -> None:
        """A service that was made, removed, or is not known; its tasks are to be enlisted."""
        self.alarms.drop(service_id)
        self.known[service_id] = known = Known(service, Roster(self._usable))
        self._stir(service_id, known, self._world.nodes.rows if known.per_node else ())

    def _enlist(self, service_id: str, changed: Pairs) -> Iterator[None]:
        """Put tasks into the roster, as they were and as they are."""
        known = self.known[service_id]
        for portion in batched(changed):
            places = known.roster.revise(portion)
            self.stirred[service_id] = known
            self._once_more(service_id, places)
            if len(portion) == TASKS:
                yield
        if known.service is None and not known.roster.slots:
            self._drop(service_id)

    def _follow_tasks(self, old: Snapshot, world: Snapshot, fresh: set[str]) -> Iterator[None]:
        was, present = old.tasks.rows, world.tasks.rows
        groups: dict[str, list[Pair]] = {}
        for key in differing(old.tasks, world.tasks):
            before, after = was.get(key), present.get(key)
            task = after or before
            if task is None or before is after:
                continue
            group = groups.get(task.service_id)
            if group is None:
                group = groups[task.service_id] = []
            group.append((before, after))
        yield
        for portion in batched([pair for group in groups.values() for pair in group]):
            self.node_set.note(portion)
            self.node_set.waiting.revise(portion)
            self._of_nodes(portion)
            yield
        for count, (service_id, pairs) in enumerate(groups.items()):
            if count % PORTION == PORTION - 1:
                yield
            if service_id in fresh:
                continue
            if service_id in self.known:
                yield from self._enlist(service_id, pairs)
                continue
            self._begin(service_id, None)
            held = (world.bucket(service_id) or {}).values()
            yield from self._enlist(service_id, [(None, task) for task in held])

    def _of_nodes(self, changed: Pairs) -> None:
        """Tasks matter to judgements of their nodes only where the node is not ready, or no member any more:
        there nothing may be left of them (liveness). No node is given more than it has (enforcer)."""
        nodes = {task.node_id for pair in changed for task in pair if task is not None and task.node_id}
        self._stir_nodes(nodes - self._ready)

    def _follow_nodes(self, world: Snapshot, nodes: Collection[str]) -> Iterator[None]:
        """Nodes that changed matter to the services that have tasks on them, and to global ones."""
        every = [(key, known) for key, known in self.known.items() if known.per_node] if nodes else []
        self._stir_nodes(nodes)
        for number, node_id in enumerate(nodes):
            if node_id not in world.nodes:
                self.node_alarms.drop(node_id)
            for task in (world.bucket_on(node_id) or {}).values():
                known = self.known[task.service_id]
                place = task.place
                known.roster.recheck(place)
                self._stir(task.service_id, known, (place,))
            for service_id, known in every:
                self._stir(service_id, known, (node_id,))
            if number % PORTION == 0:
                yield

    def _stir(self, service_id: str, known: Known, places: Iterable[SlotKey]) -> None:
        self.stirred[service_id] = known
        for place in places:
            known.roster.stir(place)
        self._once_more(service_id, places)

    def _stir_all(self, service_id: str, known: Known) -> None:
        known.roster.stir_all()
        self.stirred[service_id] = known
        self._once_more(service_id, known.roster.slots)
        if known.per_node:
            self._stir(service_id, known, list(self._world.nodes.rows))

    def _stir_nodes(self, nodes: Iterable[str]) -> None:
        stirred = set(nodes)
        self.nodes |= stirred
        if self._again is not None:
            self._nodes_again |= stirred
