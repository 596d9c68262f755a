"""Slots: the tasks of a service by the place they fill, and the ways in which a task is made and ended.

A slot is a number for replicated services and a node for global ones; its tasks are a history of which at
most one should run. What belongs here: reading that history, making and retiring a task.
What does not: when to do so (replicas, global_, restart, rollout), where it runs (placement).
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from functools import lru_cache
from operator import attrgetter

import msgspec

from swarmpy.model import ids
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Node, Service, Task, TaskStatus
from swarmpy.model.specs import compact_json, endpoint_view, template_view
from swarmpy.plan.nodes import is_reachable
from swarmpy.plan.scheduler import constraints
from swarmpy.state.snapshot import ClusterState

MESSAGE_CREATED = "created"
MESSAGE_SHUTDOWN = "shutdown"
TASK_SPEC_FIELDS = ("TaskTemplate", "EndpointSpec")
"""What of a service's spec its tasks are made from."""

SlotKey = int | str
"""A slot number, or a node id for global services."""


class Slot(msgspec.Struct, frozen=True, gc=False):
    """The tasks of one place, oldest first; those that are to be removed are kept apart, in `leaving`."""

    slot_key: SlotKey
    tasks: tuple[Task, ...]
    removing: tuple[Task, ...] = ()

    @property
    def live(self) -> list[Task]:
        """Tasks that are still wanted."""
        return [task for task in self.tasks if task.desired <= TaskState.RUNNING]

    @property
    def newest(self) -> Task:
        """The task made last."""
        return self.tasks[-1]

    def version_run(self, task: Task) -> list[Task]:
        """The run of tasks of one spec version that the task belongs to, oldest first. A rollback takes up an
        old version again: its tasks of long ago are another run, but who outlived the update between is of
        the same as those that replaced it."""
        index = next(slot_key for slot_key, one in enumerate(self.tasks) if one.id == task.id)
        first = last = index
        while first > 0 and self.tasks[first - 1].spec_version == task.spec_version:
            first -= 1
        while last + 1 < len(self.tasks) and self.tasks[last + 1].spec_version == task.spec_version:
            last += 1
        run = list(self.tasks[first : last + 1])
        for item in self.tasks[:first]:
            if item.id == run[0].replaces and item.spec_version == task.spec_version:
                return [*self.version_run(item), *run]
        return run


def service_slots(state: ClusterState, service: Service) -> list[Slot]:
    """The service's slots, by place."""
    by_slot: dict[SlotKey, list[Task]] = {}
    for task in (state.task_map_of(service.id) or {}).values():
        by_slot.setdefault(task.slot_key, []).append(task)
    # All places of a service are of one kind, so they compare.
    slots = (build_slot(slot_key, by_slot[slot_key]) for slot_key in sorted(by_slot))
    return [slot for slot in slots if slot.tasks]


def build_slot(slot_key: SlotKey, tasks: list[Task]) -> Slot:
    """The slot that the tasks make."""
    if len(tasks) == 1:
        [task] = tasks
        return Slot(slot_key, (task,)) if task.desired < TaskState.REMOVE else Slot(slot_key, (), (task,))
    tasks = sorted(tasks, key=attrgetter("created_at", "id"))
    retained = [task for task in tasks if task.desired < TaskState.REMOVE]
    if len(retained) == len(tasks):
        return Slot(slot_key, tuple(retained))
    return Slot(slot_key, tuple(retained), tuple(task for task in tasks if task.desired >= TaskState.REMOVE))


def is_stopped(cluster_state: ClusterState, task: Task) -> bool:
    """Whether nothing runs of the task any more, or its node cannot be asked."""
    state = task.status.state
    return (
        state in TERMINAL
        or state < TaskState.ASSIGNED
        or not is_reachable(cluster_state.nodes.get(task.node_id))
    )


@lru_cache(maxsize=20_000)
def spec_parts(spec: str) -> tuple[str, str]:
    """The texts of a service spec's TaskTemplate and EndpointSpec, unknown fields included."""
    try:
        raw = msgspec.json.decode(spec or "{}")
        template, endpoint = (msgspec.json.encode(raw.get(part) or {}) for part in TASK_SPEC_FIELDS)
    except msgspec.MsgspecError:  # no JSON to be strict, such as NaN, that Python's own codec lets pass
        raw = json.loads(spec)
        return compact_json(raw.get(TASK_SPEC_FIELDS[0]) or {}), compact_json(
            raw.get(TASK_SPEC_FIELDS[1]) or {}
        )
    return template.decode(), endpoint.decode()


def new_task(
    now: int, state: ClusterState, service: Service, target: SlotKey | Slot, *, origin: str,
    desired: TaskState = TaskState.RUNNING, replaces: str = "", not_before: int = 0,
) -> Task:  # fmt: skip
    """A fresh task of the service's present spec for a place, or for a slot that had tasks already.

    Its id follows from where and when it is made and by which planner (`why`), so no two tasks share one.
    It is younger than all tasks of its slot, also when all happens within one instant.
    """
    slot_key, newest_at = (
        (target.slot_key, target.newest.created_at) if isinstance(target, Slot) else (target, now - 1)
    )
    template, endpoint = spec_parts(service.spec)
    job = service.view.mode.api_name if service.view.is_job else ""
    task_id, count = "", 0
    while not task_id or task_id in state.tasks:
        task_id = ids.derive_id(service.id, slot_key, state.version, now, origin, count)
        count += 1
    return Task(
        id=task_id, service_id=service.id, service_name=service.name,
        slot=_slot_number(job, slot_key), job=job, node_id=slot_key if isinstance(slot_key, str) else "",
        template=template, endpoint=endpoint, spec_version=service.spec_version, auth=service.auth,
        desired=desired, status=TaskStatus(state=TaskState.NEW, at=now, message=MESSAGE_CREATED),
        state_since=now, not_before=not_before, replaces=replaces,
        created_at=max(now, newest_at + 1),
    )  # fmt: skip


def _slot_number(job: str, slot_key: SlotKey) -> int:
    """The inverse of Task.place."""
    return slot_key - bool(job) if isinstance(slot_key, int) else 0


def new_tasks(
    now: int, state: ClusterState, service: Service, numbers: Sequence[int], *, origin: str
) -> list[Task]:
    """Fresh tasks for slots that never had one, as `new_task` makes them: they differ in id and slot only."""
    if not numbers:
        return []
    first, *rest = numbers
    prototype = new_task(now, state, service, first, origin=origin)
    if not rest:
        return [prototype]
    task_ids = ids.derive_ids(len(rest), service.id, state.version, now, origin)
    others = zip(task_ids, rest, strict=True)
    return [
        prototype,
        *(
            msgspec.structs.replace(prototype, id=task_id, slot=_slot_number(prototype.job, number))
            for task_id, number in others
        ),
    ]


def with_state(task: Task, now: int, state: TaskState, message: str, err: str = "") -> Task:
    """The task in an observed state that a manager sets."""
    status = msgspec.structs.replace(task.status, state=state, at=now, message=message, err=err)
    ran_for = max(0, now - task.state_since) if task.status.state == TaskState.RUNNING else task.ran_for
    return msgspec.structs.replace(task, status=status, state_since=now, ran_for=ran_for)


def retire(task: Task, now: int, desired: TaskState = TaskState.SHUTDOWN) -> Task:
    """The task, no longer wanted; one that no node was ever told of has thereby ended."""
    retired = msgspec.structs.replace(task, desired=max(task.desired, desired))
    if task.status.state < TaskState.ASSIGNED:
        retired = with_state(retired, now, TaskState.SHUTDOWN, MESSAGE_SHUTDOWN, task.status.err)
    return retired


def is_dirty(service: Service, task: Task, node: Node | None) -> bool:
    """Whether the task runs something else than the service's present spec asks for.

    Only the template and the endpoint count. A change of placement alone makes nothing dirty while the
    task's node still satisfies the constraints.
    """
    if task.spec_version == service.spec_version:
        return False
    if task.job:
        return True
    dirty = is_template_dirty(service, task.template, task.endpoint)
    if dirty is None:
        return node is None or not constraints.node_matches(
            service.view.task_template.placement.constraints, node
        )
    return dirty


def is_template_dirty(service: Service, template: str, endpoint: str) -> bool | None:
    """`is_dirty` of a task of an older version with that template and endpoint; None: its node decides."""
    spec_template, spec_endpoint = spec_parts(service.spec)
    same, same_but_placement = _compare_templates(template, spec_template)
    if endpoint_view(endpoint) != endpoint_view(spec_endpoint):
        return True
    if same:
        return False
    return None if same_but_placement else True


@lru_cache(maxsize=20_000)
def _compare_templates(old: str, new: str) -> tuple[bool, bool]:
    """Whether two templates are equal, and whether they are but for their placement. Clients write the same
    in many ways: Go's leave away what is empty, others send it. What counts is what a task is made from."""
    if old == new:
        return True, True
    before, after = template_view(old), template_view(new)
    return before == after, msgspec.structs.replace(before, placement=after.placement) == after
