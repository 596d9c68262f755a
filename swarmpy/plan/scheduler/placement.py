"""The scheduling loop: assigns pending tasks to nodes, or records why no node fits."""

from collections import Counter
from collections.abc import Callable, Generator, Hashable, Iterator, Set
from heapq import nsmallest
from itertools import islice, takewhile
from operator import attrgetter

import msgspec

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import PULLED_ON_LABEL, Task, TaskStatus
from swarmpy.model.specs import SECOND
from swarmpy.model.status_text import lacks_bind_source
from swarmpy.model.streams.images import image_copy_key
from swarmpy.plan.allocator.attachments import summarize_networks
from swarmpy.plan.lookup.predecessors import preferred_node
from swarmpy.plan.nodes.liveness import RESTART_GRACE
from swarmpy.plan.nodes.status import is_active, is_usable
from swarmpy.plan.scheduler.filters import (
    NodeInfo,
    Requirements,
    first_failing_filter,
    passes_static_filters,
    placement_requirements,
    rejection_reason,
)
from swarmpy.plan.scheduler.node_set import NodeMask, NodeSet
from swarmpy.plan.scheduler.pending import (
    MESSAGE_PENDING,
    GroupKey,
    PendingTasks,
    TaskGroup,
    group_key,
    pending_reason,
)
from swarmpy.plan.scheduler.queue import PriorityQueue
from swarmpy.plan.scheduler.ranking import NodeRanker
from swarmpy.plan.scheduler.volumes import Choice, Decision, VolumePlacement
from swarmpy.plan.types import EMPTY_PLAN, Plan, run_to_completion
from swarmpy.plan.volumes.affinity import has_one_replica
from swarmpy.plan.volumes.waits import Wait
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState

MESSAGE_ASSIGNED = "scheduler assigned task to node"
MESSAGE_CONFIRMED = "scheduler confirmed task can run on preassigned node"

YIELD_EVERY = 100
"""Groups or preassigned tasks processed between yields."""
REASON_UPDATE_INTERVAL = 5 * SECOND
"""Minimum time between updates of a group's pending reason. Reasons contain node counts, so after a leader
change each reconnecting node would otherwise rewrite thousands of tasks.
"""
FAILURE_STATES = (TaskState.FAILED, TaskState.REJECTED)
MAX_FAILURES = 5
FAILURE_WINDOW = 300 * SECOND


def plan(now: int, state: ClusterState) -> Plan:
    """Assign each pending task to a node, or record why none fits. Tasks without addresses are skipped; the
    allocator records their reason.
    """
    node_set = NodeSet()
    node_set.pending = PendingTasks(summarize_networks(state), state.unassigned_tasks())
    return run_to_completion(plan_steps(now, state, node_set, len(state.tasks)))


def plan_steps(now: int, state: ClusterState, node_set: NodeSet, limit: int) -> Generator[None, None, Plan]:
    """Compute the first `limit` changes of `plan` incrementally. Only tasks affected by a change since their
    last attempt are considered, so `node_set` must have received all task changes.
    """
    pending = node_set.pending
    changed = node_set.sync(state)
    node_set.prune_results()
    if not pending:
        return EMPTY_PLAN
    yield
    scheduler = SchedulingPass(now, state, node_set, limit)
    groups = pending.group_queues
    preassigned = pending.preassigned_queues
    for fit_key in node_set.refresh_results(changed):
        destination = groups.untried if node_set.fits(fit_key) else groups.unexplained
        destination.add_all(pending.by_fit_key[fit_key])
    preassigned.untried.add_all(pending.preassigned_on(node_set.infos[rank].node.id for rank in changed))
    pending.with_volumes.retry("node", (node_set.infos[rank].node.id for rank in changed))
    pending.with_volumes.retry_due(now)
    yield from scheduler.process(pending.with_volumes.untried, scheduler.follow_volumes)
    yield from scheduler.process(preassigned.untried, scheduler.confirm_preassigned)
    yield from scheduler.process(groups.untried, scheduler.schedule_group)
    yield
    # Record reasons after all assignments, because one assignment can change another task's reason.
    for fit_key in node_set.refresh_results(node_set.assumed_ranks):
        groups.unexplained.add_all(pending.by_fit_key[fit_key])
    groups.unexplained.add_all({group for group, due in pending.explain_at.items() if due <= now})
    preassigned.unexplained.add_all(
        pending.preassigned_on(node_set.infos[rank].node.id for rank in node_set.assumed_ranks)
    )
    yield from scheduler.process(preassigned.unexplained, scheduler.explain_preassigned)
    yield from scheduler.process(groups.unexplained, scheduler.explain_group)
    wake_times = (*pending.explain_at.values(), *pending.with_volumes.deadlines.values())
    return Plan(tuple(scheduler.changes), min(wake_times, default=None))


class SchedulingPass:
    """One scheduling pass over a NodeSet, producing at most `limit` changes."""

    def __init__(self, now: int, state: ClusterState, node_set: NodeSet, limit: int) -> None:
        self.now = now
        self.state = state
        self.changes: list[Put] = []
        self._node_set = node_set
        self._pending_tasks = node_set.pending
        self._budget = limit
        self._status = {
            message: TaskStatus(state=TaskState.ASSIGNED, at=now, message=message)
            for message in (MESSAGE_ASSIGNED, MESSAGE_CONFIRMED)
        }
        self._placed: dict[str, list[Put]] = {}
        """Assignments made in this pass, by service ID."""
        self._volumes = VolumePlacement(
            state, lambda key: node_set.infos[node_set.ranks[key]] if key in node_set.ranks else None
        )
        self._waiting = node_set.pending.with_volumes.waiting

    def process[K: Hashable](
        self, queue: PriorityQueue[K], handle: Callable[[K], list[Put]]
    ) -> Iterator[None]:
        """Call `handle` on the queued items, yielding periodically, until the change limit is reached."""
        if not self._budget:
            return
        yield from queue.sort()
        for count, one in enumerate(queue, 1):
            if changes := handle(one):
                queue.put(one)  # the plan may not be committed
                self.changes += changes
                self._budget -= len(changes)
            if not self._budget:
                return
            if count % YIELD_EVERY == 0:
                yield

    # ---- tasks that may have data

    def follow_volumes(self, task_id: str) -> list[Put]:
        """Assign a task to the node with its data, make it wait, or leave it to the rest of the pass."""
        pending = self._pending_tasks
        task = pending.with_volumes.tasks[task_id]
        required = placement_requirements(pending.networks, task.template, task.endpoint)
        decision = self._volumes.decide(task, required)
        pending.with_volumes.watch(task_id, self._volumes.dependencies(task, decision))
        cause = "which has its volumes"
        pending.with_volumes.deadlines.pop(task_id, None)
        home = self._node_with_container(task, decision)
        if home is not None and (deadline := self._return_deadline(task, home)) > self.now:
            pending.with_volumes.deadlines[task_id] = deadline
            return self._hold(
                task, f"waiting a moment for node {home.node.hostname}, which has its container"
            )
        if home is not None and self._fits(task, home):
            decision = home
            cause = "which has its container"
        elif isinstance(decision, Choice):
            decision = self._choose(task, decision)
            cause = "which suits its volumes"
        if task.node_id:
            pending.preassigned_queues.requeue(task_id)
        else:
            pending.group_queues.requeue(group_key(task))
        if isinstance(decision, Wait):
            return self._hold(task, decision.reason)
        self._waiting.discard(task_id)
        if decision is None:
            return []
        if joined := self._volumes.task_to_join(task):
            task = msgspec.structs.replace(task, joins=joined.id)
            cause = f"beside task {joined.name}"
        placed = self._assign(task, decision, required, MESSAGE_ASSIGNED)
        self._placed.setdefault(task.service_id, []).append(placed)
        assert isinstance(placed.item, Task)
        self._volumes.record(placed.item)
        return [Put(placed.item, f"placed on node {decision.node.hostname}, {cause}")]

    def _hold(self, task: Task, reason: str) -> list[Put]:
        self._waiting.add(task.id)
        return [] if pending_reason(task) == reason else [self._mark_pending(task, reason)]

    def _node_with_container(self, task: Task, decision: Decision) -> NodeInfo | None:
        """Return the node on which the task could restart in place, if its volumes allow that."""
        node_id = preferred_node(self.state, task)
        is_allowed = decision is None or (isinstance(decision, Choice) and node_id in decision.allowed)
        if not is_allowed or node_id not in self._node_set.ranks:
            return None
        return self._node_set.infos[self._node_set.ranks[node_id]]

    def _fits(self, task: Task, info: NodeInfo) -> bool:
        group = group_key(task)
        fitting = self._ranked_nodes(group, self._pending_tasks.task_groups[group], 1 << info.rank)
        return next(fitting, None) is not None

    def _return_deadline(self, task: Task, home: NodeInfo) -> int:
        """Return until when the task waits for the node with its container, or 0.

        It waits only if all the nodes that could take it have been away too, as in a reboot of all machines.
        The first node to return would otherwise get every task.
        """
        if home.ready or not is_active(home.node):
            return 0
        required = self._pending_tasks.task_groups[group_key(task)].requirements
        suitable = (one for one in self._node_set.infos if one.ready and passes_static_filters(required, one))
        first_back = min((one.node.status.since for one in suitable), default=0)
        return first_back + RESTART_GRACE if first_back > task.created_at else 0

    def _choose(self, task: Task, choice: Choice) -> NodeInfo | Wait | None:
        """Return the best node that the choice allows.

        If no node fits, return the choice's wait. That is None only if all nodes are allowed, and then the
        task's group finds no node either.
        """
        group = group_key(task)
        ranks = self._node_set.ranks
        for node_ids in (choice.favoured, choice.allowed):
            mask = sum(1 << ranks[node_id] for node_id in node_ids)
            if info := next(self._ranked_nodes(group, self._pending_tasks.task_groups[group], mask), None):
                return info
        return choice.wait

    # ---- preassigned tasks

    def confirm_preassigned(self, task_id: str) -> list[Put]:
        """Assign a global service's task to its node if it fits; otherwise it stays pending."""
        task = self._pending_tasks.preassigned[task_id]
        if task.node_id not in self._node_set.ranks or task_id in self._waiting:
            return []
        required, info = self._preassigned_fit(task)
        if first_failing_filter(required, info, task.service_id) is not None:
            self._pending_tasks.preassigned_queues.unexplained.put(task_id)
            return []
        return [self._assign(task, info, required, MESSAGE_CONFIRMED)]

    def explain_preassigned(self, task_id: str) -> list[Put]:
        """Record why the task does not fit its node, if the reason has changed."""
        task = self._pending_tasks.preassigned[task_id]
        if task.node_id not in self._node_set.ranks or task_id in self._node_set.assumed:
            return []
        if task_id in self._waiting:
            return []
        err = rejection_reason(*self._preassigned_fit(task), task.service_id)
        return [] if pending_reason(task) == err else [self._mark_pending(task, err)]

    def _preassigned_fit(self, task: Task) -> tuple[Requirements, NodeInfo]:
        required = placement_requirements(self._pending_tasks.networks, task.template, task.endpoint)
        return required, self._node_set.infos[self._node_set.ranks[task.node_id]]

    # ---- task groups

    def schedule_group(self, group: GroupKey) -> list[Put]:
        """Assign as many of the group's tasks as fit."""
        task_group = self._pending_tasks.task_groups[group]
        changes: list[Put] = []
        self._pending_tasks.explain_at.pop(group, None)
        if self._node_set.fits(task_group.fit_key) is not False:
            changes += islice(self._follow_pulls(group, task_group), self._budget)
            # Each task is accounted on its node before the next node is chosen.
            tasks = islice(self._in_order(task_group), self._budget - len(changes))
            for task, info in zip(tasks, self._ranked_nodes(group, task_group), strict=False):
                changes.append(self._assign(task, info, task_group.requirements, MESSAGE_ASSIGNED))
            self._placed.setdefault(group[0], []).extend(changes)
        if len(changes) < min(len(task_group.tasks), self._budget):
            self._node_set.filter_results(
                task_group.fit_key
            )  # cached results requeue the group, even if this plan records no reason
            self._pending_tasks.group_queues.unexplained.put(group)
        return changes

    def _follow_pulls(self, group: GroupKey, task_group: TaskGroup) -> Iterator[Put]:
        """Assign the replacements that fit the node to which their image was pulled."""
        for task in list(takewhile(attrgetter("replaces"), self._in_order(task_group))):
            rank = self._node_set.ranks.get(task.labels.get(PULLED_ON_LABEL, ""))
            if rank is not None and (info := next(self._ranked_nodes(group, task_group, 1 << rank), None)):
                yield self._assign(task, info, task_group.requirements, MESSAGE_ASSIGNED)

    def _in_order(self, task_group: TaskGroup) -> Iterator[Task]:
        """Yield the tasks in order. Replacements for tasks on lost nodes follow the other replacements,
        because their predecessors released no capacity.
        """
        deferred: list[Task] = []
        for task in task_group.in_order():
            if task.id in self._waiting or task.id in self._node_set.assumed:  # decided by its volumes
                continue
            if task.replaces and self._is_on_lost_node(task.replaces):
                deferred.append(task)
                continue
            if deferred and not task.replaces:
                yield from deferred
                deferred = []
            yield task
        yield from deferred

    def _is_on_lost_node(self, task_id: str) -> bool:
        task = self.state.tasks.get(task_id)
        return task is not None and bool(task.node_id) and not is_usable(self.state.nodes.get(task.node_id))

    def _ranked_nodes(
        self, group: GroupKey, task_group: TaskGroup, mask: NodeMask = -1
    ) -> Iterator[NodeInfo]:
        service_id, spec_version, *_ = group
        candidates = self._node_set.candidates(task_group.fit_key) & mask
        ranker = NodeRanker(
            self._node_set, task_group.fit_key, service_id, self._recent_failures(service_id, spec_version)
        )
        discouraged = candidates & self._node_set.discouraged_for(service_id)
        last_resort = candidates & self._node_set.last_resort & ~discouraged
        preferred = candidates & ~(last_resort | discouraged)
        standby = preferred & self._standby_nodes(group, task_group)
        for nodes in filter(None, (standby, preferred & ~standby, last_resort, discouraged)):
            if task_group.requirements.spread:
                taken = 0 if nodes == preferred else candidates  # `_placed` lacks this group's tasks so far
                yield from ranker.spread_nodes(nodes, self._service_nodes(service_id) | taken)
            else:
                yield from ranker.best_nodes(nodes)

    def _standby_nodes(self, group: GroupKey, task_group: TaskGroup) -> NodeMask:
        """Return the nodes that keep the image for an only replica whose node is lost, sick or drained."""
        service = self.state.services.get(group[0])
        if service is None or not has_one_replica(service):
            return 0
        old = self.state.tasks.get(next(iter(task_group.tasks.values())).replaces)
        rank = self._node_set.ranks.get(old.node_id) if old else None
        if old is None or (rank is not None and self._node_set.infos[rank].ready):
            return 0
        key = image_copy_key(service.id, group[2])
        return sum(1 << info.rank for info in self._node_set.infos if info.node.description.keeps_image(key))

    def _service_nodes(self, service_id: str) -> NodeMask:
        """Return the nodes that have tasks of the service, including those assigned in this pass."""
        nodes = {task.node_id for task in (self.state.task_map_of(service_id) or {}).values()}
        nodes.update(
            put.item.node_id for put in self._placed.get(service_id, ()) if isinstance(put.item, Task)
        )
        return sum(1 << self._node_set.ranks[node_id] for node_id in nodes if node_id in self._node_set.ranks)

    def _recent_failures(self, service_id: str, spec_version: int) -> dict[str, int]:
        """Count this spec version's recent failures per node, for the nodes with at least MAX_FAILURES."""
        failed = self._node_set.failed_tasks(self.state, service_id)
        if not failed:  # common case
            return {}
        since = self.now - FAILURE_WINDOW
        recent = [
            task
            for task in failed
            if task.status.state in FAILURE_STATES
            and task.state_since > since
            and task.spec_version == spec_version
        ]
        last = max(recent, key=lambda task: (task.state_since, task.id), default=None)
        if last is not None and lacks_bind_source(last.status.err):
            return self._search_order(last)
        counts = Counter(task.node_id for task in recent)
        return {node_id: count for node_id, count in counts.items() if count >= MAX_FAILURES}

    def _search_order(self, rejected: Task) -> dict[str, int]:
        """Rank the nodes for a task whose predecessor was `rejected` because its node lacked a bind source.

        The order is circular and starts after that node, so each node gets its turn however short the task
        history is. Nodes on which the service already runs come first.
        """
        tasks = self.state.tasks_of(rejected.service_id)
        proven = {task.node_id for task in tasks if task.status.state == TaskState.RUNNING} - {
            rejected.node_id
        }
        order = sorted(self._node_set.ranks.keys() - proven, key=lambda key: (key <= rejected.node_id, key))
        return {node_id: turn for turn, node_id in enumerate(order, start=1)}

    # ---- pending reasons

    def explain_group(self, group: GroupKey) -> list[Put]:
        """Record why no node fits on those of the group's remaining tasks that are due for an update."""
        task_group = self._pending_tasks.task_groups[group]
        explain_at = self._pending_tasks.explain_at
        placed: Set[str] = self._node_set.assumed.keys()
        if self._waiting and not self._waiting.isdisjoint(
            task_group.tasks
        ):  # these have a reason of their own
            placed = {key for key in task_group.tasks if key in placed or key in self._waiting}
        explain_at.pop(group, None)
        if task_group.tasks.keys() <= placed:
            return []
        reason = self._node_set.filter_results(task_group.fit_key).explain()
        err = f"no suitable node ({reason})" if reason else "no suitable node"
        unexplained, stale = task_group.without_reason(err, placed)
        due = (
            max([task.status.at for task in stale], default=-REASON_UPDATE_INTERVAL) + REASON_UPDATE_INTERVAL
        )
        if due > self.now:  # tasks without a reason get one immediately
            explain_at[group] = due
            stale = []
        to_update = nsmallest(self._budget, unexplained + stale, key=attrgetter("slot", "id"))
        return [self._mark_pending(task, err) for task in to_update]

    # ---- changes

    def _assign(self, task: Task, info: NodeInfo, required: Requirements, message: str) -> Put:
        placed = msgspec.structs.replace(
            task,
            node_id=info.node.id,
            state_since=self.now,
            status=self._status[message],
            generic=info.claim_generic(required) if required.generic else (),
        )
        cause = f"placed on node {info.node.hostname}"
        if message == MESSAGE_ASSIGNED:
            service_tasks = info.active_by_service.get(task.service_id, 0)
            cause += f", which had {service_tasks} tasks of the service and {info.active_tasks} in total"
        self._node_set.assume(placed, info, required)
        return Put(placed, cause)

    def _mark_pending(self, task: Task, err: str) -> Put:
        is_new = task.status.state != TaskState.PENDING
        updated = msgspec.structs.replace(
            task,
            state_since=self.now if is_new else task.state_since,
            status=TaskStatus(state=TaskState.PENDING, at=self.now, message=MESSAGE_PENDING, err=err),
        )
        return Put(updated, err)
