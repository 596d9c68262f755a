"""The rolling update: slots whose task is not what the service asks for are renewed, a few at a time.

Everything is read from the tasks (update_index.py). What belongs here: the pace of an update and its status. What
does not: waiting for the old task to stop (promotion.py), scaling (modes/replicated.py), judging whether the new
version fails (update_failures.py).
"""

from __future__ import annotations

import msgspec

from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, UpdateStatus
from swarmpy.model.specs import SECOND, UpdateConfig
from swarmpy.plan.orchestrator import update_failures
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import Slot, new_task, retire
from swarmpy.plan.orchestrator.update_failures import ROLLBACK_STARTED, UPDATING
from swarmpy.plan.orchestrator.update_index import PLACEMENT_TIMEOUT, UpdateIndex, UpdateProgress
from swarmpy.plan.types import EMPTY_PLAN, Plan, earliest
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import ClusterState

COMPLETED, ROLLBACK_COMPLETED = "completed", "rollback_completed"
PAUSED_STATES = frozenset({update_failures.PAUSED, update_failures.ROLLBACK_PAUSED})
MESSAGE_UPDATING = "update in progress"
MESSAGE_COMPLETED = {UPDATING: "update completed", ROLLBACK_STARTED: "rollback completed"}


def reconcile_update(
    now: int, state: ClusterState, service: Service, slot_index: SlotIndex, limit: int
) -> Plan:
    """One service: finish what runs, start as many slots as the parallelism allows, keep the status. `most`:
    changes of which no more are of use; the next slots follow at once."""
    status = service.update
    active = update_failures.is_updating(service)
    if not active and slot_index.versions.keys() <= {service.spec_version}:
        slot_index.update_index = slot_index.update_pending = None
        return EMPTY_PLAN
    if slot_index.update_index is None or slot_index.update_pending is None:
        slot_index.update_index, slot_index.update_pending = UpdateIndex(), set(slot_index.slots)
    index = slot_index.update_index
    index.refresh(state, service, ((key, slot_index.slots.get(key)) for key in slot_index.update_pending))
    slot_index.update_pending.clear()
    config = effective_config(service)
    progress = index.progress_at(now, config.delay)
    changes: list[Change] = []
    for slot_key in sorted(index.replaced):
        old, successor = index.replaced[slot_key]
        changes += [Put(retire(task, now), f"task {successor.name} runs in its place") for task in old]
    if status is not None and status.state in PAUSED_STATES:
        return Plan(tuple(changes))
    failure_plan = (
        update_failures.apply_failure_action(now, state, service, config, index)
        if index.failed
        else EMPTY_PLAN
    )
    if failure_plan.changes:
        return Plan((*changes, *failure_plan.changes), failure_plan.wake_at)
    monitor_until = progress.last_done_at + monitor_period(config)
    # The status comes before the tasks: of a large plan only the first part is committed, and what fails
    # before an update has a status is no failure of it.
    changes += _update_status(now, service, progress, monitor_until)
    stranded_until = [until for until in progress.stranded if until > now]
    wake_times = [*progress.delayed, *progress.failed, *stranded_until]
    if active and monitor_until > now:
        wake_times.append(monitor_until)
    busy = progress.in_flight - len(progress.stranded) + len(stranded_until) + len(progress.delayed)
    capacity = len(progress.dirty) if config.parallelism == 0 else max(0, config.parallelism - busy)
    batch = progress.dirty[:capacity]
    if len(batch) > (max_batch := max(1, (limit - len(changes)) // 2)):  # each takes two changes at most
        batch = batch[:max_batch]
        wake_times.append(now)
    if batch:
        wake_times.append(now + PLACEMENT_TIMEOUT)  # a new task may wait for room
    for slot_key in batch:
        changes += _update_slot(now, state, service, slot_index.slots[slot_key], config.order)
    return Plan(tuple(changes), earliest(wake_times))


def monitor_period(config: UpdateConfig) -> int:
    """For how long, in ns, the last slot is watched before the update counts as complete. Whoever waits
    for the update sees all tasks run by then. Swarm's rule."""
    return config.monitor if config.delay < config.monitor else config.delay + SECOND


def effective_config(service: Service) -> UpdateConfig:
    """The configuration that applies: a rollback has its own, until it is complete."""
    if service.update is not None and service.update.state in (
        ROLLBACK_STARTED,
        update_failures.ROLLBACK_PAUSED,
    ):
        return service.view.rollback_config or UpdateConfig(parallelism=1)
    return service.view.update


def _update_slot(now: int, state: ClusterState, service: Service, slot: Slot, order: str) -> list[Change]:
    """Make the slot's new task. Stop-first: the old one is shut down, and the new one, prepared meanwhile,
    is promoted when it has stopped. Start-first: the old one stays until the new one runs."""
    reason = f"service {service.name} was updated ({order})"
    old = occupants(slot)
    primary = max(old, key=lambda task: (task.status.state not in TERMINAL, task.status.state, task.id))
    overlap = order == "start-first"
    task = new_task(
        now, state, service, slot, origin="rollout", replaces=primary.id,
        desired=TaskState.RUNNING if overlap else TaskState.READY,
    )  # fmt: skip
    # What does not run serves nobody: even start-first need not wait for it.
    changes: list[Change] = [
        Put(retire(item, now), reason) for item in old
        if item.desired <= TaskState.RUNNING and not (overlap and item.status.state == TaskState.RUNNING)
    ]  # fmt: skip
    return [*changes, Put(task, reason)]


def _update_status(now: int, service: Service, progress: UpdateProgress, monitor_until: int) -> list[Change]:
    """The update's status: it appears when something is dirty, and completes when everything was renewed and
    watched."""
    status = service.update
    in_progress = update_failures.is_updating(service)
    if not in_progress and progress.dirty:
        started = UpdateStatus(state=UPDATING, started_at=now, message=MESSAGE_UPDATING)
        return [Put(msgspec.structs.replace(service, update=started), f"the update of {service.name} began")]
    if status is None or not in_progress or monitor_until > now:
        return []
    if progress.dirty or progress.in_flight or progress.failed:
        return []
    final_state = ROLLBACK_COMPLETED if status.state == ROLLBACK_STARTED else COMPLETED
    completed = msgspec.structs.replace(
        status, state=final_state, completed_at=now, message=MESSAGE_COMPLETED[status.state]
    )
    return [
        Put(msgspec.structs.replace(service, update=completed), f"the update of {service.name} is complete")
    ]
