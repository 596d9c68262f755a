"""Node ranking for a group of tasks.

The order is SwarmKit's: nodes on which this spec version failed five times in five minutes go last; then
fewest active tasks of the service, fewest tasks in total, and a fixed pseudo-random order. Spread preferences
first balance the branches of the label tree. Reservations filter nodes but do not affect rank.
"""

from collections.abc import Iterable, Iterator, Mapping
from heapq import heapify, heappop, heapreplace

from swarmpy.plan.scheduler.filters import NodeInfo
from swarmpy.plan.scheduler.node_set import NodeMask, NodeSet, iter_ranks
from swarmpy.plan.scheduler.pending import FitKey

NodeScore = tuple[int, int, int, int]
"""(recent failures, tasks of the service, total tasks, negated rank); lower is better."""


def score_node(info: NodeInfo, service_id: str, failures: Mapping[str, int]) -> NodeScore:
    """Score the node for one more task of the service. `failures` lists only nodes with many failures."""
    return (
        failures.get(info.node.id, 0),
        info.active_by_service.get(service_id, 0),
        info.active_tasks,
        -info.rank,
    )


class NodeRanker:
    """Yields nodes for one task group. The caller must assign a task to each node before taking the next."""

    def __init__(
        self, node_set: NodeSet, fit_key: FitKey, service_id: str, failures: Mapping[str, int]
    ) -> None:
        self._node_set = node_set
        self._fit_key = fit_key
        self._service_id = service_id
        self._failures = failures

    def best_nodes(self, mask: NodeMask) -> Iterator[NodeInfo]:
        """Yield the nodes in `mask`, best first, each repeatedly while it has capacity.

        Nodes are visited in tiers: those with no task of the service, then those with one, and so on. A
        node's tier is determined lazily, so scheduling a few tasks examines only a few nodes.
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
        """Like `best_nodes`, but balance tasks across the branches of the label tree. `service_nodes` are the
        nodes with tasks of the service, including those that cannot take more.
        """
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
            for branch in reversed(path):  # only this path changed
                branch.count += 1
                branch.reorder()

    def _build_tree(
        self, subtree: NodeMask, labels: tuple[str, ...], mask: NodeMask, service_nodes: NodeMask
    ) -> _SpreadTree:
        """Build the spread tree for the nodes in `subtree`, omitting branches without candidates."""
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
        """Move a leaf to its next candidate node."""
        leaf.candidate = candidate = next(leaf.candidates, None)
        leaf.best_score = (
            None if candidate is None else score_node(candidate, self._service_id, self._failures)
        )


class _SpreadTree:
    """Nodes that share a prefix of label values. Inner branches have children; leaves have candidate
    nodes.
    """

    __slots__ = ("best_score", "candidate", "candidates", "children", "count")

    def __init__(
        self, count: int, children: Iterable[_SpreadTree] = (), candidates: Iterable[NodeInfo] = ()
    ) -> None:
        self.count = count
        """Number of the service's tasks in this subtree."""
        self.candidates = iter(candidates)
        self.candidate: NodeInfo | None = None
        self.children = [
            (item.count, item.best_score, item) for item in children if item.best_score is not None
        ]
        """Min-heap by task count, then by the score of the best node."""
        heapify(self.children)
        self.best_score: NodeScore | None = self.children[0][1] if self.children else None
        """Score of the next candidate node, or None if no node fits."""

    def reorder(self) -> None:
        """Restore the heap order after the first child changed."""
        first = self.children[0][2]
        if first.best_score is None:
            heappop(self.children)
        else:
            heapreplace(self.children, (first.count, first.best_score, first))
        self.best_score = self.children[0][1] if self.children else None
