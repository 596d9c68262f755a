"""Per-slot state of a rolling update, maintained incrementally.

A slot is *dirty* while its task has an older template. It is *in flight* from the creation of its first new
task until one runs (and for the update delay after that), and then *done*.
"""

from collections.abc import Iterable
from dataclasses import dataclass, field
from math import inf

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Node, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.nodes import sickness
from swarmpy.plan.nodes.eligibility import is_eligible
from swarmpy.plan.nodes.status import is_active, is_usable
from swarmpy.plan.orchestrator import completion
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.moves import has_outlived_update, is_unfinished_move
from swarmpy.plan.orchestrator.restart import restart_delay
from swarmpy.plan.orchestrator.restart_policy import exited_on_its_own, may_restart, occupants
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, is_dirty, is_template_dirty
from swarmpy.state.cluster_state import ClusterState

PLACEMENT_TIMEOUT = 10 * SECOND
"""How long an update waits for a task that lost its node to be rescheduled."""


@dataclass(frozen=True, slots=True)
class UpdateProgress:
    """A snapshot of an update's progress. Times are cluster time in ns."""

    dirty: list[SlotKey]
    """Slots to update, in order: not started, failed and due for a retry, then unscheduled. The last group's
    replacements may stay pending too, which would block the others.
    """
    in_flight: int
    """Number of slots whose new task has not run yet."""
    stranded: list[int]
    """For each in-flight slot that lost its node and is pending, the time until which it blocks the
    update.
    """
    delayed: list[int]
    """For each done slot within the update delay, the time at which the delay ends."""
    failed: list[int]
    """For each slot whose new task failed while the old one kept running, the retry time."""
    last_done_at: int
    """When the last slot of this update was done, or 0 if none is."""


@dataclass(slots=True)
class UpdateIndex:
    """The time-independent update state of a service's slots, by slot key."""

    replaced: dict[SlotKey, tuple[list[Task], Task]] = field(default_factory=dict)
    """For start-first updates: the old tasks that are still live, and their running successor."""
    dirty: dict[SlotKey, int] = field(default_factory=dict)
    """Slots to update, with the earliest start time. It is in the future after a failed attempt."""
    unplaced: set[SlotKey] = field(default_factory=set)
    """Dirty slots whose task is not assigned to a node."""
    frozen: dict[SlotKey, int] = field(default_factory=dict)
    """Like `dirty`, for nodes that accept no new tasks. These only delay completion until the given time."""
    in_flight: set[SlotKey] = field(default_factory=set)
    """Slots whose new task has not run yet."""
    stranded: dict[SlotKey, int] = field(default_factory=dict)
    """In-flight slots that lost their node and are pending, and a global service's on sick nodes, with the
    time until which they block the update.
    """
    done: dict[SlotKey, int] = field(default_factory=dict)
    """Slots that this update has replaced, with the completion time."""
    failed: dict[SlotKey, Task] = field(default_factory=dict)
    """Slots whose deciding task exited by itself, with that task."""
    has_postponed: bool = False
    """Whether the last plan passed over a dirty slot because its node starts nothing, or for baselines."""

    def refresh(
        self, state: ClusterState, service: Service, slots: Iterable[tuple[SlotKey, Slot | None]]
    ) -> None:
        """Reclassify `slots`; None means that the slot is now empty."""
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
            else:  # common at the start of an update, usually with a single template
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
        """Return the progress at `now`. A done slot counts as delayed for `delay` ns."""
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
        """Count the slots that the update has replaced or still has to replace."""
        return len({*self.dirty, *self.frozen, *self.in_flight, *self.done, *self.failed})

    def _classify(self, state: ClusterState, service: Service, slot: Slot) -> None:
        node = state.nodes.get(slot.slot_key) if isinstance(slot.slot_key, str) else None
        if isinstance(slot.slot_key, str) and not is_eligible(service, node):
            return  # ineligible nodes are not updated
        attempts = update_attempts(service, slot)
        deciding = deciding_task(attempts)
        updated = attempts[0].replaces and slot.newest.spec_version == service.spec_version
        if updated and deciding is not None and _has_failed(service, deciding):
            self.failed[slot.slot_key] = deciding
        current = occupants(slot)
        if not current:
            return
        old = [task for task in current if is_dirty(service, task, state.nodes.get(task.node_id))]
        new = [task for task in current if task not in old]
        successor = _successor(old, new)
        others = [task for task in slot.live if successor is not None and task.id != successor.id]
        others = [task for task in others if not (is_unfinished_move(task) and task in new)]  # the drainer's
        if successor and others:
            self.replaced[slot.slot_key] = (others, successor)
        if old and not new:
            self._classify_outdated(state, service, slot, old)
            return
        done_at = _done_at(slot, deciding) if updated else 0  # 0: not touched by this update
        if isinstance(slot.slot_key, str) and not _accepts_tasks(node) and all(map(_cannot_run, new)):
            return  # the node was paused before the task ran; do not block the other slots
        if done_at is None or (old and successor is None):
            self._mark_in_flight(state, slot)
        elif done_at:
            self.done[slot.slot_key] = done_at

    def _classify_outdated(self, state: ClusterState, service: Service, slot: Slot, old: list[Task]) -> None:
        """Classify a slot that is occupied only by the dirty tasks `old`."""
        if len(old) > 1 and is_unfinished_move(old[-1]) and has_outlived_update(service, old[-1]):
            return  # another attempt would cancel the move
        retry_at = next_attempt_at(state, slot, service)
        if retry_at is None:  # no retry: let the other slots proceed
            self.done[slot.slot_key] = slot.newest.state_since
        elif not isinstance(slot.slot_key, str) or _accepts_tasks(state.nodes.get(slot.slot_key)):
            self.dirty[slot.slot_key] = retry_at
            if all(map(_is_unplaced, old)):
                self.unplaced.add(slot.slot_key)
        else:
            self.frozen[slot.slot_key] = retry_at

    def _mark_in_flight(self, state: ClusterState, slot: Slot) -> None:
        self.in_flight.add(slot.slot_key)
        node = state.nodes.get(slot.slot_key) if isinstance(slot.slot_key, str) else None
        if node is not None and sickness.is_sick(node):
            self.stranded[slot.slot_key] = sickness.deadline(node)
        elif _is_stranded(state, slot):
            self.stranded[slot.slot_key] = slot.newest.state_since + PLACEMENT_TIMEOUT


def build_update_index(state: ClusterState, service: Service, slots: Iterable[Slot]) -> UpdateIndex:
    """Build an index from all slots of a service."""
    index = UpdateIndex()
    index.refresh(state, service, ((slot.slot_key, slot) for slot in slots))
    return index


def update_attempts(service: Service, slot: Slot) -> list[Task]:
    """Return the slot's newest version run, starting at the first task created by the current update or, if
    there is none, at the last task that replaced an older version. The run can have earlier tasks, because an
    update repeated after a pause starts over while old tasks are still running.
    """
    run = slot.version_run(slot.newest)
    started = _update_started_at(service)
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
    """Return the task that determines the slot's update outcome and timing: the first that ran or exited by
    itself. A task that lost its node earlier gives no evidence about the new version.
    """
    return next((task for task in attempts if _has_run(task)), None)


def _has_failed(service: Service, task: Task) -> bool:
    return exited_on_its_own(task) and not completion.is_expected_exit(service, task)


def _has_run(task: Task) -> bool:
    return task.status.state == TaskState.RUNNING or bool(task.ran_for) or exited_on_its_own(task)


def _update_started_at(service: Service) -> float:
    """Return when the current update started, or infinity if it has no status yet."""
    return service.update.started_at if service.update is not None else inf


def next_attempt_at(state: ClusterState, slot: Slot, service: Service) -> int | None:
    """Return when a slot with only old tasks may be updated: 0 for now or, if this update already failed
    there, after the restart delay. Return None if the restart policy forbids a retry.
    """
    last = slot.newest
    if last.spec_version != service.spec_version or last.status.state not in TERMINAL:
        return 0
    if last.created_at < _update_started_at(service):
        return 0
    if not may_restart(slot, last):
        return None
    return last.state_since + restart_delay(state.nodes.get(last.node_id), last)


def _accepts_tasks(node: Node | None) -> bool:
    """Return whether the node accepts new tasks: it is active and its Engine reports no problem."""
    return node is not None and is_active(node) and not node.description.problem


def _is_unplaced(task: Task) -> bool:
    """Return whether the task has not been assigned yet."""
    return task.status.state < TaskState.ASSIGNED


def _cannot_run(task: Task) -> bool:
    """Return whether the task never ran and cannot run until its node accepts new tasks."""
    return _is_unplaced(task) or (task.status.state in TERMINAL and not _has_run(task))


def _is_stranded(state: ClusterState, slot: Slot) -> bool:
    """Return whether the slot is pending because its previous node is down, drained or no longer fits.
    Otherwise the update itself took the replica down, and must not proceed.
    """
    if not all(map(_is_unplaced, slot.live)):
        return False
    predecessor = next((task for task in slot.tasks if task.id == slot.newest.replaces), None)
    if predecessor is None or not predecessor.node_id:
        return False
    return is_evicted(predecessor) or not is_usable(state.nodes.get(predecessor.node_id))


def _successor(old: list[Task], new: list[Task]) -> Task | None:
    """Return the task that can take over the slot: a running new task, or else the last old task if it is
    running (its update was superseded by another).
    """
    running = [task for task in new if task.status.state == TaskState.RUNNING]
    if not running and old and not new and old[-1].status.state == TaskState.RUNNING:
        running = old[-1:]
    return running[-1] if running else None


def _done_at(slot: Slot, deciding: Task | None) -> int | None:
    """Return when a task of the current version first ran or exited by itself in the slot, or None."""
    if deciding is not None:
        return deciding.state_since - deciding.ran_for
    return None if slot.live else slot.newest.state_since  # the policy allows no restart
