"""Services whose tasks stay stopped while a rollback replaces their stack's data.

Their tasks are replaced as those of a held volume are, and the scheduler keeps the new ones pending.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from swarmpy.model import storage
from swarmpy.model.images import repository_of
from swarmpy.model.lifecycle import TaskState, holds_resources
from swarmpy.model.objects import Release, Service, Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup import needs
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.orchestrator.slots import is_dirty, new_task, service_slots
from swarmpy.plan.types import Plan, earliest
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState

MAX_WAIT = 15 * SECOND
"""How long a service stays stopped for the databases that it needs, once they may start."""


def unstopped_tasks(state: ClusterState, release_id: str = "") -> Iterator[Task]:
    """Yield the tasks that a release, or any, has halted and that may still run on a node that is up."""
    for service in (one for one in state.halted_services() if release_id in ("", one.halted_by)):
        for task in state.tasks_of(service.id):
            if holds_resources(task.status.state) and is_reachable(state.nodes.get(task.node_id)):
                yield task


def plan(now: int, state: ClusterState) -> Plan:
    """Give the waiting tasks the specs that the rollback has restored, and let them start once it is over."""
    changes: list[Change] = []
    deadlines = []
    for service in state.halted_services():
        release = state.releases.get(service.halted_by)
        if renewals := list(_renewals(now, state, service, release)):
            changes += renewals
            deadlines.append(now)
        elif release is None or not release.steps:
            deadline = max(release.applied_at, release.ended_at) + MAX_WAIT if release else now
            if now < deadline and _awaits_database(state, service):
                deadlines.append(deadline)
            else:
                changes.append(Put(replace(service, halted_by=""), "its stack's rollback is over"))
    return Plan(tuple(changes), earliest(deadlines))


def _renewals(now: int, state: ClusterState, service: Service, release: Release | None) -> Iterator[Change]:
    """A rolling update would let the version that was rolled back start on the restored data."""
    if release is None or service.name not in release.changed:
        return
    for slot in service_slots(state, service):
        waiting = [task for task in slot.live if task.status.state < TaskState.ASSIGNED]
        if any(is_dirty(service, task, None) for task in waiting):
            cause = f"service {service.name} was rolled back"
            task = new_task(now, state, service, slot, origin="halt", replaces=waiting[0].replaces)
            yield Put(task, cause)
            yield from (Delete("task", old.id, cause) for old in waiting)


def _awaits_database(state: ClusterState, service: Service) -> bool:
    for other in needs.needed(state, service):
        live = [task for task in state.tasks_of(other.id) if task.desired <= TaskState.RUNNING]
        is_starting = live and not any(task.is_healthy for task in live)
        is_first = service not in needs.needed(state, other) or _is_store(other) > _is_store(service)
        if is_starting and is_first:
            return True
    return False


def _is_store(service: Service) -> bool:
    return storage.needs_own_copies(repository_of(service.view.task_template.container.image), ())
