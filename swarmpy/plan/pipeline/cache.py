"""Planner cache: slot indexes for all services, and dirty tracking.

An object that needs no changes is skipped until a dependency changes or one of its timers expires:

- a slot depends on its tasks, their nodes and the cluster object;
- a service depends on its object, its slots and its checkpoint;
- a node depends on its object and, unless it is ready, on its tasks;
- a pending task with named volumes depends on them, their nodes, its service and the cluster object.

The cost of a plan is thus proportional to what changed. Work that a step does not finish stays queued for
that step only. Draft changes also mark objects dirty, for later steps and for the next plan, whether or not
they are committed. Discarding the cache must never change a plan, only its cost.
"""

from collections import defaultdict
from collections.abc import Collection, Generator, Iterable, Iterator
from itertools import groupby
from operator import attrgetter

from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.allocator.addresses import ingress_key, may_have_vips
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.nodes.status import is_emptying, is_usable
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slot_index import SlotIndex, set_membership
from swarmpy.plan.orchestrator.slots import SlotKey
from swarmpy.plan.pipeline.work_queue import Timers, WorkQueue
from swarmpy.plan.scheduler.node_set import NodeSet
from swarmpy.plan.scheduler.pending import PendingTasks
from swarmpy.plan.types import TaskChange, TaskChanges, earliest
from swarmpy.plan.volume_lifecycle.records import has_unrecorded_binds, is_unrecorded
from swarmpy.plan.volumes import checkpoints
from swarmpy.plan.volumes.kept import unmounted_volumes
from swarmpy.plan.volumes.mounts import is_moving
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

TASK_BATCH_SIZE, YIELD_EVERY = 1000, 50
"""Tasks, and nodes or services, processed between yields."""
_EMPTY_STATE = ClusterState()


class ServiceCache:
    """A service (None if removed), its slot index, and the spec properties that steps select services by."""

    __slots__ = ("constrained", "mode", "needs_vips", "per_node", "service", "slot_index")

    def __init__(self, service: Service | None, slot_index: SlotIndex) -> None:
        self.slot_index = slot_index
        self.set_service(service)

    def set_service(self, service: Service | None) -> None:
        """Replace the service and recompute the derived properties."""
        self.service = service
        self.mode = mode_of(service) if service is not None else None
        self.per_node = self.mode is not None and self.mode.per_node
        self.constrained = service is not None and bool(service.view.task_template.placement.constraints)
        self.needs_vips = service is not None and may_have_vips(service)


def batched(pairs: TaskChanges) -> Iterator[TaskChanges]:
    """Split task changes into batches of TASK_BATCH_SIZE."""
    return (pairs[start : start + TASK_BATCH_SIZE] for start in range(0, len(pairs), TASK_BATCH_SIZE))


class PlannerCache:
    """Indexes of the cluster state as of the last plan, and the objects that the next plan must process."""

    def __init__(self) -> None:
        self.services: dict[str, ServiceCache] = {}
        """All services by ID, including removed ones that still have tasks."""
        self.dirty_nodes: set[str] = set()
        """IDs of the nodes to process."""
        self.node_set = NodeSet(self._failed_tasks)
        self.unrecorded: dict[str, Task] = {}
        """Tasks that ran and whose volumes or bind sources are not on record, by ID."""
        self.state = _EMPTY_STATE
        """The committed state or draft that the indexes describe."""
        self._ingress_key: object = None
        self._usable_nodes: set[str] = set()
        """IDs of the nodes on which all tasks may remain."""
        self._ready_nodes: set[str] = set()
        """IDs of the ready nodes."""
        self.dirty_services: dict[str, ServiceCache] = {}
        """Changed services. Every step processes them and their dirty slots."""
        self.queues: defaultdict[int, WorkQueue] = defaultdict(WorkQueue)
        """Unfinished work, by step number."""
        self.timers = Timers()
        self.node_timers = Timers()
        self._new_tasks: dict[str, Task] = {}
        self._requeued_slots: dict[str, set[SlotKey]] | None = None
        self._requeued_nodes: set[str] = set()

    # ---- plan lifecycle

    def prepare(self, state: ClusterState) -> Generator[None]:
        """Index `state`, yielding every few milliseconds."""
        yield from self.sync(state)
        yield from self.node_set.prepare(state)

    def begin_plan(self, now: int, state: ClusterState) -> Iterator[None]:
        """Sync with `state` and mark the objects with expired timers dirty, yielding periodically."""
        yield from self.sync(state)
        for service_id, slot_key in self.timers.pop_due(now):
            self._mark_dirty(service_id, self.services[service_id], (slot_key,) if slot_key else ())
        self.dirty_nodes.update(node_id for node_id, _ in self.node_timers.pop_due(now))
        self._requeued_slots = {}
        self._requeued_nodes = set()

    def stage_new_tasks(self, changes: Iterable[Change]) -> list[Change]:
        """Stage new tasks for previously empty slots, and return the other changes. Until they are committed,
        only the allocator and the scheduler need these tasks, so they are kept out of the draft.
        """
        others: list[Change] = []
        new_tasks: dict[str, Task] = {}
        for change in changes:
            task = change.item if isinstance(change, Put) else None
            if isinstance(task, Task):
                slot_index = self.services[task.service_id].slot_index
                if task.slot_key not in slot_index.slots:
                    new_tasks[task.id] = task
                    continue
            others.append(change)
        staged = self._new_tasks
        self.node_set.pending.apply([(staged.get(key), task) for key, task in new_tasks.items()])
        staged |= new_tasks
        return others

    def _unstage_new_tasks(self) -> None:
        """Drop the staged tasks and requeue their slots. The next cluster state shows which were
        committed.
        """
        tasks = self._new_tasks.values()
        self._new_tasks = {}
        self.node_set.pending.remove(tasks)
        for service_id, siblings in groupby(tasks, attrgetter("service_id")):
            self._requeue_slots(service_id, (task.slot_key for task in siblings))

    def end_plan(self) -> int | None:
        """Clear the dirty sets, except for draft changes and deferred work. Return the next timer
        deadline.
        """
        self._unstage_new_tasks()
        for cached in self.dirty_services.values():
            cached.slot_index.dirty.clear()
        requeued = self._requeued_slots or {}
        self._requeued_slots = None
        self.dirty_services = {}
        for service_id, slot_keys in requeued.items():
            if service_id in self.services:
                self._mark_dirty(service_id, self.services[service_id], slot_keys)
        self.dirty_nodes = self._requeued_nodes
        self._requeued_nodes = set()
        return earliest((self.timers.next_deadline(), self.node_timers.next_deadline()))

    def requeue_nodes(self, nodes: Iterable[str]) -> None:
        """Mark nodes dirty for the next plan too."""
        self._requeued_nodes.update(nodes)

    def _requeue_slots(self, service_id: str, slot_keys: Iterable[SlotKey]) -> None:
        if self._requeued_slots is not None:
            self._requeued_slots.setdefault(service_id, set()).update(slot_keys)

    # ---- syncing with the cluster state

    def sync(self, state: ClusterState) -> Iterator[None]:
        """Apply the differences in `state`, a committed state or a draft, yielding periodically."""
        old = self.state
        self.state = state
        if old is state:
            return
        networks_changed = old.networks is not state.networks and self._sync_networks(old, state)
        nodes = [
            key
            for key in changed_ids(old.nodes, state.nodes)
            if old.nodes.get(key) is not state.nodes.get(key)
        ]
        for key in nodes:
            node = state.nodes.get(key)
            set_membership(self._usable_nodes, key, is_usable(node) and not is_emptying(node))
            set_membership(self._ready_nodes, key, node is not None and node.status.state is NodeState.READY)
        rebuilt = yield from self._sync_services(old, state)
        for service_id in rebuilt:
            yield from self._index_tasks(
                service_id, [(None, task) for task in (state.task_map_of(service_id) or {}).values()]
            )
        yield from self._sync_tasks(old, state, rebuilt)
        if networks_changed:  # recheck which tasks are fully allocated
            self.node_set.pending = PendingTasks(summarize_networks(state), state.unassigned_tasks())
        self.node_set.pending.with_volumes.sync(old, state)
        self._sync_moves(old, state)
        for service_id in sorted(checkpoints.changed_services(old, state)):
            self._mark_dirty(service_id, self.services[service_id], ())
        self._sync_choices(old, state)
        if old.choices is not state.choices:  # a task that was cut off may now be orphaned
            self._mark_nodes_dirty(state.nodes.rows)
        yield from self._sync_nodes(state, nodes)
        if old.cluster is not state.cluster:
            self._mark_nodes_dirty(state.nodes.rows)
            for service_id, cached in self.services.items():
                self._mark_all_dirty(service_id, cached)

    def _sync_choices(self, old: ClusterState, state: ClusterState) -> None:
        """Mark dirty the services that a changed choice may apply to, which include those of previews."""
        names = (key.partition("/")[2] for key in changed_ids(old.choices, state.choices))
        if prefixes := tuple(name.partition("_")[0] for name in names):
            for service_id, cached in self.services.items():
                if cached.service is not None and cached.service.name.startswith(prefixes):
                    self._mark_all_dirty(service_id, cached)

    def _sync_moves(self, old: ClusterState, state: ClusterState) -> None:
        """Mark dirty the services on a node where a volume's move has ended, because a drain waits for it."""
        if old.volumes is state.volumes:
            return
        for volume in old.moving_volumes():
            if not is_moving(state.volumes.get(volume.id)):
                for task in state.tasks_on(volume.node_id):
                    self._mark_dirty(task.service_id, self.services[task.service_id], (task.slot_key,))

    def _sync_networks(self, old: ClusterState, state: ClusterState) -> bool:
        """Apply network changes, and return whether the pending tasks must be reindexed."""
        key = ingress_key(state.ingress_network())
        if key != self._ingress_key:
            self._ingress_key = key
            self._mark_nodes_dirty(state.nodes.rows)
        if old.networks.rows.keys() != state.networks.rows.keys():
            for service_id, cached in self.services.items():
                self._mark_dirty(service_id, cached, ())
        return summarize_networks(state) != self.node_set.pending.networks

    def _failed_tasks(self, _state: ClusterState, service_id: str) -> Collection[Task]:
        cached = self.services.get(service_id)
        return cached.slot_index.failed.values() if cached is not None else ()

    def _sync_services(self, old: ClusterState, state: ClusterState) -> Generator[None, None, set[str]]:
        """Apply service changes, and return the IDs of the services whose slot index must be rebuilt."""
        rebuilt: set[str] = set()
        for count, key in enumerate(changed_ids(old.services, state.services)):
            if count % YIELD_EVERY == YIELD_EVERY - 1:
                yield
            before = old.services.get(key)
            after = state.services.get(key)
            cached = self.services.get(key)
            if before is after:
                continue
            if cached is not None and after is None:
                self._mark_removed(key, cached)
                continue
            if not (cached and before and after) or cached.mode is not mode_of(after):
                self._reset_service(key, after)
                rebuilt.add(key)
                continue
            cached.set_service(after)
            spec_changed = before.spec_version != after.spec_version or before.spec != after.spec
            spec_changed |= before.awaits_start != after.awaits_start
            spec_changed |= before.shared_volumes != after.shared_volumes
            # The history that the reaper keeps depends on both.
            history_affected = spec_changed or before.update != after.update
            self._mark_dirty(key, cached, tuple(cached.slot_index.unwanted) if history_affected else ())
            if spec_changed:  # another affinity may end the wait of its prepared tasks
                self._mark_dirty(key, cached, tuple(cached.slot_index.preparing))
            if spec_changed or (before.update is not None and after.update is None):
                cached.slot_index.update_pending = None
                if cached.per_node or after.view.task_template.placement.constraints:
                    self._mark_all_dirty(key, cached)
        return rebuilt

    def _mark_removed(self, service_id: str, cached: ServiceCache) -> None:
        """Mark a service as removed, keeping its remaining slots."""
        self._drop_service(service_id)
        if cached.slot_index.slots or cached.slot_index.canaries:
            removed = self.services[service_id] = ServiceCache(None, cached.slot_index)
            removed.slot_index.mark_all_dirty()
            self.dirty_services[service_id] = removed
            self._requeue_slots(service_id, removed.slot_index.slots)

    def _drop_service(self, service_id: str) -> None:
        del self.services[service_id]
        self.timers.drop(service_id)
        self.dirty_services.pop(service_id, None)

    def _reset_service(self, service_id: str, service: Service | None) -> None:
        """Start an empty slot index for a new, removed or unknown service. The caller indexes its tasks."""
        self.timers.drop(service_id)
        self.services[service_id] = cached = ServiceCache(service, SlotIndex(self._usable_nodes))
        self._mark_dirty(service_id, cached, self.state.nodes.rows if cached.per_node else ())

    def _index_tasks(self, service_id: str, changed: TaskChanges) -> Iterator[None]:
        """Apply task changes to the service's slot index."""
        cached = self.services[service_id]
        for batch in batched(changed):
            slot_keys = cached.slot_index.apply(batch)
            self.dirty_services[service_id] = cached
            self._requeue_slots(service_id, slot_keys)
            if len(batch) == TASK_BATCH_SIZE:
                yield
        if cached.service is None and not (cached.slot_index.slots or cached.slot_index.canaries):
            self._drop_service(service_id)

    def _sync_tasks(self, old: ClusterState, state: ClusterState, rebuilt: set[str]) -> Iterator[None]:
        old_rows = old.tasks.rows
        new_rows = state.tasks.rows
        groups: dict[str, list[TaskChange]] = {}
        for key in changed_ids(old.tasks, state.tasks):
            before = old_rows.get(key)
            after = new_rows.get(key)
            task = after or before
            if task is None or before is after:
                continue
            if after is not None and (
                is_unrecorded(after) or has_unrecorded_binds(after) or unmounted_volumes(after)
            ):
                self.unrecorded[key] = after
            elif self.unrecorded:
                self.unrecorded.pop(key, None)
            group = groups.get(task.service_id)
            if group is None:
                group = groups[task.service_id] = []
            group.append((before, after))
        yield
        for batch in batched([pair for group in groups.values() for pair in group]):
            self.node_set.record_changes(batch)
            self.node_set.pending.apply(batch)
            self._mark_task_nodes_dirty(batch)
            yield
        for count, (service_id, pairs) in enumerate(groups.items()):
            if count % YIELD_EVERY == YIELD_EVERY - 1:
                yield
            if service_id in rebuilt:
                continue
            if service_id in self.services:
                yield from self._index_tasks(service_id, pairs)
                continue
            self._reset_service(service_id, None)
            tasks = (state.task_map_of(service_id) or {}).values()
            yield from self._index_tasks(service_id, [(None, task) for task in tasks])

    def _mark_task_nodes_dirty(self, changed: TaskChanges) -> None:
        """Mark the tasks' nodes dirty if they are removed or not ready, for `liveness`. Ready nodes need no
        check, because the scheduler never overcommits them.
        """
        nodes = {task.node_id for pair in changed for task in pair if task is not None and task.node_id}
        self._mark_nodes_dirty(nodes - self._ready_nodes)

    def _sync_nodes(self, state: ClusterState, nodes: Collection[str]) -> Iterator[None]:
        """Mark changed nodes dirty, along with the slots of their tasks and of global services."""
        global_services = (
            [(key, entry) for key, entry in self.services.items() if entry.per_node] if nodes else []
        )
        self._mark_nodes_dirty(nodes)
        for number, node_id in enumerate(nodes):
            if node_id not in state.nodes:
                self.node_timers.drop(node_id)
            for task in (state.task_map_on(node_id) or {}).values():
                cached = self.services[task.service_id]
                slot_key = task.slot_key
                cached.slot_index.recheck(slot_key)
                self._mark_dirty(task.service_id, cached, (slot_key,))
            for service_id, cached in global_services:
                self._mark_dirty(service_id, cached, (node_id,))
            if number % YIELD_EVERY == 0:
                yield

    def _mark_dirty(self, service_id: str, cached: ServiceCache, slot_keys: Iterable[SlotKey]) -> None:
        self.dirty_services[service_id] = cached
        for slot_key in slot_keys:
            cached.slot_index.mark_dirty(slot_key)
        self._requeue_slots(service_id, slot_keys)

    def _mark_all_dirty(self, service_id: str, cached: ServiceCache) -> None:
        cached.slot_index.mark_all_dirty()
        self.dirty_services[service_id] = cached
        self._requeue_slots(service_id, cached.slot_index.slots)
        if cached.per_node:
            self._mark_dirty(service_id, cached, list(self.state.nodes.rows))

    def _mark_nodes_dirty(self, nodes: Iterable[str]) -> None:
        node_ids = set(nodes)
        self.dirty_nodes |= node_ids
        if self._requeued_slots is not None:
            self._requeued_nodes |= node_ids
