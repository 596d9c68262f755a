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
from swarmpy.plan.scheduler.node_set import NodeMask, NodeSet, iter_ranks
from swarmpy.plan.scheduler.pending import FitKey

NodeScore = tuple[int, int, int, int]
"""(failures if many, tasks of the service, tasks, less its rank): smaller is better."""


def score_node(info: NodeInfo, service_id: str, failures: Mapping[str, int]) -> NodeScore:
    """How good the node is for one more task of the service. `failures`: of the nodes with many of them."""
    return (
        failures.get(info.node.id, 0),
        info.active_by_service.get(service_id, 0),
        info.active_tasks,
        -info.rank,
    )


class NodeRanker:
    """Nodes for the tasks of one group. Who takes an offer puts a task on it before the next one is made."""

    def __init__(
        self, node_set: NodeSet, fit_key: FitKey, service_id: str, failures: Mapping[str, int]
    ) -> None:
        self._node_set, self._fit_key, self._service_id, self._failures = (
            node_set,
            fit_key,
            service_id,
            failures,
        )

    def best_nodes(self, mask: NodeMask) -> Iterator[NodeInfo]:
        """These nodes, best first, each as often as it has room.

        They are gone through in turns: first those without a task of the service, then those with one, and
        so on. Which turn is a node's own is seen when it comes up: few tasks cost a look at few nodes.
        """
        tiers = {(0, 0): mask}
        while tiers:
            tier = min(tiers)
            for info in self._node_set.by_load(tiers.pop(tier)):
                failures, tasks, *_ = score_node(info, self._service_id, self._failures)
                if (failures, tasks) == tier:
                    if not self._node_set.check_capacity(self._fit_key, info, self._service_id):
                        continue
                    yield info
                    tasks += 1
                tiers[failures, tasks] = tiers.get((failures, tasks), 0) | 1 << info.rank

    def spread_nodes(self, mask: NodeMask, service_nodes: NodeMask) -> Iterator[NodeInfo]:
        """Likewise, but so that branches of the label tree get equally many. `homes`: the nodes that have
        tasks of the service, also those that can take no more."""
        root = self._build_tree(self._node_set.all_nodes, self._fit_key[0].spread, mask, service_nodes)
        while root.best_score is not None:
            path = [root]
            while path[-1].children:
                path.append(path[-1].children[0][2])
            leaf = path.pop()
            if leaf.candidate is not None:
                yield leaf.candidate
            leaf.count += 1
            self._advance(leaf)
            for branch in reversed(path):  # nothing else is another than before
                branch.count += 1
                branch.reorder()

    def _build_tree(
        self, subtree: NodeMask, labels: tuple[str, ...], mask: NodeMask, service_nodes: NodeMask
    ) -> _SpreadTree:
        """The branch of the nodes that are `inside`; of it those branches that have something to offer."""
        infos = (self._node_set.infos[rank] for rank in iter_ranks(subtree & service_nodes))
        count = sum(info.active_by_service.get(self._service_id, 0) for info in infos)
        if not labels:
            leaf = _SpreadTree(count, candidates=self.best_nodes(subtree & mask))
            self._advance(leaf)
            return leaf
        parts = (subtree & part for part in self._node_set.by_label(labels[0]))
        return _SpreadTree(
            count, [self._build_tree(part, labels[1:], mask, service_nodes) for part in parts if part & mask]
        )

    def _advance(self, leaf: _SpreadTree) -> None:
        """Its last offer was taken."""
        leaf.candidate = candidate = next(leaf.candidates, None)
        leaf.best_score = (
            None if candidate is None else score_node(candidate, self._service_id, self._failures)
        )


class _SpreadTree:
    """Nodes with the same values of the first labels: branches by the next one, or what the nodes offer."""

    __slots__ = ("best_score", "candidate", "candidates", "children", "count")

    def __init__(
        self, count: int, children: Iterable[_SpreadTree] = (), candidates: Iterable[NodeInfo] = ()
    ) -> None:
        self.count = count
        """Tasks of the service on all its nodes."""
        self.candidates = iter(candidates)
        self.candidate: NodeInfo | None = None
        self.children = [
            (item.count, item.best_score, item) for item in children if item.best_score is not None
        ]
        """A heap: among branches with equally many tasks the one with the better node comes first."""
        heapify(self.children)
        self.best_score: NodeScore | None = self.children[0][1] if self.children else None
        """How good the node is that it would offer next; None: nothing fits."""

    def reorder(self) -> None:
        """Its first branch is another than it was."""
        first = self.children[0][2]
        if first.best_score is None:
            heappop(self.children)
        else:
            heapreplace(self.children, (first.count, first.best_score, first))
        self.best_score = self.children[0][1] if self.children else None
