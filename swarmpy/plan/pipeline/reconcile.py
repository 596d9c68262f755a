"""The reconciliation pipeline: runs all planners in order and combines their changes into one plan.

Each step sees the changes of earlier steps, so a single pass takes a new service to ASSIGNED tasks, or
reschedules a down node's tasks. Tasks for new slots are visible only to the allocator and the scheduler
(`PlannerCache.stage_new_tasks`). `plan` processes the whole state; `Planner` processes only what changed and
makes the same decisions.
"""

from collections.abc import Callable, Generator, Iterable, Iterator, Mapping, Set
from dataclasses import dataclass

from swarmpy.model.objects import Node, Service, Task
from swarmpy.plan import pause
from swarmpy.plan.admission import held_services
from swarmpy.plan.allocator import addresses, standalone
from swarmpy.plan.allocator.address_queue import AddressQueue
from swarmpy.plan.canary import tasks as canary
from swarmpy.plan.cluster import ca_rotation, garbage, upgrade
from swarmpy.plan.cron import planner as cron
from swarmpy.plan.dependencies import reboots
from swarmpy.plan.network import key_rotation
from swarmpy.plan.orchestrator import (
    drainer,
    enforcer,
    handover,
    health,
    namespaces,
    promotion,
    reaper,
    restart,
    resumption,
    sick_nodes,
    stop_first,
    update,
    update_pull,
)
from swarmpy.plan.orchestrator.lost_nodes import check_node, expire_findings, orphan_removed_node_tasks
from swarmpy.plan.orchestrator.modes import global_, replicated
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import Slot, SlotKey
from swarmpy.plan.paths import evictions, verdicts
from swarmpy.plan.pipeline.cache import PlannerCache, ServiceCache
from swarmpy.plan.rebalance import mover, progress
from swarmpy.plan.scheduler import placement
from swarmpy.plan.scheduler.node_set import NodeSet
from swarmpy.plan.types import EMPTY_PLAN, Plan, earliest, run_to_completion
from swarmpy.plan.volume_lifecycle import borrowers, halts, holds, inference, records, relocation
from swarmpy.plan.volumes import kept
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import Table

ClusterPlanFunc = Callable[[int, ClusterState], Plan]
SchedulerFunc = Callable[[int, ClusterState, NodeSet, int], Generator[None, None, Plan]]
TaskAllocatorFunc = Callable[[int, ClusterState, AddressQueue, int], Plan]
RecorderFunc = Callable[[int, ClusterState, Mapping[str, Task], int], Plan]
ServicePlanFunc = Callable[[int, ClusterState, ServiceCache, int], Plan]
"""The last argument of these four is the maximum number of changes needed."""
SlotPlanFunc = Callable[[int, ClusterState, Service, Slot], Plan]
SlotKeyPlanFunc = Callable[[int, ClusterState, ServiceCache, SlotKey], Plan]
NodePlanFunc = Callable[[int, ClusterState, Node], Plan]
RemovedNodePlanFunc = Callable[[int, ClusterState, str], Plan]
BatchAllocatorFunc = Callable[[int, ClusterState, Iterable[str], int], addresses.AllocationSteps]
"""The last argument is the change limit, which may be exceeded by one."""


def _exists(cached: ServiceCache) -> bool:
    return cached.service is not None


def _scalable(*, rolling: bool) -> Callable[[ServiceCache], bool]:
    return lambda cached: cached.mode is not None and not cached.per_node and cached.mode.rolling == rolling


def _is_per_node(cached: ServiceCache) -> bool:
    return cached.per_node


def _is_rolling(cached: ServiceCache) -> bool:
    return cached.mode is not None and cached.mode.rolling


def _is_constrained(cached: ServiceCache) -> bool:
    return cached.constrained and not cached.per_node


def _needs_vips(cached: ServiceCache) -> bool:
    return cached.needs_vips


def _is_removed(cached: ServiceCache) -> bool:
    return cached.service is None


@dataclass(frozen=True, slots=True)
class Step:
    """One pipeline step. The planner field that is set determines its scope: the cluster, the node set,
    unallocated tasks, tasks with unrecorded volumes, each service, each slot, a batch of services, each node,
    a batch of nodes, or each removed node.
    """

    cluster: ClusterPlanFunc | None = None
    node_set: SchedulerFunc | None = None
    unallocated: TaskAllocatorFunc | None = None
    unrecorded: RecorderFunc | None = None
    service: ServicePlanFunc | None = None
    slot: SlotKeyPlanFunc | None = None
    applies_to: Callable[[ServiceCache], bool] = _exists
    """Selects the services for a service or slot step."""
    candidates: Callable[[SlotIndex], set[SlotKey]] | None = None
    """Restricts a slot step to a subset of the slots."""
    volatile: Callable[[ServiceCache], bool] | None = None
    """Selects the services that a service step revisits in every plan, because it reads more of the state for
    them than the cache tracks.
    """
    services: BatchAllocatorFunc | None = None
    node: NodePlanFunc | None = None
    nodes: BatchAllocatorFunc | None = None
    removed_node: RemovedNodePlanFunc | None = None
    independent: bool = False
    """Whether later steps do not depend on this step's changes, so that no new draft is needed."""
    entails: Callable[[ClusterState, PlannerCache, Iterable[Change]], Iterable[Change]] | None = None
    """Returns what must change along with an independent step's changes, which no later step sees."""


def _slot_step(
    planner: SlotPlanFunc,
    applies_to: Callable[[ServiceCache], bool] = _exists,
    candidates: Callable[[SlotIndex], set[SlotKey]] | None = None,
) -> Step:
    """Build a step that runs `planner` on each slot that has tasks not marked for removal."""

    def plan_slot(now: int, state: ClusterState, cached: ServiceCache, slot_key: SlotKey) -> Plan:
        slot = cached.slot_index.slots.get(slot_key)
        if slot is None or not slot.tasks or cached.service is None:
            return EMPTY_PLAN
        return planner(now, state, cached.service, slot)

    return Step(slot=plan_slot, applies_to=applies_to, candidates=candidates)


def _discard_obsolete(now: int, _state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    return (
        cached.mode.discard_obsolete(now, cached.service, cached.slot_index)
        if cached.mode and cached.service
        else EMPTY_PLAN
    )


def _is_scheduled(cached: ServiceCache) -> bool:
    return cached.service is not None and cached.service.runs is not None


def _advance_runs(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    slots = cached.slot_index.slots
    return cron.plan(now, state, cached.service, slots) if cached.service else EMPTY_PLAN


def _scale(now: int, state: ClusterState, cached: ServiceCache, limit: int) -> Plan:
    if cached.mode is None or cached.service is None or cached.service.awaits_start:
        return EMPTY_PLAN
    return cached.mode.scale(
        now, state, cached.service, cached.slot_index, min(limit, replicated.MAX_SLOTS_PER_PLAN)
    )


def _remove_tasks(now: int, _state: ClusterState, cached: ServiceCache, slot_key: SlotKey) -> Plan:
    slot = cached.slot_index.slots.get(slot_key)
    return replicated.remove_tasks(now, slot) if slot is not None else EMPTY_PLAN


def _reconcile_global(now: int, state: ClusterState, cached: ServiceCache, slot_key: SlotKey) -> Plan:
    slot = cached.slot_index.slots.get(slot_key)
    return (
        global_.reconcile_node(now, state, cached.service, str(slot_key), slot)
        if cached.service and not cached.service.awaits_start
        else EMPTY_PLAN
    )


def _begin_update(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    service = cached.service
    return update.begin_update(now, state, service, cached.slot_index) if service else EMPTY_PLAN


def _rolling_update(now: int, state: ClusterState, cached: ServiceCache, limit: int) -> Plan:
    if cached.service is None:
        return EMPTY_PLAN
    return update.reconcile_update(now, state, cached.service, cached.slot_index, limit)


def _has_postponed_update(cached: ServiceCache) -> bool:
    index = cached.slot_index.update_index
    return index is not None and index.has_postponed


def _finish_moves(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    return (
        drainer.finish_moves(now, state, cached.service, cached.slot_index) if cached.service else EMPTY_PLAN
    )


def _start_moves(now: int, state: ClusterState, cached: ServiceCache, limit: int) -> Plan:
    if cached.service is None:
        return EMPTY_PLAN
    return drainer.start_moves(now, state, cached.service, cached.slot_index, limit)


def _borrow(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    return borrowers.plan(now, state, cached.service) if cached.service else EMPTY_PLAN


def _borrows(cached: ServiceCache) -> bool:
    return borrowers.borrows(cached.service)


def _gather(_now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    return namespaces.gather(state, cached.service) if cached.service else EMPTY_PLAN


def _is_sharer(cached: ServiceCache) -> bool:
    return namespaces.is_sharer(cached.service)


def _rebalance(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    return mover.advance(now, state, cached.service, cached.slot_index) if cached.service else EMPTY_PLAN


def _is_rebalancing(cached: ServiceCache) -> bool:
    return progress.is_running(cached.service)


def _stop_first(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    return (
        stop_first.fall_back(now, state, cached.service, cached.slot_index) if cached.service else EMPTY_PLAN
    )


def _withdraw_pulls(_now: int, _state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    service = cached.service
    if service is None or update.effective_config(service).order != "start-first":
        return EMPTY_PLAN
    return update_pull.withdraw_pulls(service, cached.slot_index)


def _finish_pulls(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    service = cached.service
    return update_pull.finish_pulls(now, state, service, cached.slot_index) if service else EMPTY_PLAN


def _is_pulling(cached: ServiceCache) -> bool:
    return bool(cached.slot_index.preparing and update_pull.pulling_slots(cached.slot_index))


def _enforce_order(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    service = cached.service
    return stop_first.enforce_order(now, state, service, cached.slot_index) if service else EMPTY_PLAN


def _end_overlaps(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    service = cached.service
    return stop_first.end_overlaps(now, state, service, cached.slot_index) if service else EMPTY_PLAN


def _has_unplaced_update(cached: ServiceCache) -> bool:
    return bool(stop_first.unplaced_slots(cached.service, cached.slot_index))


def _hand_over(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    return handover.hand_over(now, state, cached.service, cached.slot_index)


def _has_kept_tasks(cached: ServiceCache) -> bool:
    return bool(cached.slot_index.kept)


def _review_resumable(_now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    index = cached.slot_index
    candidates = ((task, index.slots[task.slot_key]) for _, task in sorted(index.resumable.items()))
    return resumption.review(state, candidates) if cached.service else EMPTY_PLAN


def _give_up_replaced(
    state: ClusterState, cache: PlannerCache, scheduled: Iterable[Change]
) -> Iterable[Change]:
    def slot_of(task: Task) -> Slot | None:
        cached = cache.services.get(task.service_id)
        return cached.slot_index.slots.get(task.slot_key) if cached and _has_resumable(cached) else None

    return resumption.give_up_replaced(state, slot_of, scheduled)


def _has_resumable(cached: ServiceCache) -> bool:
    return bool(cached.slot_index.resumable)


def _run_canary(now: int, state: ClusterState, cached: ServiceCache, _limit: int) -> Plan:
    return canary.plan(now, state, cached.service, cached.slot_index)


def _has_canary(cached: ServiceCache) -> bool:
    return bool(cached.slot_index.canaries or (cached.service and cached.service.active_canary))


def _is_changing(cached: ServiceCache) -> bool:
    return _is_rolling(cached) and bool(cached.slot_index.changing)


def _reap(now: int, state: ClusterState, cached: ServiceCache, slot_key: SlotKey) -> Plan:
    slot = cached.slot_index.slots.get(slot_key)
    return reaper.reap_slot(now, state, cached.service, slot) if slot is not None else EMPTY_PLAN


STEPS = (
    Step(cluster=upgrade.plan),
    Step(cluster=pause.expire),
    Step(node=check_node),
    Step(node=expire_findings),
    Step(removed_node=orphan_removed_node_tasks),
    Step(service=_review_resumable, applies_to=_has_resumable, volatile=_has_resumable),
    Step(cluster=standalone.plan),
    Step(unrecorded=kept.plan),
    Step(unrecorded=records.record),
    Step(unrecorded=records.record_binds),
    Step(cluster=records.drop_lost),
    Step(cluster=held_services.plan),
    Step(cluster=inference.plan),
    Step(service=_borrow, applies_to=_borrows, volatile=_borrows),
    Step(service=_gather, applies_to=_is_sharer, volatile=_is_sharer),
    Step(cluster=relocation.plan),
    _slot_step(enforcer.enforce_constraints, _is_constrained),
    Step(node=enforcer.enforce_resources),
    Step(cluster=sick_nodes.evict_unstarted),
    Step(cluster=health.plan),
    Step(cluster=evictions.plan),
    Step(service=_advance_runs, applies_to=_is_scheduled),
    Step(service=_rebalance, applies_to=_is_rebalancing, volatile=_is_rebalancing),
    Step(service=_discard_obsolete, applies_to=lambda cached: _exists(cached) and not _is_rolling(cached)),
    Step(service=_scale, applies_to=_scalable(rolling=True)),
    Step(slot=_remove_tasks, applies_to=_is_removed),
    Step(slot=_reconcile_global, applies_to=_is_per_node),
    Step(service=_begin_update, applies_to=_is_rolling),
    _slot_step(restart.restart_slot, candidates=lambda slot_index: slot_index.broken),
    Step(
        service=_scale, applies_to=_scalable(rolling=False)
    ),  # restarts determine which slots of a job have finished
    Step(cluster=holds.plan),
    Step(cluster=halts.plan),
    Step(service=_enforce_order, applies_to=_is_changing),
    Step(service=_finish_moves, applies_to=_is_changing),
    Step(service=_start_moves, applies_to=_scalable(rolling=True)),  # a drain has priority over an update
    Step(service=_withdraw_pulls, applies_to=_is_pulling, volatile=_is_pulling),
    Step(service=_rolling_update, applies_to=_is_rolling, volatile=_has_postponed_update),
    Step(service=_finish_pulls, applies_to=_is_pulling, volatile=_is_pulling),
    Step(service=_stop_first, applies_to=_is_rolling, volatile=_has_unplaced_update),
    Step(service=_start_moves, applies_to=_scalable(rolling=True)),  # the update may have ended an attempt
    Step(service=_hand_over, applies_to=_has_kept_tasks, volatile=_has_kept_tasks),
    Step(service=_end_overlaps, applies_to=_is_changing),
    _slot_step(promotion.promote_ready_tasks, candidates=lambda slot_index: slot_index.preparing),
    Step(service=_run_canary, applies_to=_has_canary, volatile=_has_canary),
    Step(cluster=verdicts.plan),
    Step(service=_review_resumable, applies_to=_has_resumable, volatile=_has_resumable),
    Step(cluster=reboots.plan),
    Step(services=addresses.allocate_vips, applies_to=_needs_vips),
    Step(nodes=addresses.allocate_nodes),
    Step(unallocated=addresses.allocate_tasks),
    Step(node_set=placement.plan_steps, independent=True, entails=_give_up_replaced),
    Step(slot=_reap, candidates=lambda slot_index: slot_index.unwanted),
    Step(slot=_reap, applies_to=_is_removed, candidates=lambda slot_index: slot_index.unwanted),
    Step(cluster=held_services.plan),  # the update of a dependency may have completed
    Step(cluster=ca_rotation.plan),
    Step(cluster=garbage.plan, independent=True),
    Step(cluster=key_rotation.plan, independent=True),
)
"""Node liveness first, then orchestration, allocation and scheduling, then cleanup. The reaper runs after the
scheduler, which counts failed tasks. Every dependency of a step must be tracked in cache.py.
"""


PlanSteps = Generator[None, None, Plan]
"""A plan being computed. The caller can do other work at each `yield`."""
YIELD_EVERY = 100
"""Nodes, services or slots processed between yields."""
FILTER_YIELD_EVERY = 2000
"""Services tested with `applies_to` between yields."""
MAX_CHANGES_PER_STEP = 1000
"""Maximum changes per step and plan; the next plan continues immediately. A batch holds no more, and
computing tens of thousands per batch would block the leader for too long.
"""


def plan(now: int, state: ClusterState, limit: int = MAX_CHANGES_PER_STEP) -> Plan:
    """Return all changes that are due, one per object, and the next wake-up time."""
    return run_to_completion(_run_steps(now, state, PlannerCache(), limit))


class Planner:
    """Incremental version of `plan` for one leadership term: skips objects whose dependencies are unchanged.
    The tests use `plan` as its oracle.
    """

    def __init__(self, limit: int = MAX_CHANGES_PER_STEP) -> None:
        self._cache = PlannerCache()
        self._limit = limit

    def prepare(self, state: ClusterState) -> Generator[None]:
        """Warm the cache before the first plan, yielding periodically so that indexing 100,000 tasks does not
        block a new leader. `state` need not be the state that is planned next.
        """
        return self._cache.prepare(state)

    def plan(self, now: int, state: ClusterState) -> Plan:
        """Return all changes that are due, one per object, and the next wake-up time."""
        return run_to_completion(self.plan_steps(now, state))

    def plan_steps(self, now: int, state: ClusterState) -> PlanSteps:
        """Compute `plan`, yielding every few milliseconds; losing half of a large cluster takes a second to
        plan. The generator must be exhausted before the next plan starts.
        """
        return _run_steps(now, state, self._cache, self._limit)


def _run_steps(now: int, state: ClusterState, cache: PlannerCache, limit: int) -> PlanSteps:
    draft = state
    changes: list[Change] = []
    wake_times: list[int | None] = []
    yield from cache.begin_plan(now, state)
    for number, step in enumerate(STEPS):
        if step.cluster is not None:
            result = step.cluster(now, draft)
        else:
            if cache.state is not draft:
                yield from cache.sync(draft)
            if _is_idle(number, step, cache):
                continue
            result = yield from _StepRunner(number, step, now, draft, cache, limit).run()
        if len(result.changes) > limit:
            result = Plan(addresses.truncate_changes(result.changes, limit), now)
        wake_times.append(result.wake_at)
        if result.changes:
            if step.entails is not None:
                changes += step.entails(draft, cache, result.changes)
            changes += result.changes
            if not step.independent:
                draft = draft.with_changes(cache.stage_new_tasks(result.changes), at=now)
    yield from cache.sync(draft)  # the last steps' changes may not be committed either
    next_timer = cache.end_plan()
    wake_times.append(max(now, next_timer) if next_timer is not None else None)
    return Plan(addresses.order_cursors_first(coalesce(state, changes)), earliest(wake_times))


def _is_idle(number: int, step: Step, cache: PlannerCache) -> bool:
    """Return whether a step has no service or node to visit. That is true of most steps in most plans."""
    if step.service is not None or step.slot is not None or step.services is not None:
        return not cache.dirty_services and not cache.queues.get(number)
    if step.node is not None or step.removed_node is not None or step.nodes is not None:
        return not cache.dirty_nodes and not cache.queues.get(number)
    return False


@dataclass(slots=True)
class _StepRunner:
    """Runs one step of one plan. It stops only when it exceeds the change limit, so the result does not
    depend on how many unchanged objects it visits. Remaining work stays queued.
    """

    number: int
    step: Step
    now: int
    state: ClusterState
    cache: PlannerCache
    limit: int

    def run(self) -> PlanSteps:
        step = self.step
        now = self.now
        state = self.state
        cache = self.cache
        if step.node_set is not None:
            return (yield from step.node_set(now, state, cache.node_set, self.limit + 1))
        if step.unallocated is not None:
            tasks = cache.node_set.pending.unallocated
            return step.unallocated(now, state, tasks, self.limit + 1) if tasks else EMPTY_PLAN
        if step.unrecorded is not None:
            return step.unrecorded(now, state, cache.unrecorded, self.limit)
        if step.services is not None:
            yield from self._enqueue_dirty()
            return (yield from self._run_batch(step.services, state.services))
        if step.nodes is not None:
            for node_id in cache.dirty_nodes:
                cache.queues[self.number].put(node_id)
            return (yield from self._run_batch(step.nodes, state.nodes))
        if step.node is not None or step.removed_node is not None:
            return (yield from self._run_nodes())
        yield from self._enqueue_dirty()
        if not cache.queues[self.number]:
            return EMPTY_PLAN
        return (yield from self._run_services())

    def _run_batch(self, planner: BatchAllocatorFunc, table: Table[Node] | Table[Service]) -> PlanSteps:
        queue = self.cache.queues[self.number]
        existing = (key for key, _ in queue if key in table)
        changes, requeue = yield from planner(self.now, self.state, existing, self.limit)
        for key in requeue:
            queue.put(key)
        return Plan(changes)

    def _run_nodes(self) -> PlanSteps:
        changes: list[Change] = []
        node_ids = sorted(self.cache.dirty_nodes)
        for count, node_id in enumerate(node_ids):
            if count % YIELD_EVERY == YIELD_EVERY - 1:
                yield
            node = self.state.nodes.get(node_id)
            if self.step.node is not None and node is not None:
                result = self.step.node(self.now, self.state, node)
                self.cache.node_timers.set(node_id, (self.number, 0), result.wake_at)
            elif self.step.removed_node is not None and node is None:
                result = self.step.removed_node(self.now, self.state, node_id)
            else:
                continue
            if result.changes:
                changes += result.changes
                self.cache.requeue_nodes([node_id])  # the plan may not be committed
            if len(changes) > self.limit:
                self.cache.requeue_nodes(node_ids[count:])
                break
        return Plan(tuple(changes))

    def _enqueue_dirty(self) -> Iterator[None]:
        """Queue the dirty services and slots that this step applies to."""
        applies_to = self.step.applies_to
        candidates = self.step.candidates
        cache = self.cache
        queue = self.cache.queues[self.number]
        yield
        for count, (service_id, cached) in enumerate(cache.dirty_services.items(), 1):
            if count % FILTER_YIELD_EVERY == 0:
                yield
            if not applies_to(cached):
                if self.step.service is not None and service_id in cache.timers:
                    cache.timers.set(service_id, (self.number, 0), None)
                continue
            if self.step.slot is None:
                queue.put(service_id)
                continue
            dirty = cached.slot_index.dirty
            slot_keys = dirty if candidates is None else dirty & candidates(cached.slot_index)
            if slot_keys:
                queue.put(service_id, frozenset(slot_keys))
            if len(slot_keys) < len(dirty) and service_id in cache.timers:
                for slot_key in dirty - slot_keys:
                    cache.timers.set(service_id, (self.number, slot_key), None)

    def _run_services(self) -> PlanSteps:
        changes: list[Change] = []
        revisit: list[str] = []
        queue = self.cache.queues[self.number]
        for count, (service_id, slot_keys) in enumerate(queue):
            if count % YIELD_EVERY == YIELD_EVERY - 1:
                yield
            cached = self.cache.services.get(service_id)
            if cached is None or not self.step.applies_to(cached):
                continue  # removed while it was queued
            remaining: Set[SlotKey] = frozenset()
            if self.step.service is not None:
                result = self.step.service(self.now, self.state, cached, self.limit + 1 - len(changes))
                self.cache.timers.set(service_id, (self.number, 0), result.wake_at)
                changes += result.changes
                if self.step.volatile is not None and self.step.volatile(cached):
                    revisit.append(service_id)
            elif self.step.slot is not None:
                remaining = yield from self._run_slots(service_id, cached, self.step.slot, slot_keys, changes)
            if len(changes) > self.limit:
                queue.put(service_id, remaining)
                break
        for service_id in revisit:
            queue.put(service_id)
        return Plan(tuple(changes))

    def _run_slots(
        self,
        service_id: str,
        cached: ServiceCache,
        planner: SlotKeyPlanFunc,
        slot_keys: Set[SlotKey],
        changes: list[Change],
    ) -> Generator[None, None, Set[SlotKey]]:
        """Run `planner` on the slots, and return those not finished within the change limit."""
        ordered = sorted(slot_keys)
        for count, slot_key in enumerate(ordered):
            if count % YIELD_EVERY == YIELD_EVERY - 1:
                yield
            result = planner(self.now, self.state, cached, slot_key)
            self.cache.timers.set(service_id, (self.number, slot_key), result.wake_at)
            changes += result.changes
            if len(changes) > self.limit:
                return frozenset(ordered[count:])
        return frozenset()


def coalesce(base: ClusterState, changes: Iterable[Change]) -> tuple[Change, ...]:
    """Keep the last change per object, in order of first appearance, with all causes joined. Objects created
    and deleted within the plan are dropped.
    """
    last: dict[tuple[str, str], Change] = {}
    for change in changes:
        key = change.key
        before = last.get(key)
        if before is not None and before.cause and before.cause != change.cause:
            cause = f"{before.cause}; {change.cause}"
            change = Put(change.item, cause) if isinstance(change, Put) else Delete(*key, cause)  # noqa: PLW2901  replaced to join the causes
        last[key] = change
    return tuple(
        change for key, change in last.items() if isinstance(change, Put) or base.object(*key) is not None
    )
