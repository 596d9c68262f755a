"""The survey: where each slot of a service stands in an update, kept up to date by the slots that changed.

A slot is *dirty* while its task runs an older template; *in flight* from the birth of its first task of the
new version until one runs (and for the Delay after); then it is done. What belongs here: that judgement.
What does not: how many may be in flight, and what is done with them (update.py).
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes import is_active, usable
from swarmpy.plan.orchestrator.enforcer import is_enforced
from swarmpy.plan.orchestrator.modes.global_ import wants
from swarmpy.plan.orchestrator.restart import restart_delay
from swarmpy.plan.orchestrator.restart_policy import ended_itself, may_restart, occupants
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, dirtiness, is_dirty
from swarmpy.state.snapshot import Snapshot

FOR_ROOM = 10 * SECOND
"""For how long an update waits for room for a task that lost its node."""


@dataclass(frozen=True, slots=True)
class Progress:
    """Where the slots of a service stand at an instant. Instants in cluster time, ns."""

    dirty: list[SlotKey]
    """Not begun. After them come those who failed and may be tried again, last those whom no node has room
    for: their successors may have to wait, too, and hold up the others."""
    flying: int
    """How many there are whose new task has not run yet..."""
    stranded: list[int]
    """...and of those whose node is lost, and whom no other has room for: until when each holds up others."""
    resting: list[int]
    """Done, within the Delay: when each delay ends."""
    failed: list[int]
    """The new task failed beside the old one: when each may be tried again."""
    latest: int
    """When the last slot of this update was done; 0: none was."""


@dataclass(slots=True)
class Survey:
    """Where the slots of a service stand, by place, whatever the time."""

    replaced: dict[SlotKey, tuple[list[Task], Task]] = field(default_factory=dict)
    """Start-first: tasks that are still wanted, and the one that runs now instead of them."""
    dirty: dict[SlotKey, int] = field(default_factory=dict)
    """Not begun: from when on each may be renewed. Later than now is who failed beside the old task."""
    homeless: set[SlotKey] = field(default_factory=set)
    """Those of them whose task no node has."""
    frozen: dict[SlotKey, int] = field(default_factory=dict)
    """Likewise, but on a node that takes nothing new: these only hold up others, until then."""
    flying: set[SlotKey] = field(default_factory=set)
    """The new task has not run yet."""
    stranded: dict[SlotKey, int] = field(default_factory=dict)
    """Those of them who lost their node and wait for room elsewhere: until when they hold up others."""
    done: dict[SlotKey, int] = field(default_factory=dict)
    """Slots that this update has renewed: since when."""
    failed: dict[SlotKey, Task] = field(default_factory=dict)
    """Slots whose first new task that was put to the test ended by itself, and that task."""

    def revise(self, world: Snapshot, service: Service, slots: Iterable[tuple[SlotKey, Slot | None]]) -> None:
        """Look at these slots anew; None: there is nothing in the place any more."""
        judged: dict[tuple[str, str], bool | None] = {}
        for place, slot in slots:
            self._forget(place)
            if slot is None or not slot.tasks:
                continue
            task = slot.newest
            if len(slot.tasks) > 1 or task.desired > TaskState.RUNNING or isinstance(place, str):
                self._look(world, service, slot)
            elif task.spec_version == service.spec_version:
                if task.replaces:
                    self._look(world, service, slot)
            else:  # at the beginning of an update almost all are of this kind, and of one template
                key = (task.template, task.endpoint)
                if key not in judged:
                    judged[key] = dirtiness(service, *key)
                dirty = judged[key]
                if dirty:
                    self.dirty[place] = 0
                    if _is_unplaced(task):
                        self.homeless.add(place)
                elif dirty is None:
                    self._look(world, service, slot)

    def _forget(self, place: SlotKey) -> None:
        if place in self.dirty:
            del self.dirty[place]
        for held in (self.replaced, self.frozen, self.stranded, self.done, self.failed):
            if held:
                held.pop(place, None)
        self.flying.discard(place)
        self.homeless.discard(place)

    def at(self, now: int, delay: int) -> Progress:
        """Where they stand at an instant. A slot that was renewed rests for the delay (ns)."""
        dirty = sorted(one for one, since in self.dirty.items() if since <= now)
        dirty.sort(key=self.dirty.__getitem__)
        if self.homeless:
            dirty.sort(key=self.homeless.__contains__)
        return Progress(
            dirty=dirty,
            flying=len(self.flying),
            stranded=list(self.stranded.values()),
            resting=[since + delay for since in self.done.values() if since + delay > now],
            failed=[since for held in (self.dirty, self.frozen) for since in held.values() if since > now],
            latest=max(self.done.values(), default=0),
        )

    def concerned(self) -> int:
        """How many slots the update has renewed, or has to."""
        return len({*self.dirty, *self.frozen, *self.flying, *self.done, *self.failed})

    def _look(self, world: Snapshot, service: Service, slot: Slot) -> None:
        node = world.nodes.get(slot.place) if isinstance(slot.place, str) else None
        if isinstance(slot.place, str) and not wants(service, node):
            return  # nodes that take nothing new are left alone
        attempts = attempts_of_update(service, slot)
        judged = judged_by(attempts)
        renewed = attempts[0].replaces and slot.newest.spec_version == service.spec_version
        if renewed and judged is not None and ended_itself(judged):
            self.failed[slot.place] = judged
        held = occupants(slot)
        if not held:
            return
        old = [task for task in held if is_dirty(service, task, world.nodes.get(task.node_id))]
        new = [task for task in held if task not in old]
        runs = _successor(old, new)
        others = [task for task in slot.live if runs is not None and task.id != runs.id]
        if runs and others:
            self.replaced[slot.place] = (others, runs)
        if old and not new:
            again = _again_at(world, slot, service)
            if again is None:  # nothing follows: the others' turn
                self.done[slot.place] = slot.newest.state_since
            elif not isinstance(slot.place, str) or _takes_new(node):
                self.dirty[slot.place] = again
                if all(map(_is_unplaced, held)):
                    self.homeless.add(slot.place)
            else:
                self.frozen[slot.place] = again
            return
        done_at = _done_at(slot, judged) if renewed else 0  # long ago, where this update touched nothing
        if isinstance(slot.place, str) and not _takes_new(node) and all(map(_cannot_run, new)):
            return  # its node was paused before the task ran: no reason to hold up all the others
        if done_at is None or (old and runs is None):
            self._fly(world, slot)
        elif done_at:
            self.done[slot.place] = done_at

    def _fly(self, world: Snapshot, slot: Slot) -> None:
        self.flying.add(slot.place)
        if _is_stranded(world, slot):
            self.stranded[slot.place] = slot.newest.state_since + FOR_ROOM


def surveyed(world: Snapshot, service: Service, slots: Iterable[Slot]) -> Survey:
    """The survey of all slots of a service."""
    survey = Survey()
    survey.revise(world, service, ((slot.place, slot) for slot in slots))
    return survey


def attempts_of_update(service: Service, slot: Slot) -> list[Task]:
    """The slot's newest run, from the first task on that the present update made; if it made none, from the
    last one on that took an older version's place. There may be some of the same version before it: whoever
    asks for an update again after a pause begins it anew, beside old tasks that run."""
    run, began = slot.run_of(slot.newest), _began(service)
    versions = {task.id: task.spec_version for task in slot.tasks}
    first = 0
    for place, task in enumerate(run):
        if place and versions.get(task.replaces, task.spec_version) == task.spec_version:
            continue
        first = place
        if task.created_at >= began:
            break
    return run[first:]


def judged_by(attempts: list[Task]) -> Task | None:
    """The task by which the slot's part in the update is judged, and paced: the first that ran, or ended by
    itself. Who lost its node before that says nothing about the new version."""
    return next((task for task in attempts if _was_tried(task)), None)


def _was_tried(task: Task) -> bool:
    return task.status.state == TaskState.RUNNING or bool(task.ran_for) or ended_itself(task)


def _began(service: Service) -> float:
    """When the present update began; it is yet to begin where there is no word of it."""
    return service.update.started_at if service.update is not None else inf


def _again_at(world: Snapshot, slot: Slot, service: Service) -> int | None:
    """When a slot of old tasks may be renewed: now (0), unless this update tried and failed; then the restart
    policy says whether (None: not by itself) and after which delay."""
    last = slot.newest
    if last.spec_version != service.spec_version or last.status.state not in TERMINAL:
        return 0
    if last.created_at < _began(service):
        return 0
    if not may_restart(slot, last):
        return None
    return last.state_since + restart_delay(world.nodes.get(last.node_id), last)


def _takes_new(node: Node | None) -> bool:
    """Whether the node can be given a task: one that is paused, or whose Engine is away, cannot."""
    return node is not None and is_active(node) and not node.description.trouble


def _is_unplaced(task: Task) -> bool:
    """Whether the task was given to no node yet."""
    return task.status.state < TaskState.ASSIGNED


def _cannot_run(task: Task) -> bool:
    """Whether the task never ran, and will not before its node takes new ones."""
    return _is_unplaced(task) or (task.status.state in TERMINAL and not _was_tried(task))


def _is_stranded(world: Snapshot, slot: Slot) -> bool:
    """Whether the slot has no node because the one that it had is lost, drained or no longer fits. Else the
    update took its room, and must not go on as if that cost nothing."""
    if not all(map(_is_unplaced, slot.live)):
        return False
    before = next((task for task in slot.tasks if task.id == slot.newest.replaces), None)
    if before is None or not before.node_id:
        return False
    return is_enforced(before) or not usable(world.nodes.get(before.node_id))


def _successor(old: list[Task], new: list[Task]) -> Task | None:
    """The task that may stay alone in its slot: a new one that runs, else the last old one if it runs (the
    update that made it was itself overtaken by another)."""
    runs = [task for task in new if task.status.state == TaskState.RUNNING]
    if not runs and old and not new and old[-1].status.state == TaskState.RUNNING:
        runs = old[-1:]
    return runs[-1] if runs else None


def _done_at(slot: Slot, judged: Task | None) -> int | None:
    """When a task of the present version first got to run or ended by itself in the slot; None: not yet."""
    if judged is not None:
        return judged.state_since - judged.ran_for
    return None if slot.live else slot.newest.state_since  # by its policy nothing follows
