"""The scheduler's node cache: free resources per node and filter results for pending tasks.

It is maintained incrementally: a plan assumes its assignments, and the next sync reconciles them with the
cluster state. Node sets are integer bitmasks, so thousands of nodes take a few hundred bytes and an
intersection is one operation. Scheduling a task therefore costs little more on a large cluster than on a
small one.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from functools import lru_cache

from swarmpy.model import ids
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Node, Task
from swarmpy.plan import constraints
from swarmpy.plan.allocator.attachments import NetworkSummary
from swarmpy.plan.nodes.status import discouraged_services, is_last_resort
from swarmpy.plan.scheduler.filters import (
    FILTERS,
    NodeInfo,
    Requirements,
    build_node_info,
    explain_failures,
    first_failing_filter,
    has_capacity,
    is_filter_equivalent,
    is_ready,
    passes_static_filters,
    task_requirements,
)
from swarmpy.plan.scheduler.pending import FitKey, PendingTasks
from swarmpy.plan.types import TaskChange, TaskChanges
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table, changed_ids

NodeMask = int
"""A set of nodes: bit N is set if the node with rank N is a member."""

MAX_CACHED_REQUIREMENTS = 500
"""Maximum number of distinct requirements whose feasible nodes are cached."""

YIELD_EVERY = 100
"""NodeInfos built between yields."""

FailedTasksFunc = Callable[[ClusterState, str], Collection[Task]]
"""Returns a service's failed or rejected tasks."""


@lru_cache(maxsize=200_000)
def tiebreak_key(node_id: str) -> str:
    """Return a hash of the node ID for breaking ties, so that node age and name do not bias placement."""
    return ids.derive_id("rank", node_id)


def iter_ranks(mask: NodeMask) -> Iterator[int]:
    """Yield the ranks in `mask` in descending order; clearing the highest bit is cheaper than the lowest."""
    while mask:
        rank = mask.bit_length() - 1
        mask ^= 1 << rank
        yield rank


def failure_candidates(state: ClusterState, service_id: str) -> Collection[Task]:
    """Return all of the service's tasks, as a fallback when there is no index of failed tasks."""
    return (state.task_map_of(service_id) or {}).values()


class FilterResults:
    """The first failing filter on each node, for one FitKey."""

    __slots__ = ("_counts", "_failing", "_requirements", "_service_id")

    def __init__(self, fit_key: FitKey, infos: list[NodeInfo]) -> None:
        self._requirements, self._service_id = fit_key
        self._failing = bytearray(self._evaluate(info) for info in infos)
        self._counts = [self._failing.count(number) for number in range(len(FILTERS) + 1)]

    def _evaluate(self, info: NodeInfo) -> int:
        failing = first_failing_filter(self._requirements, info, self._service_id)
        return len(FILTERS) if failing is None else FILTERS.index(failing)

    def refresh(self, infos: list[NodeInfo], ranks: Iterable[int]) -> bool:
        """Re-evaluate the nodes in `ranks` and return whether the counts per filter changed."""
        before = list(self._counts)
        for rank in ranks:
            self._counts[self._failing[rank]] -= 1
            self._failing[rank] = self._evaluate(infos[rank])
            self._counts[self._failing[rank]] += 1
        return before != self._counts

    @property
    def fits(self) -> bool:
        """Whether any node passes all filters."""
        return self._counts[-1] > 0

    def explain(self) -> str:
        """Return why no node fits, or "" if there are no nodes."""
        return explain_failures(self._counts[:-1])


class NodeSet:
    """The NodeInfo of every node, indexed by rank, and the pending tasks."""

    def __init__(self, failed: FailedTasksFunc = failure_candidates) -> None:
        self.infos: list[NodeInfo] = []
        self.ranks: dict[str, int] = {}
        """Rank by node ID."""
        self.pending = PendingTasks(NetworkSummary())
        self.failed_tasks = failed
        self._table: Table[Node] | None = None
        self._changed: list[TaskChange] = []
        """Task changes since the last `sync`."""
        self.assumed: dict[str, Task] = {}
        """Tasks that the last plan assigned, by ID."""
        self.assumed_ranks: set[int] = set()
        """Ranks of the nodes in `assumed`."""
        self._ready: NodeMask = 0
        """Nodes that accept new tasks."""
        self.last_resort: NodeMask = 0
        """Nodes that get only the tasks that fit nowhere else, for lack of disk space or of a tunnel."""
        self._cut_off: NodeMask = 0
        """Nodes that a broken path cuts off from some site."""
        self._nodes_by_load: dict[int, NodeMask] = {}
        """Nodes by number of active tasks."""
        self._feasible: dict[tuple[object, ...], tuple[Requirements, NodeMask]] = {}
        """Nodes that pass the static filters, by `Requirements.static_key`."""
        self._full: dict[FitKey, NodeMask] = {}
        """Nodes found to have no capacity in this plan. Capacity only decreases within a plan."""
        self._nodes_by_label: dict[str, dict[str, NodeMask]] = {}
        """Nodes by label and label value."""
        self._filter_results: dict[FitKey, FilterResults] = {}

    def prepare(self, state: ClusterState) -> Iterator[None]:
        """Build all NodeInfos incrementally. All of `state`'s task changes must already have been
        recorded.
        """
        self._table = state.nodes
        self._changed = []
        self.infos = []
        yield from self._rebuild(state, set())

    # ---- per-plan accounting

    def record_changes(self, changed: TaskChanges) -> None:
        """Buffer task changes for the next `sync`."""
        self._changed += changed

    def sync(self, state: ClusterState) -> set[int]:
        """Reconcile the last plan's assumptions with `state`. Return the ranks of the nodes that may have
        changed since before that plan.
        """
        assumed = self.assumed
        changed = self.assumed_ranks
        stale = set[str]()
        for before, after in self._changed:
            accounted = assumed.pop(after.id, before) if assumed and after is not None else before
            if _has_same_footprint(accounted, after):  # includes tasks committed as assumed
                continue
            self._remove_task(accounted, stale)
            self._add_task(after)
            changed.update(
                self.ranks[item.node_id] for item in (accounted, after) if item and item.node_id in self.ranks
            )
        for task in assumed.values():
            self._remove_task(task, stale)
        self._changed = []
        self.assumed = {}
        self.assumed_ranks = set()
        self._full = {}
        for node_id in stale:
            rank = self.ranks[node_id]
            self._replace_info(build_node_info(self.infos[rank].node, rank, state.tasks_on(node_id)))
        return changed if self._table is state.nodes else self._sync_nodes(state, changed)

    def _add_task(self, task: Task | None) -> None:
        if task is not None and task.node_id in self.ranks and holds_resources(task.status.state):
            info = self.infos[self.ranks[task.node_id]]
            load = info.active_tasks
            info.add_task(task, task_requirements(task))
            self._update_load(info, load)

    def _remove_task(self, task: Task | None, stale: set[str]) -> None:
        """Undo `_add_task`. Ports and named resources are not reference-counted, so such nodes go into
        `stale`.
        """
        if task is not None and task.node_id in self.ranks and holds_resources(task.status.state):
            required = task_requirements(task)
            info = self.infos[self.ranks[task.node_id]]
            load = info.active_tasks
            info.remove_task(task, required)
            self._update_load(info, load)
            if required.ports or required.generic:
                stale.add(task.node_id)

    def assume(self, task: Task, info: NodeInfo, required: Requirements) -> None:
        """Account for an assignment that is not committed yet."""
        self.assumed[task.id] = task
        self.assumed_ranks.add(info.rank)
        load = info.active_tasks
        info.add_task(task, required)
        self._update_load(info, load)

    # ---- node masks

    @property
    def all_nodes(self) -> NodeMask:
        """The mask of all nodes."""
        return (1 << len(self.infos)) - 1

    def discouraged_for(self, service_id: str) -> NodeMask:
        """Return the nodes on which a broken path would cut the service's tasks off from their site."""
        ranks = iter_ranks(self._cut_off)
        return sum(1 << rank for rank in ranks if service_id in discouraged_services(self.infos[rank].node))

    def candidates(self, fit_key: FitKey) -> NodeMask:
        """Return the ready nodes that pass the static filters and are not known to be full."""
        required = fit_key[0]
        cached = self._feasible.get(required.static_key)
        if cached is None:
            if len(self._feasible) >= MAX_CACHED_REQUIREMENTS:
                self._feasible.clear()
            feasible = (1 << info.rank for info in self.infos if passes_static_filters(required, info))
            cached = self._feasible[required.static_key] = (required, sum(feasible))
        return cached[1] & self._ready & ~self._full.get(fit_key, 0)

    def check_capacity(self, fit_key: FitKey, info: NodeInfo, service_id: str) -> bool:
        """Return whether the node has capacity for one more such task, and cache a negative result."""
        if has_capacity(fit_key[0], info, service_id):
            return True
        self._full[fit_key] = self._full.get(fit_key, 0) | 1 << info.rank
        return False

    def by_load(self, mask: NodeMask) -> Iterator[NodeInfo]:
        """Yield the nodes in `mask`, least loaded first. The caller may add tasks to nodes already
        yielded.
        """
        for load in sorted(self._nodes_by_load):
            at_load = mask & self._nodes_by_load.get(load, 0)
            mask ^= at_load
            yield from map(self.infos.__getitem__, iter_ranks(at_load))
            if not mask:
                return

    def by_label(self, descriptor: str) -> Iterable[NodeMask]:
        """Partition all nodes by their value of a label."""
        if descriptor not in self._nodes_by_label:
            masks = self._nodes_by_label[descriptor] = {}
            for info in self.infos:
                value = constraints.lookup(descriptor, info.node) or ""
                masks[value] = masks.get(value, 0) | 1 << info.rank
        return self._nodes_by_label[descriptor].values()

    def _update_load(self, info: NodeInfo, old_load: int) -> None:
        """Move the node from the `old_load` bucket to that of its current load."""
        if info.active_tasks != old_load:
            bit = 1 << info.rank
            rest = self._nodes_by_load.pop(old_load) ^ bit
            if rest:
                self._nodes_by_load[old_load] = rest
            self._nodes_by_load[info.active_tasks] = self._nodes_by_load.get(info.active_tasks, 0) | bit

    # ---- filter results

    def fits(self, fit_key: FitKey) -> bool | None:
        """Return whether any node fits, or None if no result is cached."""
        results = self._filter_results.get(fit_key)
        return None if results is None else results.fits

    def refresh_results(self, ranks: Iterable[int]) -> set[FitKey]:
        """Re-evaluate these nodes in all cached results, and return the keys whose results changed."""
        return {
            fit_key for fit_key, results in self._filter_results.items() if results.refresh(self.infos, ranks)
        }

    def filter_results(self, fit_key: FitKey) -> FilterResults:
        """Return the filter results for `fit_key`. They stay cached while such tasks are pending, and
        `refresh_results` reports changes.
        """
        results = self._filter_results.get(fit_key)
        if results is None:
            results = self._filter_results[fit_key] = FilterResults(fit_key, self.infos)
        return results

    def prune_results(self) -> None:
        """Drop the results that have no pending tasks or for which a node now fits."""
        fit_keys = self.pending.by_fit_key
        self._filter_results = {
            fit_key: one
            for fit_key, one in self._filter_results.items()
            if fit_key in fit_keys and not one.fits
        }

    # ---- syncing with the cluster state

    def _sync_nodes(self, state: ClusterState, ranks: set[int]) -> set[int]:
        table = state.nodes
        before = self._table
        self._table = table
        changed = changed_ids(before, table) if before is not None else set(table.rows)
        if before is None or any((key in table) != (key in self.ranks) for key in changed):
            for _ in self._rebuild(state, changed):
                pass
            return set(range(len(self.infos)))
        for node_id in changed & self.ranks.keys():  # a node added or removed in a draft may be in neither
            ranks.add(self.ranks[node_id])
            self._update_node(state, self.infos[self.ranks[node_id]], table[node_id])
        return ranks

    def _update_node(self, state: ClusterState, info: NodeInfo, node: Node) -> None:
        """Apply a node change. Usually only its status changed, and the static filters need not run again."""
        bit = 1 << info.rank
        if is_filter_equivalent(info.node, node):
            info.node, info.ready = node, is_ready(node)
        else:
            info = build_node_info(node, info.rank, state.tasks_on(node.id))
            self._replace_info(info)
            self._nodes_by_label.clear()
            for key, (required, feasible) in self._feasible.items():
                self._feasible[key] = (
                    required,
                    feasible | bit if passes_static_filters(required, info) else feasible & ~bit,
                )
        self.last_resort = self.last_resort | bit if is_last_resort(node) else self.last_resort & ~bit
        self._cut_off = self._cut_off | bit if discouraged_services(node) else self._cut_off & ~bit
        self._ready = self._ready | bit if info.ready else self._ready & ~bit

    def _replace_info(self, info: NodeInfo) -> None:
        """Install a rebuilt NodeInfo."""
        load = self.infos[info.rank].active_tasks
        self.infos[info.rank] = info
        self._update_load(info, load)

    def _rebuild(self, state: ClusterState, changed: Collection[str]) -> Iterator[None]:
        """Recompute all ranks and masks after nodes were added or removed."""
        reusable = {info.node.id: info for info in self.infos if info.node.id not in changed}
        self.infos = []
        self.ranks = {}
        self._ready = 0
        self._nodes_by_load = {}
        self._feasible = {}
        self._full = {}
        self._nodes_by_label = {}
        self._filter_results = {}
        self.last_resort = self._cut_off = 0
        nodes = sorted(state.nodes.rows.values(), key=lambda node: tiebreak_key(node.id), reverse=True)
        for rank, node in enumerate(nodes):
            info = reusable.get(node.id) or build_node_info(node, rank, state.tasks_on(node.id))
            info.rank = rank
            self.infos.append(info)
            self.ranks[node.id] = rank
            self._ready |= info.ready << rank
            if is_last_resort(node):
                self.last_resort |= 1 << rank
            if discouraged_services(node):
                self._cut_off |= 1 << rank
            self._nodes_by_load[info.active_tasks] = self._nodes_by_load.get(info.active_tasks, 0) | 1 << rank
            if rank % YIELD_EVERY == 0:
                yield
        self.pending.retry_all()


def _has_same_footprint(old: Task | None, new: Task | None) -> bool:
    """Return whether two versions of a task are accounted identically in a NodeInfo."""
    if (
        old is not None
        and new is not None
        and old.node_id == new.node_id
        and old.desired is new.desired
        and old.status.state is new.status.state
        and old.generic is new.generic
    ):
        return True
    return _footprint(old) == _footprint(new)


def _footprint(task: Task | None) -> object:
    """Return the task attributes that affect NodeInfo accounting."""
    if task is None or not task.node_id or not holds_resources(task.status.state):
        return None
    return (task.node_id, task.desired <= TaskState.COMPLETE, task.generic)
