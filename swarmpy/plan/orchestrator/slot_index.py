"""Rosters: the slots of one service, kept up to date by the tasks that changed.

What belongs here: which slots there are, what is so of each by its own tasks alone, and which of them are to
be looked at. What does not: what to do about them (replicas, restart, rollout, promotion, reap).
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Set
from typing import TypeVar

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Task
from swarmpy.plan.orchestrator.enforcer import is_enforced
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, slot_of
from swarmpy.plan.orchestrator.update_index import Survey
from swarmpy.plan.scheduler.placement import FAILURES
from swarmpy.plan.types import Pairs

P = TypeVar("P")


class Homes:
    """Where the tasks of a service are."""

    def __init__(self) -> None:
        self.nodes: dict[str, set[SlotKey]] = {}
        """Places with but one wanted task, which has a node: by that node."""
        self.idle: set[SlotKey] = set()
        """Places without a wanted task that runs."""

    def move(self, place: SlotKey, old: Slot | None, new: Slot | None) -> None:
        """Take in what became of a slot."""
        before, after = _home(old), _home(new)
        if before and before != after:
            self.nodes[before].discard(place)
            if not self.nodes[before]:
                del self.nodes[before]
        if after and before != after:
            self.nodes.setdefault(after, set()).add(place)
        runs = new is not None and any(task.status.state == TaskState.RUNNING for task in new.live)
        put(self.idle, place, new is not None and not runs)


class Roster:
    """The slots of one service; places without any task have none. `usable`: ids of the nodes on which tasks
    may stay, as they are at present: shared with whoever keeps them so."""

    __slots__ = (
        "_homes", "_low", "_usable", "broken", "failed", "filled", "preparing", "restless",
        "slots", "survey", "unsurveyed", "unwanted", "vacant", "versions",
    )  # fmt: skip

    def __init__(self, usable: Set[str]) -> None:
        self._usable = usable
        self.slots: dict[SlotKey, Slot] = {}
        """Also those whose tasks are all to be removed."""
        self.filled: set[SlotKey] = set()
        """Places that something fills (policy.occupants)."""
        self.vacant: set[SlotKey] = set()
        """Places with tasks that do not fill them."""
        self.broken: set[SlotKey] = set()
        """Places with a wanted task that cannot go on where it is (plan/orchestrator/restart.py)."""
        self.preparing: set[SlotKey] = set()
        """Places with a task that may start later (desired READY)."""
        self.unwanted: set[SlotKey] = set()
        """Places with a task that is not wanted."""
        self.failed: dict[str, Task] = {}
        """Tasks that failed or were rejected."""
        self.versions: dict[int, int] = {}
        """How many tasks there are of each spec version."""
        self.restless: set[SlotKey] = set()
        """Places to look at."""
        self.survey: Survey | None = None
        """Where the slots stand in an update, kept while there is one..."""
        self.unsurveyed: set[SlotKey] | None = None
        """...and the places that changed since they were surveyed; None: it is to begin anew."""
        self._homes: Homes | None = None
        self._low = 0
        """All numbers up to this one are filled."""

    def revise(self, changed: Pairs) -> Collection[SlotKey]:
        """Take in what became of tasks. Returns their places."""
        fresh = {new.place: new for old, new in changed if old is None and new is not None}
        if len(fresh) == len(changed) and self._found(fresh):
            return fresh
        touched: dict[SlotKey, dict[str, Task]] = {}
        for old, new in changed:
            if old is not None:
                self._count(old, -1)
            if new is not None:
                self._count(new, 1)
            task = new or old
            if task is None:
                continue
            place = task.place
            tasks = touched.get(place)
            if tasks is None:
                slot = self.slots.get(place)
                held = (*slot.tasks, *slot.leaving) if slot is not None else ()
                tasks = touched[place] = {one.id: one for one in held}
            if new is None:
                tasks.pop(task.id, None)
            else:
                tasks[task.id] = new
        for place, tasks in touched.items():
            self._set(place, list(tasks.values()))
        return touched

    def _found(self, fresh: Mapping[SlotKey, Task]) -> bool:
        """The usual case, at once: places where nothing was have one task each, and it is to run. False: they
        are others."""
        running = TaskState.RUNNING
        if not self.slots.keys().isdisjoint(fresh) or any(
            task.desired is not running or task.status.state in TERMINAL or is_enforced(task)
            for task in fresh.values()
        ):
            return False
        self.slots.update({place: Slot(place, (task,)) for place, task in fresh.items()})
        self.filled.update(fresh)
        for task in fresh.values():
            self.versions[task.spec_version] = self.versions.get(task.spec_version, 0) + 1
        if {task.node_id for task in fresh.values()} - self._usable:
            self.broken.update(place for place, task in fresh.items() if self._is_broken(task))
        self.restless.update(fresh)
        if self.unsurveyed is not None:
            self.unsurveyed.update(fresh)
        if self._homes is not None:
            for place in fresh:
                self._homes.move(place, None, self.slots[place])
        return True

    def recheck(self, place: SlotKey) -> None:
        """The node of a task of the place changed."""
        slot = self.slots.get(place)
        put(self.broken, place, slot is not None and any(map(self._is_broken, slot.live)))
        self.stir(place)

    def _is_broken(self, task: Task) -> bool:
        lost = bool(task.node_id) and task.node_id not in self._usable
        return lost or task.status.state in TERMINAL or is_enforced(task)

    def _count(self, task: Task, number: int) -> None:
        count = self.versions.get(task.spec_version, 0) + number
        if count:
            self.versions[task.spec_version] = count
        else:
            del self.versions[task.spec_version]
        if task.status.state in FAILURES:
            if number > 0:
                self.failed[task.id] = task
            else:
                self.failed.pop(task.id, None)

    def _set(self, place: SlotKey, tasks: list[Task]) -> None:
        filled, low = self.filled, self._low
        old = self.slots.get(place)
        new: Slot | None = None
        if len(tasks) == 1 and tasks[0].desired == TaskState.RUNNING:  # as almost all are
            [task] = tasks
            new = self.slots[place] = Slot(place, (task,))
            filled.add(place)
            for places in (self.vacant, self.preparing, self.unwanted):
                if places:
                    places.discard(place)
            if self._is_broken(task):
                self.broken.add(place)
            elif self.broken:
                self.broken.discard(place)
        elif tasks:
            new = self.slots[place] = slot_of(place, tasks)
            live = new.live
            held = bool(live or (new.tasks and occupants(new)))
            put(filled, place, held)
            put(self.vacant, place, bool(new.tasks) and not held)
            put(self.broken, place, any(map(self._is_broken, live)))
            put(self.preparing, place, any(task.desired == TaskState.READY for task in live))
            put(self.unwanted, place, len(live) < len(tasks))
        else:
            self.slots.pop(place, None)
            for places in (filled, self.vacant, self.broken, self.preparing, self.unwanted):
                places.discard(place)
        if self._homes is not None:
            self._homes.move(place, old, new)
        if isinstance(place, int) and place <= low and place not in filled:
            self._low = place - 1
        self.stir(place)

    def homes(self) -> Homes:
        """Where the tasks are. Kept up to date until `forget_homes`."""
        if self._homes is None:
            self._homes = homes = Homes()
            for place, slot in self.slots.items():
                tasks = slot.tasks
                if len(tasks) != 1 or tasks[0].desired != TaskState.RUNNING or not tasks[0].node_id:
                    homes.move(place, None, slot)
                    continue
                [task] = tasks  # as almost all are
                homes.nodes.setdefault(task.node_id, set()).add(place)
                if task.status.state != TaskState.RUNNING:
                    homes.idle.add(place)
        return self._homes

    def forget_homes(self) -> None:
        """Nobody is going to ask for `homes` for a while."""
        self._homes = None

    def stir(self, place: SlotKey) -> None:
        """Look at the place again."""
        self.restless.add(place)
        if self.unsurveyed is not None:
            self.unsurveyed.add(place)

    def stir_all(self) -> None:
        """Look at all places again."""
        self.restless.update(self.slots)
        if self.unsurveyed is not None:
            self.unsurveyed.update(self.slots)

    def free(self) -> Iterator[int]:
        """The numbers of free slots, from the lowest."""
        while self._low + 1 in self.filled:
            self._low += 1
        number = self._low
        while True:
            number += 1
            if number not in self.filled:
                yield number


def _home(slot: Slot | None) -> str:
    """The node of the only wanted task, "" where there is no such."""
    if slot is None:
        return ""
    live = slot.live
    return live[0].node_id if len(live) == 1 else ""


def put(members: set[P], one: P, member: bool) -> None:
    """Make it a member of the set, or none."""
    if member:
        members.add(one)
    else:
        members.discard(one)
