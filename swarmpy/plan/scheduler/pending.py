"""Waiting: the tasks that no node has yet, in groups that are alike, kept up to date by those that changed.

What belongs here: who waits, and who of them is to be looked at. What does not: where they go (placement.py),
what nodes have left (node_set.py).
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Mapping
from itertools import groupby
from operator import attrgetter

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.allocator import attachments
from swarmpy.plan.allocator.address_queue import Lacking
from swarmpy.plan.scheduler.filters import Needs, needs_among
from swarmpy.plan.scheduler.queue import Lines
from swarmpy.plan.types import Pairs

MESSAGE_PENDING = "pending task scheduling"

Group = tuple[str, int, str, str, str]
"""(service id, spec version, template, endpoint): tasks that are alike for placement."""
Kind = tuple[Needs, str]
"""What tasks need, and their service where that matters to whether they fit ("" if not)."""


group_of: Callable[[Task], Group] = attrgetter("service_id", "spec_version", "template", "endpoint", "job")
"""The group of a task."""


def reason_of(task: Task) -> str | None:
    """Why the task was told that no node takes it; None: it was not told yet."""
    status = task.status
    return status.err if status.state == TaskState.PENDING and status.message == MESSAGE_PENDING else None


class Crowd:
    """The waiting tasks of a group."""

    __slots__ = ("_sorted", "_told", "_turn", "kind", "need", "tasks")

    def __init__(self, group: Group, need: Needs) -> None:
        self.need = need
        self.kind: Kind = (self.need, group[0] if self.need.max_replicas else "")
        self.tasks: dict[str, Task] = {}
        self._told: dict[str | None, dict[str, Task]] | None = None
        """The same by the reason that they were told, once somebody has asked: most never wait so long."""
        self._turn: int | None = None
        self._sorted = True

    def put(self, tasks: Mapping[str, Task]) -> None:
        """Tasks that begin to wait, by id."""
        self.tasks.update(tasks)
        if self._told is not None:
            _file(self._told, tasks.values())
        self._turn, self._sorted = None, len(self.tasks) == 1

    def pop(self, task_ids: Collection[str]) -> None:
        """They do not wait any more, or not as they were."""
        for task_id in task_ids:
            task = self.tasks.pop(task_id, None)
            if task is not None and self._told is not None:
                alike = self._told[reason := reason_of(task)]
                del alike[task_id]
                if not alike:
                    del self._told[reason]
        self._turn = None

    def turn(self) -> int:
        """Lower is sooner. First come, first served: who waits for room is not overtaken for ever by what is
        made later. But successors go before all others, the youngest first: the room that a task just gave up
        is its successor's, or each crash or update would cost a service a replica."""
        if self._turn is None:
            tasks = self.tasks.values()
            self._turn = min([-task.created_at if task.replaces else task.created_at for task in tasks])
        return self._turn

    def in_order(self) -> Iterable[Task]:
        """Successors first, the youngest first; else by slot. Those who leave do not disturb the order."""
        if not self._sorted:
            self.tasks = {task.id: task for task in sorted(self.tasks.values(), key=_order)}
            self._sorted = True
        return self.tasks.values()

    def unaware(self, reason: str, but: Collection[str]) -> tuple[list[Task], list[Task]]:
        """Who was not told this reason, but for some ids: those with none, and those with another."""
        if self._told is None:
            self._told = {}
            _file(self._told, self.tasks.values())
        fresh: list[Task] = []
        stale: list[Task] = []
        for told, tasks in self._told.items():
            if told != reason:
                (fresh if told is None else stale).extend(
                    [one for key, one in tasks.items() if key not in but]
                )
        return fresh, stale


def _file(told: dict[str | None, dict[str, Task]], tasks: Iterable[Task]) -> None:
    for task in tasks:
        told.setdefault(reason_of(task), {})[task.id] = task


def _order(task: Task) -> tuple[int, int, str]:
    return (-task.created_at if task.replaces else 0, task.slot, task.id)


class Waiting:
    """All tasks that wait, where these networks exist; at first those of `tasks` that no node has."""

    def __init__(self, networks: attachments.Networks, tasks: Iterable[Task] = ()) -> None:
        crowds: dict[Group, Crowd] = {}
        self.networks = networks
        self.crowds = crowds
        """Tasks that need a node, by their groups..."""
        self.groups: Lines[Group] = Lines(lambda group: crowds[group].turn())
        """...and the groups to look at."""
        self.untold: dict[Group, int] = {}
        """Groups whose reason to wait is another than they were told: when they are told of it."""
        self.given: dict[str, Task] = {}
        """Tasks whose node is given, by id..."""
        self.singles: Lines[str] = Lines(lambda _: 0)
        """...and those to look at."""
        self.lacking = Lacking()
        """Tasks without their addresses."""
        self.kinds: dict[Kind, set[Group]] = {}
        """The groups of each kind."""
        self._given_on: dict[str, set[str]] = {}
        self.add(tasks)

    def __bool__(self) -> bool:
        return bool(self.crowds or self.given)

    def revise(self, changed: Pairs) -> None:
        """Take in what became of tasks."""
        assigned = TaskState.ASSIGNED
        self.remove(old for old, _ in changed if old is not None and old.status.state < assigned)
        self.add((new for _, new in changed if new is not None and new.status.state < assigned))

    def try_all(self) -> None:
        """Anybody may fit now."""
        self.groups.untried.add(self.crowds.keys())
        self.singles.untried.add(self.given.keys())

    def given_on(self, nodes: Iterable[str]) -> set[str]:
        """Ids of the waiting tasks for which one of these nodes is given."""
        if not self._given_on:
            return set()
        return {task_id for node_id in nodes for task_id in self._given_on.get(node_id, ())}

    def add(self, tasks: Iterable[Task]) -> None:
        """Tasks that no node has. Those that are not wanted do not wait for one."""
        for group, alike in groupby(tasks, group_of):
            wanted = attachments.targets(group[2], group[3], self.networks.ingress)
            ready: dict[str, Task] = {}
            for task in alike:
                if task.desired > TaskState.COMPLETE:
                    continue
                if not attachments.settled(task, wanted):
                    self.lacking.add(task)
                elif task.node_id:
                    self.given[task.id] = task
                    self.singles.renew(task.id)
                    self._given_on.setdefault(task.node_id, set()).add(task.id)
                else:
                    ready[task.id] = task
            if ready:
                self._crowd(group).put(ready)
                self.groups.renew(group)

    def _crowd(self, group: Group) -> Crowd:
        crowd = self.crowds.get(group)
        if crowd is None:
            crowd = self.crowds[group] = Crowd(group, needs_among(self.networks, *group[2:]))
            self.kinds.setdefault(crowd.kind, set()).add(group)
        return crowd

    def remove(self, tasks: Iterable[Task]) -> None:
        """They do not wait any more, or not as they were."""
        some_lack = bool(self.lacking)
        for group, alike in groupby(tasks, group_of):
            ready: list[str] = []
            for task in alike:
                if some_lack and self.lacking.remove(task):
                    continue
                if task.node_id:
                    self._remove_given(task)
                else:
                    ready.append(task.id)
            crowd = self.crowds.get(group)
            if crowd is None:
                continue
            crowd.pop(ready)
            if not crowd.tasks:
                del self.crowds[group]
                self.groups.discard(group)
                self.untold.pop(group, None)
                self.kinds[crowd.kind].discard(group)
                if not self.kinds[crowd.kind]:
                    del self.kinds[crowd.kind]
            else:  # its turn, and when it is told, depend on who they are
                self.groups.renew(group)

    def _remove_given(self, task: Task) -> None:
        if self.given.pop(task.id, None) is not None:
            self.singles.discard(task.id)
            self._given_on[task.node_id].discard(task.id)
            if not self._given_on[task.node_id]:
                del self._given_on[task.node_id]
