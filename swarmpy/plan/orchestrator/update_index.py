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
from swarmpy.plan.nodes import is_active, is_usable
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.modes.global_ import is_eligible
from swarmpy.plan.orchestrator.restart import restart_delay
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own, may_restart, occupants
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, is_dirty, is_template_dirty
from swarmpy.state.snapshot import ClusterState

PLACEMENT_TIMEOUT = 10 * SECOND
"""For how long an update waits for room for a task that lost its node."""


@dataclass(frozen=True, slots=True)
class UpdateProgress:
    """Where the slots of a service stand at an instant. Instants in cluster time, ns."""

    dirty: list[SlotKey]
    """Not begun. After them come those who failed and may be tried again, last those whom no node has room
    for: their successors may have to wait, too, and hold up the others."""
    in_flight: int
    """How many there are whose new task has not run yet..."""
    stranded: list[int]
    """...and of those whose node is lost, and whom no other has room for: until when each holds up others."""
    delayed: list[int]
    """Done, within the Delay: when each delay ends."""
    failed: list[int]
    """The new task failed beside the old one: when each may be tried again."""
    last_done_at: int
    """When the last slot of this update was done; 0: none was."""


@dataclass(slots=True)
class UpdateIndex:
    """Where the slots of a service stand, by place, whatever the time."""

    replaced: dict[SlotKey, tuple[list[Task], Task]] = field(default_factory=dict)
    """Start-first: tasks that are still wanted, and the one that runs now instead of them."""
    dirty: dict[SlotKey, int] = field(default_factory=dict)
    """Not begun: from when on each may be renewed. Later than now is who failed beside the old task."""
    unplaced: set[SlotKey] = field(default_factory=set)
    """Those of them whose task no node has."""
    frozen: dict[SlotKey, int] = field(default_factory=dict)
    """Likewise, but on a node that takes nothing new: these only hold up others, until then."""
    in_flight: set[SlotKey] = field(default_factory=set)
    """The new task has not run yet."""
    stranded: dict[SlotKey, int] = field(default_factory=dict)
    """Those of them who lost their node and wait for room elsewhere: until when they hold up others."""
    done: dict[SlotKey, int] = field(default_factory=dict)
    """Slots that this update has renewed: since when."""
    failed: dict[SlotKey, Task] = field(default_factory=dict)
    """Slots whose first new task that was put to the test ended by itself, and that task."""

    def refresh(
        self, state: ClusterState, service: Service, slots: Iterable[tuple[SlotKey, Slot | None]]
    ) -> None:
        """Look at these slots anew; None: there is nothing in the place any more."""
        dirty_cache: dict[tuple[str, str], bool | None] = {}
        for slot_key, slot in slots:
            self._discard(slot_key)
            if slot is None or not slot.tasks:
                continue
            task = slot.newest
            if len(slot.tasks) > 1 or task.desired > TaskState.RUNNING or isinstance(slot_key, str):
                self._classify(state, service, slot)
            elif task.spec_version == service.spec_version:
                if task.replaces:
                    self._classify(state, service, slot)
            else:  # at the beginning of an update almost all are of this kind, and of one template
                key = (task.template, task.endpoint)
                if key not in dirty_cache:
                    dirty_cache[key] = is_template_dirty(service, *key)
                dirty = dirty_cache[key]
                if dirty:
                    self.dirty[slot_key] = 0
                    if _is_unplaced(task):
                        self.unplaced.add(slot_key)
                elif dirty is None:
                    self._classify(state, service, slot)

    def _discard(self, slot_key: SlotKey) -> None:
        if slot_key in self.dirty:
            del self.dirty[slot_key]
        for entries in (self.replaced, self.frozen, self.stranded, self.done, self.failed):
            if entries:
                entries.pop(slot_key, None)
        self.in_flight.discard(slot_key)
        self.unplaced.discard(slot_key)

    def progress_at(self, now: int, delay: int) -> UpdateProgress:
        """Where they stand at an instant. A slot that was renewed rests for the delay (ns)."""
        dirty = sorted(one for one, since in self.dirty.items() if since <= now)
        dirty.sort(key=self.dirty.__getitem__)
        if self.unplaced:
            dirty.sort(key=self.unplaced.__contains__)
        return UpdateProgress(
            dirty=dirty,
            in_flight=len(self.in_flight),
            stranded=list(self.stranded.values()),
            delayed=[since + delay for since in self.done.values() if since + delay > now],
            failed=[
                since for entries in (self.dirty, self.frozen) for since in entries.values() if since > now
            ],
            last_done_at=max(self.done.values(), default=0),
        )

    def count_affected(self) -> int:
        """How many slots the update has renewed, or has to."""
        return len({*self.dirty, *self.frozen, *self.in_flight, *self.done, *self.failed})

    def _classify(self, state: ClusterState, service: Service, slot: Slot) -> None:
        node = state.nodes.get(slot.slot_key) if isinstance(slot.slot_key, str) else None
        if isinstance(slot.slot_key, str) and not is_eligible(service, node):
            return  # nodes that take nothing new are left alone
        attempts = update_attempts(service, slot)
        deciding = deciding_task(attempts)
        updated = attempts[0].replaces and slot.newest.spec_version == service.spec_version
        if updated and deciding is not None and exited_on_its_own(deciding):
            self.failed[slot.slot_key] = deciding
        current = occupants(slot)
        if not current:
            return
        old = [task for task in current if is_dirty(service, task, state.nodes.get(task.node_id))]
        new = [task for task in current if task not in old]
        successor = _successor(old, new)
        others = [task for task in slot.live if successor is not None and task.id != successor.id]
        if successor and others:
            self.replaced[slot.slot_key] = (others, successor)
        if old and not new:
            retry_at = _retry_at(state, slot, service)
            if retry_at is None:  # nothing follows: the others' turn
                self.done[slot.slot_key] = slot.newest.state_since
            elif not isinstance(slot.slot_key, str) or _accepts_tasks(node):
                self.dirty[slot.slot_key] = retry_at
                if all(map(_is_unplaced, current)):
                    self.unplaced.add(slot.slot_key)
            else:
                self.frozen[slot.slot_key] = retry_at
            return
        done_at = _done_at(slot, deciding) if updated else 0  # long ago, where this update touched nothing
        if isinstance(slot.slot_key, str) and not _accepts_tasks(node) and all(map(_cannot_run, new)):
            return  # its node was paused before the task ran: no reason to hold up all the others
        if done_at is None or (old and successor is None):
            self._mark_in_flight(state, slot)
        elif done_at:
            self.done[slot.slot_key] = done_at

    def _mark_in_flight(self, state: ClusterState, slot: Slot) -> None:
        self.in_flight.add(slot.slot_key)
        if _is_stranded(state, slot):
            self.stranded[slot.slot_key] = slot.newest.state_since + PLACEMENT_TIMEOUT


def build_update_index(state: ClusterState, service: Service, slots: Iterable[Slot]) -> UpdateIndex:
    """The survey of all slots of a service."""
    index = UpdateIndex()
    index.refresh(state, service, ((slot.slot_key, slot) for slot in slots))
    return index


def update_attempts(service: Service, slot: Slot) -> list[Task]:
    """The slot's newest run, from the first task on that the present update made; if it made none, from the
    last one on that took an older version's place. There may be some of the same version before it: whoever
    asks for an update again after a pause begins it anew, beside old tasks that run."""
    run, started = slot.version_run(slot.newest), _update_started_at(service)
    versions = {task.id: task.spec_version for task in slot.tasks}
    first = 0
    for index, task in enumerate(run):
        if index and versions.get(task.replaces, task.spec_version) == task.spec_version:
            continue
        first = index
        if task.created_at >= started:
            break
    return run[first:]


def deciding_task(attempts: list[Task]) -> Task | None:
    """The task by which the slot's part in the update is judged, and paced: the first that ran, or ended by
    itself. Who lost its node before that says nothing about the new version."""
    return next((task for task in attempts if _has_run(task)), None)


def _has_run(task: Task) -> bool:
    return task.status.state == TaskState.RUNNING or bool(task.ran_for) or exited_on_its_own(task)


def _update_started_at(service: Service) -> float:
    """When the present update began; it is yet to begin where there is no word of it."""
    return service.update.started_at if service.update is not None else inf


def _retry_at(state: ClusterState, slot: Slot, service: Service) -> int | None:
    """When a slot of old tasks may be renewed: now (0), unless this update tried and failed; then the restart
    policy says whether (None: not by itself) and after which delay."""
    last = slot.newest
    if last.spec_version != service.spec_version or last.status.state not in TERMINAL:
        return 0
    if last.created_at < _update_started_at(service):
        return 0
    if not may_restart(slot, last):
        return None
    return last.state_since + restart_delay(state.nodes.get(last.node_id), last)


def _accepts_tasks(node: Node | None) -> bool:
    """Whether the node can be given a task: one that is paused, or whose Engine is away, cannot."""
    return node is not None and is_active(node) and not node.description.problem


def _is_unplaced(task: Task) -> bool:
    """Whether the task was given to no node yet."""
    return task.status.state < TaskState.ASSIGNED


def _cannot_run(task: Task) -> bool:
    """Whether the task never ran, and will not before its node takes new ones."""
    return _is_unplaced(task) or (task.status.state in TERMINAL and not _has_run(task))


def _is_stranded(state: ClusterState, slot: Slot) -> bool:
    """Whether the slot has no node because the one that it had is lost, drained or no longer fits. Else the
    update took its room, and must not go on as if that cost nothing."""
    if not all(map(_is_unplaced, slot.live)):
        return False
    predecessor = next((task for task in slot.tasks if task.id == slot.newest.replaces), None)
    if predecessor is None or not predecessor.node_id:
        return False
    return is_evicted(predecessor) or not is_usable(state.nodes.get(predecessor.node_id))


def _successor(old: list[Task], new: list[Task]) -> Task | None:
    """The task that may stay alone in its slot: a new one that runs, else the last old one if it runs (the
    update that made it was itself overtaken by another)."""
    running = [task for task in new if task.status.state == TaskState.RUNNING]
    if not running and old and not new and old[-1].status.state == TaskState.RUNNING:
        running = old[-1:]
    return running[-1] if running else None


def _done_at(slot: Slot, deciding: Task | None) -> int | None:
    """When a task of the present version first got to run or ended by itself in the slot; None: not yet."""
    if deciding is not None:
        return deciding.state_since - deciding.ran_for
    return None if slot.live else slot.newest.state_since  # by its policy nothing follows
