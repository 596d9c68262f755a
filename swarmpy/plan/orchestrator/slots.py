"""Slots, and helpers to create, retire and compare tasks.

A slot is identified by a number for replicated services and by a node for global ones. Its tasks form a
history, of which at most one should be running.
"""

import json
from collections.abc import Sequence
from functools import lru_cache
from operator import attrgetter

import msgspec

from swarmpy.model import decoding, ids
from swarmpy.model.labels import FORWARD_AUTH_LABEL, ROUTES_LABEL
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import RUN_ACTIVE, Node, Service, Task, TaskHealth, TaskStatus
from swarmpy.model.specs import compact_json, endpoint_view, service_view, template_view
from swarmpy.model.text_cache import text_cache
from swarmpy.plan import constraints
from swarmpy.plan.levels import gate_is_open
from swarmpy.plan.lookup.namespaces import sharers_of
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.orchestrator import in_place
from swarmpy.plan.volumes import anonymous, borrowed, kept, kept_folders
from swarmpy.state.cluster_state import ClusterState

MESSAGE_CREATED = "created"
MESSAGE_SHUTDOWN = "shutdown"
TASK_SPEC_FIELDS = ("TaskTemplate", "EndpointSpec")
"""The service spec fields that tasks are created from."""

SlotKey = int | str
"""A slot number, or a node ID for global services."""


class Slot(msgspec.Struct, frozen=True, gc=False):
    """The tasks of one slot, oldest first. Tasks marked for removal are kept separately, in `removing`."""

    slot_key: SlotKey
    tasks: tuple[Task, ...]
    removing: tuple[Task, ...] = ()

    @property
    def live(self) -> list[Task]:
        """Tasks whose desired state is RUNNING or earlier."""
        return [task for task in self.tasks if task.desired <= TaskState.RUNNING]

    @property
    def kept(self) -> list[Task]:
        """Tasks that are not live, but serve until `handover` releases them."""
        return [task for task in (*self.tasks, *self.removing) if task.kept]

    @property
    def newest(self) -> Task:
        """The most recently created task."""
        return self.tasks[-1]

    def version_run(self, task: Task) -> list[Task]:
        """Return the consecutive tasks that share `task`'s spec version, oldest first.

        After a rollback, earlier tasks of the reused version form a separate run, unless one of them survived
        the intervening update and was replaced by this run.
        """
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
    """Return the service's slots, sorted by key. Those of canary tasks are left out."""
    by_slot: dict[SlotKey, list[Task]] = {}
    for task in (state.task_map_of(service.id) or {}).values():
        if not task.is_canary:
            by_slot.setdefault(task.slot_key, []).append(task)
    # All slot keys of a service have the same type, so they are comparable.
    slots = (build_slot(slot_key, by_slot[slot_key]) for slot_key in sorted(by_slot))
    return [slot for slot in slots if slot.tasks]


def build_slot(slot_key: SlotKey, tasks: list[Task]) -> Slot:
    """Build a slot from its tasks."""
    if len(tasks) == 1:
        [task] = tasks
        return Slot(slot_key, (task,)) if task.desired < TaskState.REMOVE else Slot(slot_key, (), (task,))
    tasks = sorted(tasks, key=attrgetter("created_at", "id"))
    retained = [task for task in tasks if task.desired < TaskState.REMOVE]
    if len(retained) == len(tasks):
        return Slot(slot_key, tuple(retained))
    return Slot(slot_key, tuple(retained), tuple(task for task in tasks if task.desired >= TaskState.REMOVE))


def is_stopped(cluster_state: ClusterState, task: Task) -> bool:
    """Return whether the task has terminated, was never assigned, is fenced, or is on an unreachable node."""
    state = task.status.state
    return (
        state in TERMINAL
        or state < TaskState.ASSIGNED
        or task.is_fenced
        or not is_reachable(cluster_state.nodes.get(task.node_id))
    )


@text_cache
def spec_parts(spec: str) -> tuple[str, str]:
    """Return the JSON of the template and the endpoint of a service's tasks, including unknown fields."""
    template, endpoint = _stored_parts(spec)
    if (ROUTES_LABEL in spec or FORWARD_AUTH_LABEL in spec) and service_view(spec).is_proxied:
        ports = sorted({route.port for route in service_view(spec).routes if not route.redirect})
        endpoint = compact_json(json.loads(endpoint) | {"Routed": True, "RoutePorts": ports})
    return template, endpoint


def changes_endpoint(old_spec: str, new_spec: str) -> bool:
    """Return whether a service's tasks are replaced because of the new spec's ports or routes."""
    old, new = (endpoint_view(spec_parts(spec)[1]) for spec in (old_spec, new_spec))
    return old.is_outdated_by(new)


def _stored_parts(spec: str) -> tuple[str, str]:
    try:
        raw = decoding.from_json(spec or "{}")
        template, endpoint = (msgspec.json.encode(raw.get(part) or {}) for part in TASK_SPEC_FIELDS)
    except msgspec.MsgspecError:  # non-standard JSON, such as NaN, that only the stdlib accepts
        raw = json.loads(spec)
        return compact_json(raw.get(TASK_SPEC_FIELDS[0]) or {}), compact_json(
            raw.get(TASK_SPEC_FIELDS[1]) or {}
        )
    return template.decode(), endpoint.decode()


def new_task(
    now: int,
    state: ClusterState,
    service: Service,
    target: SlotKey | Slot,
    *,
    origin: str,
    desired: TaskState = TaskState.RUNNING,
    replaces: str = "",
    not_before: int = 0,
) -> Task:
    """Create a task from the service's current spec, for a slot key or an existing slot.

    Its unique ID derives from the slot, the time and the calling planner (`origin`). Its creation time is
    later than that of every other task in the slot, even if they were created at the same instant.
    """
    slot_key, newest_at = (
        (target.slot_key, target.newest.created_at) if isinstance(target, Slot) else (target, now - 1)
    )
    template, endpoint = spec_parts(service.spec)
    job = service.view.mode.api_name if service.view.is_job else ""
    if isinstance(slot_key, int):
        template = borrowed.with_borrowed_volumes(state, service, template)
    template = kept.with_kept_volumes(state, service, slot_key, template)
    template = kept_folders.with_folders(state, service, slot_key, template)
    old = state.tasks.get(replaces) or (target.newest if isinstance(target, Slot) else None)
    task_id = ""
    count = 0
    while not task_id or task_id in state.tasks:
        task_id = ids.derive_id(service.id, slot_key, state.version, now, origin, count)
        count += 1
    return Task(
        id=task_id,
        service_id=service.id,
        service_name=service.name,
        slot=_slot_number(job, slot_key),
        job=job,
        node_id=slot_key if isinstance(slot_key, str) else "",
        template=template,
        endpoint=endpoint,
        spec_version=service.spec_version,
        auth=service.auth,
        desired=desired,
        status=TaskStatus(state=TaskState.NEW, at=now, message=MESSAGE_CREATED),
        state_since=now,
        not_before=not_before,
        replaces=replaces,
        created_at=max(now, newest_at + 1),
        run_state="" if service.runs is None else RUN_ACTIVE,
        health=_inherited_health(service, state.tasks.get(replaces)),
        after_hold=bool(service.halted_by),
        in_place=in_place.inherit(state, service, old),
        has_sharers=gate_is_open(state) and bool(sharers_of(state, service)),
    )


def _inherited_health(service: Service, old: Task | None) -> TaskHealth | None:
    """Return the health record that a new task inherits from an `old` one that was stopped as unhealthy or
    never ran.

    The record is copied because the reaper may delete the old task.
    """
    if old is None or old.health is None or old.spec_version != service.spec_version:
        return None
    if not (old.ran_for or old.status.state is TaskState.RUNNING):
        return TaskHealth(restarts=old.health.restarts, start_allowance=old.health.start_allowance)
    return TaskHealth(restarts=old.health.restarts) if old.health.action else None


def _slot_number(job: str, slot_key: SlotKey) -> int:
    """Invert `Task.slot_key`."""
    if not isinstance(slot_key, int):
        return 0
    return slot_key - 1 if job else slot_key


def new_tasks(
    now: int, state: ClusterState, service: Service, numbers: Sequence[int], *, origin: str
) -> list[Task]:
    """Create tasks for unused slots, like `new_task` but in bulk. They differ only in ID and slot."""
    differ_by_slot = service.name in kept.kept_by_service(state) or kept_folders.chosen(state, service)
    if not numbers or differ_by_slot:
        return [new_task(now, state, service, number, origin=origin) for number in numbers]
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
    """Return the task with an observed state set by the manager."""
    status = msgspec.structs.replace(task.status, state=state, at=now, message=message, err=err)
    ran_for = max(0, now - task.state_since) if task.status.state == TaskState.RUNNING else task.ran_for
    return msgspec.structs.replace(task, status=status, state_since=now, ran_for=ran_for)


def retire(task: Task, now: int, desired: TaskState = TaskState.SHUTDOWN) -> Task:
    """Return the task with its desired state raised to `desired`. An unassigned task shuts down
    immediately.
    """
    retired = msgspec.structs.replace(task, desired=max(task.desired, desired))
    if task.status.state < TaskState.ASSIGNED:
        retired = with_state(retired, now, TaskState.SHUTDOWN, MESSAGE_SHUTDOWN, task.status.err)
    return retired


def is_dirty(service: Service, task: Task, node: Node | None) -> bool:
    """Return whether the task differs from the service's current spec.

    Only the template and the endpoint are compared. A placement-only change does not make a task dirty if its
    node still satisfies the constraints.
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
    """Return `is_dirty` for an older task with this template and endpoint, or None if it depends on the
    node.
    """
    spec_template, spec_endpoint = spec_parts(service.spec)
    same, same_but_placement = _compare_templates(template, spec_template)
    if endpoint_view(endpoint).is_outdated_by(endpoint_view(spec_endpoint)):
        return True
    if same:
        return False
    return None if same_but_placement else True


@lru_cache(maxsize=20_000)
def _compare_templates(old: str, new: str) -> tuple[bool, bool]:
    """Return whether two templates are equal, and whether they are equal apart from placement. Typed views
    are compared, because Go clients omit empty fields and other clients send them.
    """
    if old == new:
        return True, True
    before, after = (anonymous.without_names(template_view(text)) for text in (old, new))
    return before == after, msgspec.structs.replace(before, placement=after.placement) == after
