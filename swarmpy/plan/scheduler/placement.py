"""Placement: tasks that wait for a node get one, or the reason why none fits.

What belongs here: whose turn it is, and what is written down of it. What does not: what a node must have
(filters.py), which of those that have it is the best one (ranking.py), why none has it (plan/explain.py).
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from heapq import nsmallest
from itertools import islice
from operator import attrgetter

import msgspec

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task, TaskStatus
from swarmpy.model.specs import SECOND
from swarmpy.plan.allocator.attachments import networks_of
from swarmpy.plan.nodes import usable
from swarmpy.plan.scheduler.filters import Needs, NodeInfo, first_failing, needs_among, why_not
from swarmpy.plan.scheduler.node_set import NodeSet, Ranks
from swarmpy.plan.scheduler.pending import MESSAGE_PENDING, Crowd, Group, Waiting, reason_of
from swarmpy.plan.scheduler.queue import K, Line
from swarmpy.plan.scheduler.ranking import Choice
from swarmpy.plan.types import NOTHING, Plan, finished
from swarmpy.state.changes import Put
from swarmpy.state.snapshot import Snapshot

MESSAGE_ASSIGNED = "scheduler assigned task to node"
MESSAGE_CONFIRMED = "scheduler confirmed task can run on preassigned node"

PORTION = 100
"""Groups, or tasks whose node is given, that are looked at in one go."""
RETOLD = 5 * SECOND
"""For how long a group's reason to wait stands at least. It counts nodes: when all of a large cluster come
back to a new leader, each of them changes it, for thousands of tasks."""
FAILURES = (TaskState.FAILED, TaskState.REJECTED)
MAX_FAILURES = 5
FAILURE_WINDOW = 300 * SECOND


def plan(now: int, world: Snapshot) -> Plan:
    """Every task that waits for a node gets one, or the reason why none fits. Tasks without their addresses
    are not looked at: they have their reason already (plan/allocator/addresses.py)."""
    node_set = NodeSet()
    node_set.waiting = Waiting(networks_of(world), world.unplaced())
    return finished(steps(now, world, node_set, len(world.tasks)))


def steps(now: int, world: Snapshot, node_set: NodeSet, most: int) -> Generator[None, None, Plan]:
    """The first `most` changes of `plan`, in portions. Only those who wait are looked at for whom something
    changed since their last turn: it must have been told of all tasks that changed."""
    waiting, changed = node_set.waiting, node_set.settle(world)
    node_set.forget()
    if not waiting:
        return NOTHING
    yield
    board, groups, singles = Board(now, world, node_set, most), waiting.groups, waiting.singles
    for kind in node_set.revise(changed):
        (groups.untried if node_set.fits(kind) else groups.unexplained).add(waiting.kinds[kind])
    singles.untried.add(waiting.given_on(node_set.all[rank].node.id for rank in changed))
    yield from board.serve(singles.untried, board.confirm)
    yield from board.serve(groups.untried, board.place)
    yield
    # Reasons are given when all is placed: one task's node may be another task's reason.
    for kind in node_set.revise(node_set.drafted):
        groups.unexplained.add(waiting.kinds[kind])
    groups.unexplained.add({group for group, due in waiting.untold.items() if due <= now})
    singles.unexplained.add(waiting.given_on(node_set.all[rank].node.id for rank in node_set.drafted))
    yield from board.serve(singles.unexplained, board.explain_given)
    yield from board.serve(groups.unexplained, board.explain)
    return Plan(tuple(board.changes), min(waiting.untold.values(), default=None))


class Board:
    """All nodes with what they hold; filled up task by task within one plan, of `most` changes at most."""

    def __init__(self, now: int, world: Snapshot, node_set: NodeSet, most: int) -> None:
        self.now, self.world = now, world
        self.changes: list[Put] = []
        self._kept, self._waiting, self._budget = node_set, node_set.waiting, most
        self._status = {
            message: TaskStatus(state=TaskState.ASSIGNED, at=now, message=message)
            for message in (MESSAGE_ASSIGNED, MESSAGE_CONFIRMED)
        }
        self._placed: dict[str, list[Put]] = {}
        """What was placed in this plan, by service."""

    def serve(self, line: Line[K], look: Callable[[K], list[Put]]) -> Iterator[None]:
        """Look at those in the line, in portions, until the plan is full."""
        if not self._budget:
            return
        yield from line.arrange()
        for count, one in enumerate(line, 1):
            if changes := look(one):
                line.put(one)  # nothing may come of this plan
                self.changes += changes
                self._budget -= len(changes)
            if not self._budget:
                return
            if count % PORTION == 0:
                yield

    # ---- tasks whose node is given

    def confirm(self, task_id: str) -> list[Put]:
        """A task of a global service: its node takes it, or it waits there."""
        task = self._waiting.given[task_id]
        if task.node_id not in self._kept.ranks:
            return []
        need, info = self._given(task)
        if first_failing(need, info, task.service_id) is not None:
            self._waiting.singles.unexplained.put(task_id)
            return []
        return [self._assigned(task, info, need, MESSAGE_CONFIRMED)]

    def explain_given(self, task_id: str) -> list[Put]:
        """Why its node does not take it, unless it knows."""
        task = self._waiting.given[task_id]
        if task.node_id not in self._kept.ranks or task_id in self._kept.drafts:
            return []
        err = why_not(*self._given(task), task.service_id)
        return [] if reason_of(task) == err else [self._pending(task, err)]

    def _given(self, task: Task) -> tuple[Needs, NodeInfo]:
        need = needs_among(self._waiting.networks, task.template, task.endpoint, task.job)
        return need, self._kept.all[self._kept.ranks[task.node_id]]

    # ---- tasks that need one

    def place(self, group: Group) -> list[Put]:
        """Place as many of the group's tasks as fit."""
        crowd = self._waiting.crowds[group]
        changes: list[Put] = []
        self._waiting.untold.pop(group, None)
        if self._kept.fits(crowd.kind) is not False:
            # Each is put on its node before the next node is looked for.
            tasks = islice(self._in_order(crowd), self._budget)
            for task, info in zip(tasks, self._offers(group, crowd), strict=False):
                changes.append(self._assigned(task, info, crowd.need, MESSAGE_ASSIGNED))
            self._placed.setdefault(group[0], []).extend(changes)
        if len(changes) < min(len(crowd.tasks), self._budget):
            self._kept.reasons(crowd.kind)  # by these it is woken, also if this plan does not come to tell it
            self._waiting.groups.unexplained.put(group)
        return changes

    def _in_order(self, crowd: Crowd) -> Iterator[Task]:
        """Whose old task lost its node comes after other successors: that one gave up no room."""
        later: list[Task] = []
        for task in crowd.in_order():
            if task.replaces and self._is_lost(task.replaces):
                later.append(task)
                continue
            if later and not task.replaces:
                yield from later
                later = []
            yield task
        yield from later

    def _is_lost(self, task_id: str) -> bool:
        task = self.world.tasks.get(task_id)
        return task is not None and bool(task.node_id) and not usable(self.world.nodes.get(task.node_id))

    def _offers(self, group: Group, crowd: Crowd) -> Iterator[NodeInfo]:
        service_id, spec_version, *_ = group
        ranks = self._kept.fitting(crowd.kind)
        choice = Choice(self._kept, crowd.kind, service_id, self._failures(service_id, spec_version))
        return choice.spread(ranks, self._homes(service_id)) if crowd.need.spread else choice.offers(ranks)

    def _homes(self, service_id: str) -> Ranks:
        """The nodes that have tasks of the service, by now."""
        nodes = {task.node_id for task in (self.world.bucket(service_id) or {}).values()}
        nodes.update(
            put.item.node_id for put in self._placed.get(service_id, ()) if isinstance(put.item, Task)
        )
        return sum(1 << self._kept.ranks[node_id] for node_id in nodes if node_id in self._kept.ranks)

    def _failures(self, service_id: str, spec_version: int) -> dict[str, int]:
        """Recent failures of this version of the service, of the nodes with many of them."""
        failed = self._kept.failed(self.world, service_id)
        if not failed:  # the usual case
            return {}
        counts: dict[str, int] = {}
        since = self.now - FAILURE_WINDOW
        for task in failed:
            if (task.status.state in FAILURES and task.state_since > since
                    and task.spec_version == spec_version):  # fmt: skip
                counts[task.node_id] = counts.get(task.node_id, 0) + 1
        return {node_id: count for node_id, count in counts.items() if count >= MAX_FAILURES}

    # ---- who has none

    def explain(self, group: Group) -> list[Put]:
        """Why no node takes the rest of the group, for those who are to be told now."""
        crowd, untold, placed = self._waiting.crowds[group], self._waiting.untold, self._kept.drafts.keys()
        untold.pop(group, None)
        if crowd.tasks.keys() <= placed:
            return []
        why = self._kept.reasons(crowd.kind).sentence()
        err = f"no suitable node ({why})" if why else "no suitable node"
        fresh, stale = crowd.unaware(err, placed)
        due = max([task.status.at for task in stale], default=-RETOLD) + RETOLD
        if due > self.now:  # who has no reason yet is told at once
            untold[group], stale = due, []
        told = nsmallest(self._budget, fresh + stale, key=attrgetter("slot", "id"))
        return [self._pending(task, err) for task in told]

    # ---- the changes

    def _assigned(self, task: Task, info: NodeInfo, need: Needs, message: str) -> Put:
        placed = msgspec.structs.replace(
            task, node_id=info.node.id, state_since=self.now, status=self._status[message],
            generic=info.grant(need) if need.generic else (),
        )  # fmt: skip
        cause = f"placed on node {info.node.hostname}"
        if message == MESSAGE_ASSIGNED:
            before = info.services.get(task.service_id, 0)
            cause += f", which had {before} tasks of the service and {info.total} in all"
        self._kept.draft(placed, info, need)
        return Put(placed, cause)

    def _pending(self, task: Task, err: str) -> Put:
        fresh = task.status.state != TaskState.PENDING
        waits = msgspec.structs.replace(
            task, state_since=self.now if fresh else task.state_since,
            status=TaskStatus(state=TaskState.PENDING, at=self.now, message=MESSAGE_PENDING, err=err),
        )  # fmt: skip
        return Put(waits, err)
