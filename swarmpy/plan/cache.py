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
from swarmpy.plan.allocator.addresses import ingress_key, may_have_vips
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.nodes import is_usable
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.orchestrator.slot_index import SlotIndex, set_membership
from swarmpy.plan.orchestrator.slots import SlotKey
from swarmpy.plan.scheduler.node_set import NodeSet
from swarmpy.plan.scheduler.pending import PendingTasks
from swarmpy.plan.types import TaskChange, TaskChanges, earliest
from swarmpy.plan.work_queue import Timers, WorkQueue
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import ClusterState
from swarmpy.state.table import changed_ids

TASK_BATCH_SIZE, YIELD_EVERY = 1000, 50
"""Tasks, and nodes or services, that are taken in at once."""


class ServiceCache:
    """A service, or (None) what is left of one that was removed. What steps choose services by is read from
    its spec once."""

    __slots__ = ("constrained", "mode", "needs_vips", "per_node", "service", "slot_index")

    def __init__(self, service: Service | None, slot_index: SlotIndex) -> None:
        self.slot_index = slot_index
        self.set_service(service)

    def set_service(self, service: Service | None) -> None:
        """The service is another one now."""
        self.service = service
        self.mode = mode_of(service) if service is not None else None
        self.per_node = self.mode is not None and self.mode.per_node
        self.constrained = service is not None and bool(service.view.task_template.placement.constraints)
        self.needs_vips = service is not None and may_have_vips(service)


def batched(pairs: TaskChanges) -> Iterator[TaskChanges]:
    """The pairs in portions."""
    return (pairs[start : start + TASK_BATCH_SIZE] for start in range(0, len(pairs), TASK_BATCH_SIZE))


class PlannerCache:
    """What was known of the world after the last plan, and what to look at in this one."""

    def __init__(self) -> None:
        self.services: dict[str, ServiceCache] = {}
        """All services by id, removed ones that have tasks included."""
        self.dirty_nodes: set[str] = set()
        """Ids of nodes to look at."""
        self.node_set = NodeSet(self._failed_tasks)
        self._state = ClusterState()
        self._ingress_key: object = None
        self._usable_nodes: set[str] = set()
        """Ids of nodes on which tasks may stay."""
        self._ready_nodes: set[str] = set()
        """Ids of nodes that are ready."""
        self.dirty_services: dict[str, ServiceCache] = {}
        """Services of which something changed: all steps look at them, at the restless places of their
        rosters..."""
        self.queues: defaultdict[int, WorkQueue] = defaultdict(WorkQueue)
        """...and each step, by number, at what it did not come to."""
        self.timers, self.node_timers = Timers(), Timers()
        self._new_tasks: dict[str, Task] = {}
        self._requeued_slots: dict[str, set[SlotKey]] | None = None
        self._requeued_nodes: set[str] = set()

    # ---- in the order of a plan

    def prepare(self, state: ClusterState) -> Generator[None, None, None]:
        """Take in a world in portions, each of which takes but a few milliseconds."""
        yield from self.sync(state)
        yield from self.node_set.prepare(state)

    def begin_plan(self, now: int, state: ClusterState) -> Iterator[None]:
        """Find out what to look at, in portions."""
        yield from self.sync(state)
        for service_id, slot_key in self.timers.pop_due(now):
            self._mark_dirty(service_id, self.services[service_id], (slot_key,) if slot_key else ())
        self.dirty_nodes.update(node_id for node_id, _ in self.node_timers.pop_due(now))
        self._requeued_slots, self._requeued_nodes = {}, set()

    def stage_new_tasks(self, changes: Iterable[Change]) -> list[Change]:
        """Take in newcomers: tasks that are made for places where there was nothing. Until they are committed
        they concern those who give them addresses and a node, and nobody else; so all others are spared a
        draft of them. Returns the other changes."""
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
        """What becomes of the newcomers is read from the next world; who wanted them looks again."""
        tasks, self._new_tasks = self._new_tasks.values(), {}
        self.node_set.pending.remove(tasks)
        for service_id, siblings in groupby(tasks, attrgetter("service_id")):
            self._requeue_slots(service_id, (task.slot_key for task in siblings))

    def end_plan(self) -> int | None:
        """Nothing is looked at again but drafts and what was put off. Returns when to look again."""
        self._unstage_new_tasks()
        for cached in self.dirty_services.values():
            cached.slot_index.dirty.clear()
        requeued, self._requeued_slots, self.dirty_services = self._requeued_slots or {}, None, {}
        for service_id, slot_keys in requeued.items():
            if service_id in self.services:
                self._mark_dirty(service_id, self.services[service_id], slot_keys)
        self.dirty_nodes, self._requeued_nodes = self._requeued_nodes, set()
        return earliest((self.timers.next_deadline(), self.node_timers.next_deadline()))

    def requeue_nodes(self, nodes: Iterable[str]) -> None:
        """These nodes are looked at in the next plan, too."""
        self._requeued_nodes.update(nodes)

    def _requeue_slots(self, service_id: str, slot_keys: Iterable[SlotKey]) -> None:
        if self._requeued_slots is not None:
            self._requeued_slots.setdefault(service_id, set()).update(slot_keys)

    # ---- following the world

    def sync(self, state: ClusterState) -> Iterator[None]:
        """Take in, in portions, what is another in this world: the one to plan for, or what the steps before
        have made of it."""
        old, self._state = self._state, state
        if old is state:
            return
        networks_changed = old.networks is not state.networks and self._sync_networks(old, state)
        nodes = [
            key for key in changed_ids(old.nodes, state.nodes) if old.nodes.get(key) is not state.nodes.get(key)
        ]  # fmt: skip
        for key in nodes:
            node = state.nodes.get(key)
            set_membership(self._usable_nodes, key, is_usable(node))
            set_membership(self._ready_nodes, key, node is not None and node.status.state is NodeState.READY)
        rebuilt = yield from self._sync_services(old, state)
        for service_id in rebuilt:
            yield from self._index_tasks(
                service_id, [(None, task) for task in (state.task_map_of(service_id) or {}).values()]
            )
        yield from self._sync_tasks(old, state, rebuilt)
        if networks_changed:  # who has all addresses is to be seen anew
            self.node_set.pending = PendingTasks(summarize_networks(state), state.unassigned_tasks())
        yield from self._sync_nodes(state, nodes)
        if old.cluster is not state.cluster:
            self._mark_nodes_dirty(state.nodes.rows)
            for service_id, cached in self.services.items():
                self._mark_all_dirty(service_id, cached)

    def _sync_networks(self, old: ClusterState, state: ClusterState) -> bool:
        """Take in networks; returns whether that matters to all who wait."""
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
        """Take in services; returns those whose roster is of the new world already."""
        rebuilt: set[str] = set()
        for count, key in enumerate(changed_ids(old.services, state.services)):
            if count % YIELD_EVERY == YIELD_EVERY - 1:
                yield
            before, after = old.services.get(key), state.services.get(key)
            cached = self.services.get(key)
            if before is after:
                continue
            if cached is not None and after is None:
                self._mark_removed(key, cached)
                continue
            if not (cached and before and after) or cached.mode is not mode_of(after):
                self._begin_plan(key, after)
                rebuilt.add(key)
                continue
            cached.set_service(after)
            spec_changed = before.spec_version != after.spec_version or before.spec != after.spec
            # Which history is kept depends on both (plan/orchestrator/reaper.py).
            history_affected = spec_changed or before.update != after.update
            self._mark_dirty(key, cached, tuple(cached.slot_index.unwanted) if history_affected else ())
            if spec_changed or (before.update is not None and after.update is None):
                cached.slot_index.update_pending = None
                if cached.per_node or after.view.task_template.placement.constraints:
                    self._mark_all_dirty(key, cached)
        return rebuilt

    def _mark_removed(self, service_id: str, cached: ServiceCache) -> None:
        """A service was removed: what is left of it has its places."""
        self._drop_service(service_id)
        if cached.slot_index.slots:
            removed = self.services[service_id] = ServiceCache(None, cached.slot_index)
            removed.slot_index.mark_all_dirty()
            self.dirty_services[service_id] = removed
            self._requeue_slots(service_id, removed.slot_index.slots)

    def _drop_service(self, service_id: str) -> None:
        del self.services[service_id]
        self.timers.drop(service_id)
        self.dirty_services.pop(service_id, None)

    def _begin_plan(self, service_id: str, service: Service | None) -> None:
        """A service that was made, removed, or is not known; its tasks are to be enlisted."""
        self.timers.drop(service_id)
        self.services[service_id] = cached = ServiceCache(service, SlotIndex(self._usable_nodes))
        self._mark_dirty(service_id, cached, self._state.nodes.rows if cached.per_node else ())

    def _index_tasks(self, service_id: str, changed: TaskChanges) -> Iterator[None]:
        """Put tasks into the roster, as they were and as they are."""
        cached = self.services[service_id]
        for batch in batched(changed):
            slot_keys = cached.slot_index.apply(batch)
            self.dirty_services[service_id] = cached
            self._requeue_slots(service_id, slot_keys)
            if len(batch) == TASK_BATCH_SIZE:
                yield
        if cached.service is None and not cached.slot_index.slots:
            self._drop_service(service_id)

    def _sync_tasks(self, old: ClusterState, state: ClusterState, rebuilt: set[str]) -> Iterator[None]:
        old_rows, new_rows = old.tasks.rows, state.tasks.rows
        groups: dict[str, list[TaskChange]] = {}
        for key in changed_ids(old.tasks, state.tasks):
            before, after = old_rows.get(key), new_rows.get(key)
            task = after or before
            if task is None or before is after:
                continue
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
            self._begin_plan(service_id, None)
            tasks = (state.task_map_of(service_id) or {}).values()
            yield from self._index_tasks(service_id, [(None, task) for task in tasks])

    def _mark_task_nodes_dirty(self, changed: TaskChanges) -> None:
        """Tasks matter to judgements of their nodes only where the node is not ready, or no member any more:
        there nothing may be left of them (liveness). No node is given more than it has (enforcer)."""
        nodes = {task.node_id for pair in changed for task in pair if task is not None and task.node_id}
        self._mark_nodes_dirty(nodes - self._ready_nodes)

    def _sync_nodes(self, state: ClusterState, nodes: Collection[str]) -> Iterator[None]:
        """Nodes that changed matter to the services that have tasks on them, and to global ones."""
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
            self._mark_dirty(service_id, cached, list(self._state.nodes.rows))

    def _mark_nodes_dirty(self, nodes: Iterable[str]) -> None:
        node_ids = set(nodes)
        self.dirty_nodes |= node_ids
        if self._requeued_slots is not None:
            self._requeued_nodes |= node_ids
