"""Choice: the nodes that a group's tasks are offered, best first.

Order (SwarmKit's): nodes on which this version of the service failed five times in five minutes go last, then
fewest active tasks of the service, then fewest tasks in all, then a fixed order that no user chose. With
spread preferences, branches of the label tree are evened out first. Reservations are checked, never weighed.
What does not belong here: what a node must have (filters.py), whose turn it is (placement.py).
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from heapq import heapify, heappop, heapreplace

from swarmpy.plan.scheduler.filters import NodeInfo
from swarmpy.plan.scheduler.node_set import NodeSet, Ranks, members
from swarmpy.plan.scheduler.pending import Kind

Order = tuple[int, int, int, int]
"""(failures if many, tasks of the service, tasks, less its rank): smaller is better."""


def order_of(info: NodeInfo, service_id: str, failures: Mapping[str, int]) -> Order:
    """How good the node is for one more task of the service. `failures`: of the nodes with many of them."""
    return (failures.get(info.node.id, 0), info.services.get(service_id, 0), info.total, -info.rank)


class Choice:
    """Nodes for the tasks of one group. Who takes an offer puts a task on it before the next one is made."""

    def __init__(self, node_set: NodeSet, kind: Kind, service_id: str, failures: Mapping[str, int]) -> None:
        self._node_set, self._kind, self._service_id, self._failures = node_set, kind, service_id, failures

    def offers(self, ranks: Ranks) -> Iterator[NodeInfo]:
        """These nodes, best first, each as often as it has room.

        They are gone through in turns: first those without a task of the service, then those with one, and
        so on. Which turn is a node's own is seen when it comes up: few tasks cost a look at few nodes.
        """
        turns = {(0, 0): ranks}
        while turns:
            turn = min(turns)
            for info in self._node_set.by_load(turns.pop(turn)):
                failures, tasks, *_ = order_of(info, self._service_id, self._failures)
                if (failures, tasks) == turn:
                    if not self._node_set.has_room(self._kind, info, self._service_id):
                        continue
                    yield info
                    tasks += 1
                turns[failures, tasks] = turns.get((failures, tasks), 0) | 1 << info.rank

    def spread(self, ranks: Ranks, homes: Ranks) -> Iterator[NodeInfo]:
        """Likewise, but so that branches of the label tree get equally many. `homes`: the nodes that have
        tasks of the service, also those that can take no more."""
        root = self._branch(self._node_set.everywhere, self._kind[0].spread, ranks, homes)
        while root.best is not None:
            path = [root]
            while path[-1].branches:
                path.append(path[-1].branches[0][2])
            leaf = path.pop()
            if leaf.offer is not None:
                yield leaf.offer
            leaf.count += 1
            self._renew(leaf)
            for branch in reversed(path):  # nothing else is another than before
                branch.count += 1
                branch.renew()

    def _branch(self, inside: Ranks, labels: tuple[str, ...], ranks: Ranks, homes: Ranks) -> _Branch:
        """The branch of the nodes that are `inside`; of it those branches that have something to offer."""
        infos = (self._node_set.all[rank] for rank in members(inside & homes))
        count = sum(info.services.get(self._service_id, 0) for info in infos)
        if not labels:
            leaf = _Branch(count, offers=self.offers(inside & ranks))
            self._renew(leaf)
            return leaf
        parts = (inside & part for part in self._node_set.by_label(labels[0]))
        return _Branch(
            count, [self._branch(part, labels[1:], ranks, homes) for part in parts if part & ranks]
        )

    def _renew(self, leaf: _Branch) -> None:
        """Its last offer was taken."""
        leaf.offer = offer = next(leaf.offers, None)
        leaf.best = None if offer is None else order_of(offer, self._service_id, self._failures)


class _Branch:
    """Nodes with the same values of the first labels: branches by the next one, or what the nodes offer."""

    __slots__ = ("best", "branches", "count", "offer", "offers")

    def __init__(self, count: int, branches: Iterable[_Branch] = (), offers: Iterable[NodeInfo] = ()) -> None:
        self.count = count
        """Tasks of the service on all its nodes."""
        self.offers = iter(offers)
        self.offer: NodeInfo | None = None
        self.branches = [(one.count, one.best, one) for one in branches if one.best is not None]
        """A heap: among branches with equally many tasks the one with the better node comes first."""
        heapify(self.branches)
        self.best: Order | None = self.branches[0][1] if self.branches else None
        """How good the node is that it would offer next; None: nothing fits."""

    def renew(self) -> None:
        """Its first branch is another than it was."""
        first = self.branches[0][2]
        if first.best is None:
            heappop(self.branches)
        else:
            heapreplace(self.branches, (first.count, first.best, first))
        self.best = self.branches[0][1] if self.branches else None
