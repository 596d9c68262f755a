"""Replaces the tasks that lack a volume which they should borrow; see plan/volumes/borrowed.py.

The name of an image's volume is known only once a task has run on it, which may be after they were created.
"""

from swarmpy.model.labels.volumes import FROM_LABEL
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task
from swarmpy.plan.orchestrator.slots import new_task, retire, service_slots
from swarmpy.plan.types import Plan
from swarmpy.plan.volumes.mounts import lender_of, volume_mounts
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState


def borrows(service: Service | None) -> bool:
    """Return whether the service has such tasks to look at. A job's run is not repeated."""
    if service is None or service.view.mode.api_name != "replicated":
        return False
    return FROM_LABEL in service.view.task_template.container.labels


def plan(now: int, state: ClusterState, service: Service) -> Plan:
    """Replace the service's tasks that lack a volume. A slot that is being updated is left to that."""
    changes: list[Change] = []
    for slot in service_slots(state, service):
        if len(slot.live) != 1 or (old := slot.live[0]).spec_version != service.spec_version:
            continue
        new = new_task(now, state, service, slot, origin="borrow", desired=TaskState.READY, replaces=old.id)
        if missing := sorted(_borrowed(new) - _borrowed(old)):
            cause = f"task {old.name} lacks volume {missing[0]}"
            changes += (Put(retire(old, now), cause), Put(new, cause))
    return Plan(tuple(changes))


def _borrowed(task: Task) -> set[str]:
    return {mount.source for mount in volume_mounts(task.template) if lender_of(mount)}
