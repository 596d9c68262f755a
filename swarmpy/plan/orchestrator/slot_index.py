"""Per-service index of slots by status, maintained incrementally from task changes."""

from collections.abc import Collection, Iterator, Mapping, Set

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.limits import MAX_REPLICAS
from swarmpy.model.objects import Task
from swarmpy.plan.orchestrator.enforcer import is_evicted
from swarmpy.plan.orchestrator.moves import is_unfinished_move
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, build_slot
from swarmpy.plan.orchestrator.update_index import UpdateIndex
from swarmpy.plan.scheduler.placement import FAILURE_STATES
from swarmpy.plan.types import TaskChange, TaskChanges


class SlotLocations:
    """Index of a service's slots by node."""

    def __init__(self) -> None:
        self.by_node: dict[str, set[SlotKey]] = {}
        """Slots with exactly one live task, by the node that it is assigned to."""
        self.not_running: set[SlotKey] = set()
        """Slots with no live task running."""

    def update(self, slot_key: SlotKey, old: Slot | None, new: Slot | None) -> None:
        """Apply a change to one slot."""
        before = _sole_node(old)
        after = _sole_node(new)
        if before and before != after:
            self.by_node[before].discard(slot_key)
            if not self.by_node[before]:
                del self.by_node[before]
        if after and before != after:
            self.by_node.setdefault(after, set()).add(slot_key)
        is_running = new is not None and any(task.status.state == TaskState.RUNNING for task in new.live)
        set_membership(self.not_running, slot_key, new is not None and not is_running)


class SlotIndex:
    """The non-empty slots of one service. `usable_nodes` is a shared set, kept current by the caller, of the
    IDs of the nodes on which tasks may remain.
    """

    __slots__ = (
        "_filled_up_to",
        "_locations",
        "_usable_nodes",
        "broken",
        "canaries",
        "changing",
        "dirty",
        "failed",
        "filled",
        "kept",
        "preparing",
        "resumable",
        "slots",
        "unwanted",
        "update_index",
        "update_pending",
        "vacant",
        "versions",
    )  # fmt: skip

    def __init__(self, usable_nodes: Set[str]) -> None:
        self._usable_nodes = usable_nodes
        self.slots: dict[SlotKey, Slot] = {}
        """All slots, including those whose tasks are all marked for removal."""
        self.filled: set[SlotKey] = set()
        """Occupied slots (see `occupants`)."""
        self.vacant: set[SlotKey] = set()
        """Slots that have task history but no occupant."""
        self.broken: set[SlotKey] = set()
        """Slots with a live task that must be replaced."""
        self.changing: set[SlotKey] = set()
        """Slots with several live tasks, or with a move's replacement that is not running yet."""
        self.preparing: set[SlotKey] = set()
        """Slots with a task waiting for promotion (desired state READY)."""
        self.unwanted: set[SlotKey] = set()
        """Slots with a task that is no longer live."""
        self.failed: dict[str, Task] = {}
        """Failed and rejected tasks, by ID."""
        self.kept: dict[str, Task] = {}
        """Tasks that were kept after a restore, by ID."""
        self.resumable: dict[str, Task] = {}
        """Tasks that go on running if their node returns, by ID."""
        self.canaries: dict[str, Task] = {}
        """Canary tasks, by ID. They are in none of the other indexes."""
        self.versions: dict[int, int] = {}
        """Task count per spec version."""
        self.dirty: set[SlotKey] = set()
        """Slots that need reconciling."""
        self.update_index: UpdateIndex | None = None
        """Per-slot update state, kept only during an update."""
        self.update_pending: set[SlotKey] | None = None
        """Slots changed since `update_index` was refreshed; None forces a rebuild."""
        self._locations: SlotLocations | None = None
        self._filled_up_to = 0
        """All slot numbers up to this one are filled."""

    def apply(self, changed: TaskChanges) -> Collection[SlotKey]:
        """Apply task changes and return the affected slot keys."""
        changed = self._without_canaries(changed)
        added = {new.slot_key: new for old, new in changed if old is None and new is not None}
        if len(added) == len(changed) and self._try_add_new(added):
            return added
        touched: dict[SlotKey, dict[str, Task]] = {}
        for old, new in changed:
            if old is not None:
                self._count_task(old, -1)
            if new is not None:
                self._count_task(new, 1)
            task = new or old
            if task is None:
                continue
            slot_key = task.slot_key
            tasks = touched.get(slot_key)
            if tasks is None:
                slot = self.slots.get(slot_key)
                existing = (*slot.tasks, *slot.removing) if slot is not None else ()
                tasks = touched[slot_key] = {item.id: item for item in existing}
            if new is None:
                tasks.pop(task.id, None)
            else:
                tasks[task.id] = new
        for slot_key, tasks in touched.items():
            self._set_slot(slot_key, list(tasks.values()))
        return touched

    def _without_canaries(self, changed: TaskChanges) -> TaskChanges:
        others: list[TaskChange] = []
        for pair in changed:
            task = pair[1] or pair[0]
            if task is None or task.slot <= MAX_REPLICAS:  # `is_canary`, without the cost of a call
                others.append(pair)
            elif pair[1] is None:
                self.canaries.pop(task.id, None)
            else:
                self.canaries[task.id] = task
        return others

    def _try_add_new(self, added: Mapping[SlotKey, Task]) -> bool:
        """Fast path for adding one task, desired running, to each of several new slots. Return False if it
        does not apply.
        """
        running = TaskState.RUNNING
        if not self.slots.keys().isdisjoint(added) or any(
            task.desired is not running or task.status.state in TERMINAL or is_evicted(task) or task.labels
            for task in added.values()
        ):
            return False
        self.slots.update({key: Slot(key, (task,)) for key, task in added.items()})
        self.filled.update(added)
        for task in added.values():
            self.versions[task.spec_version] = self.versions.get(task.spec_version, 0) + 1
        if {task.node_id for task in added.values()} - self._usable_nodes:
            self.broken.update(key for key, task in added.items() if self._is_broken(task))
        self.dirty.update(added)
        if self.update_pending is not None:
            self.update_pending.update(added)
        if self._locations is not None:
            for slot_key in added:
                self._locations.update(slot_key, None, self.slots[slot_key])
        return True

    def recheck(self, slot_key: SlotKey) -> None:
        """Re-evaluate a slot after the node of one of its tasks changed."""
        slot = self.slots.get(slot_key)
        set_membership(self.broken, slot_key, slot is not None and any(map(self._is_broken, slot.live)))
        self.mark_dirty(slot_key)

    def _is_broken(self, task: Task) -> bool:
        node_unusable = bool(task.node_id) and task.node_id not in self._usable_nodes
        return node_unusable or task.status.state in TERMINAL or is_evicted(task)

    def _count_task(self, task: Task, delta: int) -> None:
        count = self.versions.get(task.spec_version, 0) + delta
        if count:
            self.versions[task.spec_version] = count
        else:
            del self.versions[task.spec_version]
        if task.labels and task.kept:
            if delta > 0:
                self.kept[task.id] = task
            else:
                del self.kept[task.id]
        if task.labels and task.is_resumable:
            if delta > 0:
                self.resumable[task.id] = task
            else:
                del self.resumable[task.id]
        if task.status.state in FAILURE_STATES:
            if delta > 0:
                self.failed[task.id] = task
            else:
                self.failed.pop(task.id, None)

    def _set_slot(self, slot_key: SlotKey, tasks: list[Task]) -> None:
        filled = self.filled
        filled_up_to = self._filled_up_to
        old = self.slots.get(slot_key)
        new: Slot | None = None
        if len(tasks) == 1 and tasks[0].desired == TaskState.RUNNING and not tasks[0].labels:  # common case
            [task] = tasks
            new = self.slots[slot_key] = Slot(slot_key, (task,))
            filled.add(slot_key)
            for slot_keys in (self.vacant, self.changing, self.preparing, self.unwanted):
                if slot_keys:
                    slot_keys.discard(slot_key)
            if self._is_broken(task):
                self.broken.add(slot_key)
            elif self.broken:
                self.broken.discard(slot_key)
        elif tasks:
            new = self.slots[slot_key] = build_slot(slot_key, tasks)
            live = new.live
            is_filled = bool(live or (new.tasks and occupants(new)))
            set_membership(filled, slot_key, is_filled)
            set_membership(self.vacant, slot_key, bool(new.tasks) and not is_filled)
            set_membership(self.broken, slot_key, any(map(self._is_broken, live)))
            set_membership(self.changing, slot_key, len(live) > 1 or any(map(is_unfinished_move, live)))
            set_membership(self.preparing, slot_key, any(task.desired == TaskState.READY for task in live))
            set_membership(self.unwanted, slot_key, len(live) < len(tasks))
        else:
            self.slots.pop(slot_key, None)
            for slot_keys in (filled, self.vacant, self.broken, self.changing, self.preparing, self.unwanted):
                slot_keys.discard(slot_key)
        if self._locations is not None:
            self._locations.update(slot_key, old, new)
        if isinstance(slot_key, int) and slot_key <= filled_up_to and slot_key not in filled:
            self._filled_up_to = slot_key - 1
        self.mark_dirty(slot_key)

    def locations(self) -> SlotLocations:
        """Return the index by node, which is then maintained until `drop_locations`."""
        if self._locations is None:
            self._locations = locations = SlotLocations()
            for slot_key, slot in self.slots.items():
                tasks = slot.tasks
                if len(tasks) != 1 or tasks[0].desired != TaskState.RUNNING or not tasks[0].node_id:
                    locations.update(slot_key, None, slot)
                    continue
                [task] = tasks  # common case
                locations.by_node.setdefault(task.node_id, set()).add(slot_key)
                if task.status.state != TaskState.RUNNING:
                    locations.not_running.add(slot_key)
        return self._locations

    def drop_locations(self) -> None:
        """Stop maintaining the index by node."""
        self._locations = None

    def mark_dirty(self, slot_key: SlotKey) -> None:
        """Mark a slot for reconciliation."""
        self.dirty.add(slot_key)
        if self.update_pending is not None:
            self.update_pending.add(slot_key)

    def mark_all_dirty(self) -> None:
        """Mark all slots for reconciliation."""
        self.dirty.update(self.slots)
        if self.update_pending is not None:
            self.update_pending.update(self.slots)

    def free_slots(self) -> Iterator[int]:
        """Yield free slot numbers in ascending order."""
        while self._filled_up_to + 1 in self.filled:
            self._filled_up_to += 1
        number = self._filled_up_to
        while True:
            number += 1
            if number not in self.filled:
                yield number


def _sole_node(slot: Slot | None) -> str:
    """Return the node ID of the slot's only live task, or "" unless there is exactly one."""
    if slot is None:
        return ""
    live = slot.live
    return live[0].node_id if len(live) == 1 else ""


def set_membership[P](members: set[P], item: P, is_member: bool) -> None:
    """Add `item` to `members` or remove it, according to `is_member`."""
    if is_member:
        members.add(item)
    else:
        members.discard(item)
