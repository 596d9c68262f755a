"""The nodes as the scheduler sees them: what they have left, and why some kinds of tasks fit on none.

Kept up to date by what changed: a plan fills drafts, and what came of it is read from the next world. Sets of
nodes are numbers with a bit for each member: thousands of nodes are a few hundred bytes, and what two sets
have in common is found in one operation. So a task for a large cluster costs little more than one for a small
one.
What belongs here: that memory. What does not: what a task needs and whether a node has it (filters.py), which
node it gets (ranking.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import lru_cache

from swarmpy.model import ids
from swarmpy.model.lifecycle import TaskState, is_held
from swarmpy.model.objects import Node, Task
from swarmpy.plan.allocator.attachments import Networks
from swarmpy.plan.scheduler import constraints
from swarmpy.plan.scheduler.filters import (
    FILTERS,
    Needs,
    NodeInfo,
    first_failing,
    info_of,
    is_ready,
    needs_of,
    room_for,
    same_to_filters,
    sentence,
    static_fit,
)
from swarmpy.plan.scheduler.pending import Kind, Waiting
from swarmpy.plan.types import Pair, Pairs
from swarmpy.state.snapshot import Snapshot
from swarmpy.state.table import Table, differing

Ranks = int
"""A set of nodes: bit N is set where the node of rank N is in it."""

KINDS = 500
"""Kinds of needs for which the nodes that may take them are kept."""

PORTION = 100
"""Infos that are made at once."""

Failed = Callable[[Snapshot, str], Collection[Task]]
"""The tasks of a service that failed or were rejected."""


@lru_cache(maxsize=200_000)
def shuffle(node_id: str) -> str:
    """The order of equals is by a hash: neither age nor name of a node attracts tasks."""
    return ids.derive("rank", node_id)


def members(ranks: Ranks) -> Iterator[int]:
    """The ranks in the set, the highest first: taking that one off is cheaper than the lowest."""
    while ranks:
        rank = ranks.bit_length() - 1
        ranks ^= 1 << rank
        yield rank


def failed_of(world: Snapshot, service_id: str) -> Collection[Task]:
    """The tasks that may have failed, where nobody remembers which did."""
    return (world.bucket(service_id) or {}).values()


class Reasons:
    """For one kind of tasks, the first filter that each node fails."""

    __slots__ = ("_counts", "_failing", "_need", "_service_id")

    def __init__(self, kind: Kind, infos: list[NodeInfo]) -> None:
        self._need, self._service_id = kind
        self._failing = bytearray(self._judge(info) for info in infos)
        self._counts = [self._failing.count(number) for number in range(len(FILTERS) + 1)]

    def _judge(self, info: NodeInfo) -> int:
        failing = first_failing(self._need, info, self._service_id)
        return len(FILTERS) if failing is None else FILTERS.index(failing)

    def revise(self, infos: list[NodeInfo], ranks: Iterable[int]) -> bool:
        """Judge these nodes anew. Whether anything is different now."""
        before = list(self._counts)
        for rank in ranks:
            self._counts[self._failing[rank]] -= 1
            self._failing[rank] = self._judge(infos[rank])
            self._counts[self._failing[rank]] += 1
        return before != self._counts

    @property
    def fits(self) -> bool:
        """Whether any node could take such a task."""
        return self._counts[-1] > 0

    def sentence(self) -> str:
        """Why none of the nodes fits ("" without nodes)."""
        return sentence(self._counts[:-1])


class NodeSet:
    """The infos of all nodes, by rank, and who waits for one."""

    def __init__(self, failed: Failed = failed_of) -> None:
        self.all: list[NodeInfo] = []
        self.ranks: dict[str, int] = {}
        """By node id."""
        self.waiting = Waiting(Networks())
        self.failed = failed
        self._table: Table[Node] | None = None
        self._changed: list[Pair] = []
        """What became of tasks since the infos were settled."""
        self.drafts: dict[str, Task] = {}
        """Tasks that the last plan put on nodes, by id..."""
        self.drafted: set[int] = set()
        """...and the ranks of those nodes."""
        self._ready: Ranks = 0
        """Nodes that take new tasks."""
        self._loads: dict[int, Ranks] = {}
        """Nodes by how many tasks they have."""
        self._fit: dict[tuple[object, ...], tuple[Needs, Ranks]] = {}
        """Nodes that may take such tasks whenever they are ready."""
        self._full: dict[Kind, Ranks] = {}
        """Nodes without room for such tasks, as this plan has found: they only fill up in it."""
        self._labels: dict[str, dict[str, Ranks]] = {}
        """Nodes by their value of a label."""
        self._reasons: dict[Kind, Reasons] = {}

    def prepare(self, world: Snapshot) -> Iterator[None]:
        """Make all infos, in portions: for a world whose tasks were all noted."""
        self._table, self._changed, self.all = world.nodes, [], []
        yield from self._arrange(world, set())

    # ---- one plan

    def note(self, changed: Pairs) -> None:
        """Take in what became of tasks."""
        self._changed += changed

    def settle(self, world: Snapshot) -> set[int]:
        """Bring the infos from what the last plan made of them to the world. Returns the ranks of those that
        may be others than before that plan."""
        drafts, changed, stale = self.drafts, self.drafted, set[str]()
        for before, after in self._changed:
            known = drafts.pop(after.id, before) if drafts and after is not None else before
            if _same(known, after):  # as is all that became what the plan had made of it
                continue
            self._release(known, stale)
            self._hold(after)
            changed.update(
                self.ranks[one.node_id] for one in (known, after) if one and one.node_id in self.ranks
            )
        for task in drafts.values():
            self._release(task, stale)
        self._changed, self.drafts, self.drafted, self._full = [], {}, set(), {}
        for node_id in stale:
            rank = self.ranks[node_id]
            self._replace(info_of(self.all[rank].node, rank, world.tasks_on(node_id)))
        return changed if self._table is world.nodes else self._follow_nodes(world, changed)

    def _hold(self, task: Task | None) -> None:
        if task is not None and task.node_id in self.ranks and is_held(task.status.state):
            info = self.all[self.ranks[task.node_id]]
            load = info.total
            info.hold(task, needs_of(task))
            self._weigh(info, load)

    def _release(self, task: Task | None, stale: set[str]) -> None:
        """Undo `_hold`. Which ports and names others hold too is not kept: such infos are made anew."""
        if task is not None and task.node_id in self.ranks and is_held(task.status.state):
            need, info = needs_of(task), self.all[self.ranks[task.node_id]]
            load = info.total
            info.release(task, need)
            self._weigh(info, load)
            if need.ports or need.generic:
                stale.add(task.node_id)

    def draft(self, task: Task, info: NodeInfo, need: Needs) -> None:
        """Put a task on its node, in this plan."""
        self.drafts[task.id] = task
        self.drafted.add(info.rank)
        load = info.total
        info.hold(task, need)
        self._weigh(info, load)

    # ---- sets of nodes

    @property
    def everywhere(self) -> Ranks:
        """All nodes."""
        return (1 << len(self.all)) - 1

    def fitting(self, kind: Kind) -> Ranks:
        """The nodes that may take such a task if they have room, without those known to have none."""
        need = kind[0]
        found = self._fit.get(need.static)
        if found is None:
            if len(self._fit) >= KINDS:
                self._fit.clear()
            fit = (1 << info.rank for info in self.all if static_fit(need, info))
            found = self._fit[need.static] = (need, sum(fit))
        return found[1] & self._ready & ~self._full.get(kind, 0)

    def has_room(self, kind: Kind, info: NodeInfo, service_id: str) -> bool:
        """Whether the node has room for one more such task."""
        if room_for(kind[0], info, service_id):
            return True
        self._full[kind] = self._full.get(kind, 0) | 1 << info.rank
        return False

    def by_load(self, ranks: Ranks) -> Iterator[NodeInfo]:
        """These nodes, those with the fewest tasks first. They may get more when they have come up."""
        for load in sorted(self._loads):
            here = ranks & self._loads.get(load, 0)
            ranks ^= here
            yield from map(self.all.__getitem__, members(here))
            if not ranks:
                return

    def by_label(self, descriptor: str) -> Iterable[Ranks]:
        """All nodes, apart by their value of a label."""
        if descriptor not in self._labels:
            found = self._labels[descriptor] = {}
            for info in self.all:
                value = constraints.lookup(descriptor, info.node) or ""
                found[value] = found.get(value, 0) | 1 << info.rank
        return self._labels[descriptor].values()

    def _weigh(self, info: NodeInfo, load: int) -> None:
        """The node had so many tasks."""
        if info.total != load:
            bit = 1 << info.rank
            rest = self._loads.pop(load) ^ bit
            if rest:
                self._loads[load] = rest
            self._loads[info.total] = self._loads.get(info.total, 0) | bit

    # ---- why tasks wait

    def fits(self, kind: Kind) -> bool | None:
        """Whether a node could take such a task; None where nobody has looked."""
        known = self._reasons.get(kind)
        return None if known is None else known.fits

    def revise(self, ranks: Iterable[int]) -> set[Kind]:
        """Judge these nodes anew for all kinds that were asked for; returns those with other reasons now."""
        return {kind for kind, known in self._reasons.items() if known.revise(self.all, ranks)}

    def reasons(self, kind: Kind) -> Reasons:
        """Why no node fits. From now on it is kept while such tasks wait, and `revise` tells of changes."""
        known = self._reasons.get(kind)
        if known is None:
            known = self._reasons[kind] = Reasons(kind, self.all)
        return known

    def forget(self) -> None:
        """Forget why tasks wait that do not wait any more, or only for their turn."""
        kinds = self.waiting.kinds
        self._reasons = {kind: one for kind, one in self._reasons.items() if kind in kinds and not one.fits}

    # ---- following the world

    def _follow_nodes(self, world: Snapshot, ranks: set[int]) -> set[int]:
        table, before = world.nodes, self._table
        self._table = table
        changed = differing(before, table) if before is not None else set(table.rows)
        if before is None or any((key in table) != (key in self.ranks) for key in changed):
            for _ in self._arrange(world, changed):
                pass
            return set(range(len(self.all)))
        for node_id in changed & self.ranks.keys():  # one that came or went in a draft may be in neither
            ranks.add(self.ranks[node_id])
            self._renew(world, self.all[self.ranks[node_id]], table[node_id])
        return ranks

    def _renew(self, world: Snapshot, info: NodeInfo, node: Node) -> None:
        """The node is another one now. Usually but its state is, and the filters need not judge it anew."""
        bit = 1 << info.rank
        if same_to_filters(info.node, node):
            info.node, info.ready = node, is_ready(node)
        else:
            info = info_of(node, info.rank, world.tasks_on(node.id))
            self._replace(info)
            self._labels.clear()
            for key, (need, fit) in self._fit.items():
                self._fit[key] = (need, fit | bit if static_fit(need, info) else fit & ~bit)
        self._ready = self._ready | bit if info.ready else self._ready & ~bit

    def _replace(self, info: NodeInfo) -> None:
        """An info that was made anew."""
        load, self.all[info.rank] = self.all[info.rank].total, info
        self._weigh(info, load)

    def _arrange(self, world: Snapshot, changed: Collection[str]) -> Iterator[None]:
        """Nodes came or went: the order is another."""
        known = {info.node.id: info for info in self.all if info.node.id not in changed}
        self.all, self.ranks, self._ready, self._loads = [], {}, 0, {}
        self._fit, self._full, self._labels, self._reasons = {}, {}, {}, {}
        nodes = sorted(world.nodes.rows.values(), key=lambda node: shuffle(node.id), reverse=True)
        for rank, node in enumerate(nodes):
            info = known.get(node.id) or info_of(node, rank, world.tasks_on(node.id))
            info.rank = rank
            self.all.append(info)
            self.ranks[node.id] = rank
            self._ready |= info.ready << rank
            self._loads[info.total] = self._loads.get(info.total, 0) | 1 << rank
            if rank % PORTION == 0:
                yield
        self.waiting.try_all()


def _same(known: Task | None, present: Task | None) -> bool:
    """Whether the task is the same to its info."""
    if (
        known is not None and present is not None and known.node_id == present.node_id
        and known.desired is present.desired and known.status.state is present.status.state
        and known.generic is present.generic
    ):  # fmt: skip
        return True
    return _weight(known) == _weight(present)


def _weight(task: Task | None) -> object:
    """What of a task matters to infos: equal weights, no difference."""
    if task is None or not task.node_id or not is_held(task.status.state):
        return None
    return (task.node_id, task.desired <= TaskState.COMPLETE, task.generic)
