"""Rolling updates: replace outdated tasks at the configured pace and maintain the update status.

Update progress is derived entirely from the tasks (see `update_index`).
"""

from functools import partial
from itertools import islice

import msgspec

from swarmpy.model import status_text
from swarmpy.model.lifecycle import TERMINAL, TaskState
from swarmpy.model.objects import Service, UpdateStatus
from swarmpy.model.specs import SECOND, UpdateConfig
from swarmpy.plan.lookup.stacks import judged_with
from swarmpy.plan.orchestrator import drainer, sick_nodes, update_failures
from swarmpy.plan.orchestrator.restart_policy import occupants
from swarmpy.plan.orchestrator.slot_index import SlotIndex
from swarmpy.plan.orchestrator.slots import Slot, SlotKey, new_task, retire
from swarmpy.plan.orchestrator.standby import standby_until
from swarmpy.plan.orchestrator.update_failures import ROLLBACK_STARTED, UPDATING
from swarmpy.plan.orchestrator.update_index import PLACEMENT_TIMEOUT, UpdateIndex, UpdateProgress
from swarmpy.plan.orchestrator.update_pull import PullTasks
from swarmpy.plan.scheduler.volumes import beside_predecessor
from swarmpy.plan.types import EMPTY_PLAN, Plan, earliest
from swarmpy.plan.volumes import checkpoints
from swarmpy.state.changes import Change, Put
from swarmpy.state.cluster_state import ClusterState
lazy from swarmpy.plan.orchestrator import old_tasks, probes

COMPLETED, ROLLBACK_COMPLETED = "completed", "rollback_completed"
PAUSED_STATES = frozenset({update_failures.PAUSED, update_failures.ROLLBACK_PAUSED})
MESSAGE_UPDATING = "update in progress"
MESSAGE_COMPLETED = {UPDATING: "update completed", ROLLBACK_STARTED: "rollback completed"}
BASELINE_WAIT = 20 * SECOND
"""The longest time for which an update waits for the baseline: the probes of its stack's routes before the
update.
"""


def begin_update(now: int, state: ClusterState, service: Service, slot_index: SlotIndex) -> Plan:
    """Start the update status before a restart, a hold or a drain can replace the outdated tasks.

    Their replacements have the new spec, so the update would otherwise find nothing to do, and take no
    failure action. A return to a snapshot replaces the tasks of the services that it has stopped, without an
    update.
    """
    is_begun = service.update is not None and service.update.state not in (COMPLETED, ROLLBACK_COMPLETED)
    if is_begun or service.halted_by or slot_index.versions.keys() <= {service.spec_version}:
        return EMPTY_PLAN
    index = _refreshed_index(state, service, slot_index)
    if not any(since <= now for since in index.dirty.values()) or checkpoints.delays_update(state, service):
        return EMPTY_PLAN
    return Plan((_started(now, service),))


def _started(now: int, service: Service) -> Put:
    started = UpdateStatus(state=UPDATING, started_at=now, message=MESSAGE_UPDATING)
    return Put(msgspec.structs.replace(service, update=started), f"update of service {service.name} started")


def _refreshed_index(state: ClusterState, service: Service, slot_index: SlotIndex) -> UpdateIndex:
    if slot_index.update_index is None or slot_index.update_pending is None:
        slot_index.update_index, slot_index.update_pending = UpdateIndex(), set(slot_index.slots)
    index = slot_index.update_index
    index.refresh(state, service, ((key, slot_index.slots.get(key)) for key in slot_index.update_pending))
    slot_index.update_pending.clear()
    return index


def reconcile_update(
    now: int, state: ClusterState, service: Service, slot_index: SlotIndex, limit: int
) -> Plan:
    """Finish in-flight slots, start as many as the parallelism allows, and update the status. `limit` caps
    the number of changes; the next plan continues immediately.
    """
    status = service.update
    active = update_failures.is_updating(service)
    if not active and slot_index.versions.keys() <= {service.spec_version}:
        slot_index.update_index = slot_index.update_pending = None
        return EMPTY_PLAN
    if checkpoints.delays_update(state, service):
        return EMPTY_PLAN
    index = _refreshed_index(state, service, slot_index)
    config = effective_config(service)
    progress = index.progress_at(now, config.delay)
    changes, standby_ends = _finish_slots(now, service, config, index)
    if status is not None and status.state in PAUSED_STATES:
        return Plan(tuple(changes), earliest(standby_ends))
    failure_plan = (
        update_failures.apply_failure_action(now, state, service, config, index)
        if index.failed
        else EMPTY_PLAN
    )
    if failure_plan.changes:
        return Plan((*changes, *failure_plan.changes), now if standby_ends else failure_plan.wake_at)
    monitor_until = progress.last_done_at + monitor_period(config)
    # The status must precede the tasks: only a prefix of a large plan is committed, and failures before the
    # status exists are not attributed to the update.
    changes += _update_status(now, state, service, progress, monitor_until)
    stranded_until = [until for until in progress.stranded if until > now]
    wake_times = [*progress.delayed, *progress.failed, *stranded_until, *standby_ends]
    if active and monitor_until > now:
        wake_times.append(monitor_until)
    busy = progress.in_flight - len(progress.stranded) + len(stranded_until) + len(progress.delayed)
    busy += len(drainer.busy_moves(now, state, service, slot_index) - index.in_flight)
    capacity = len(progress.dirty) if config.parallelism == 0 else max(0, config.parallelism - busy)
    batch, index.has_postponed = _next_slots(state, service, slot_index, progress.dirty, capacity)
    if batch and (probed_by := _awaits_probes_until(now, state, service)) > now:
        batch, index.has_postponed = [], True
        wake_times.append(probed_by)
    if len(batch) > (max_batch := max(1, (limit - len(changes)) // 2)):  # at most two changes per slot
        batch = batch[:max_batch]
        wake_times.append(now)
    if batch:
        wake_times.append(now + PLACEMENT_TIMEOUT)  # a new task may stay pending
    pulls = PullTasks(state, service)
    for slot_key in batch:
        changes += _update_slot(now, state, service, slot_index.slots[slot_key], config.order, pulls=pulls)
    return Plan(tuple(changes), earliest(wake_times))


def _awaits_probes_until(now: int, state: ClusterState, service: Service) -> int:
    """Return until when the update waits for the leader to probe the routes before any task is replaced, or
    0.
    """
    release = judged_with(state, service)
    if release and release.awaits_baselines and now < release.applied_at + BASELINE_WAIT:
        return release.applied_at + BASELINE_WAIT
    status = service.update
    if not service.view.routes or (status is not None and status.state == ROLLBACK_STARTED):
        return 0
    started_at = status.started_at if status is not None and status.state == UPDATING else now
    until = started_at + old_tasks.MAX_WAIT
    return until if now < until and old_tasks.awaited_probe(state, service, started_at) else 0


def _next_slots(
    state: ClusterState, service: Service, slot_index: SlotIndex, dirty: list[SlotKey], count: int
) -> tuple[list[SlotKey], bool]:
    """Return up to `count` slots to update, and whether any was passed over because of its node."""
    if not count or not any(map(sick_nodes.starts_nothing, state.nodes.rows.values())):
        return dirty[:count], False
    postpones = partial(sick_nodes.postpones_update, state, service)
    possible = (key for key in dirty if not any(map(postpones, slot_index.slots[key].live)))
    batch = list(islice(possible, count))
    return batch, batch != dirty[:count]


def _finish_slots(
    now: int, service: Service, config: UpdateConfig, index: UpdateIndex
) -> tuple[list[Change], list[int]]:
    """Stop the tasks whose successor runs, and return the times until which others stay on standby."""
    status = service.update
    has_failed = status is not None and status.state in PAUSED_STATES and not status.by_user
    changes: list[Change] = []
    standby_ends: list[int] = []
    for slot_key in sorted(index.replaced):
        old, successor = index.replaced[slot_key]
        ends = {task.id: standby_until(service, config, task, successor) for task in old}
        # The successor has another version, as opposed to being a moved task.
        is_new = all(task.spec_version != successor.spec_version for task in old)
        if has_failed and is_new and max(ends.values()) > now:
            changes.append(Put(retire(successor, now), "its update has failed, and the old task still runs"))
            continue
        standby_ends += (end for end in ends.values() if end > now)
        reason = f"replaced by task {successor.name}"
        changes += (Put(retire(task, now), reason) for task in old if ends[task.id] <= now)
    return changes, standby_ends


def monitor_period(config: UpdateConfig) -> int:
    """Return how long (ns) the last slot is monitored before the update completes. This is Swarm's rule; a
    client waiting for the update sees all tasks running by then.
    """
    return config.monitor if config.delay < config.monitor else config.delay + SECOND


def effective_config(service: Service) -> UpdateConfig:
    """Return the rollback config during a rollback, and the update config otherwise."""
    if service.update is not None and service.update.state in (
        ROLLBACK_STARTED,
        update_failures.ROLLBACK_PAUSED,
    ):
        return msgspec.structs.replace(service.view.rollback, order=service.rollback_order)
    return msgspec.structs.replace(service.view.update, order=service.update_order)


def _update_slot(
    now: int, state: ClusterState, service: Service, slot: Slot, order: str, *, pulls: PullTasks
) -> list[Change]:
    """Create the slot's new task. With stop-first, the old task is shut down and the new one is prepared,
    then promoted once the old one has stopped. With start-first, the old task stays until the new one runs.
    A new image is pulled before anything stops (see `update_pull`).
    """
    reason = f"service {service.name} was updated ({order})"
    old = occupants(slot)
    primary = max(old, key=lambda task: (task.status.state not in TERMINAL, task.status.state, task.id))
    overlap = order == "start-first"
    task = new_task(
        now,
        state,
        service,
        slot,
        origin="rollout",
        replaces=primary.id,
        desired=TaskState.RUNNING if overlap else TaskState.READY,
    )
    if overlap and (beside := beside_predecessor(state, service, primary, task)):
        task = beside
    elif overlap:
        overlap = False
        task = msgspec.structs.replace(task, desired=TaskState.READY)
    if not overlap and (pull := pulls.instead_of(task, primary, slot)):
        overlap = True
        task = pull
    # A task that is not running serves no traffic, so even start-first retires it immediately.
    changes: list[Change] = [
        Put(retire(item, now), reason)
        for item in old
        if item.desired <= TaskState.RUNNING and not (overlap and item.status.state == TaskState.RUNNING)
    ]
    return [*changes, Put(task, reason)]


def _update_status(
    now: int, state: ClusterState, service: Service, progress: UpdateProgress, monitor_until: int
) -> list[Change]:
    """Start the update status when a slot is dirty, and complete it after the last slot's monitor period."""
    status = service.update
    in_progress = update_failures.is_updating(service)
    if not in_progress and progress.dirty:
        return [_started(now, service)]
    if status is None or not in_progress or monitor_until > now:
        return []
    if progress.dirty or progress.in_flight or progress.failed or service.awaits_verdict:
        return []
    final_state = ROLLBACK_COMPLETED if status.state == ROLLBACK_STARTED else COMPLETED
    # A rollback to standby tasks completes at once, before anybody has read why it began.
    is_judged = service.view.routes or status_text.traffic_verdict(status.message)
    keeps_cause = is_judged and status_text.update_reason(status.message) == "rolled-back"
    message = status.message if keeps_cause else MESSAGE_COMPLETED[status.state]
    completed = msgspec.structs.replace(status, state=final_state, completed_at=now, message=message)
    changes: list[Change] = []
    if service.view.routes:
        changes += probes.record_failures(now, state, service, probes.task_answers(state, service))
    reason = f"update of service {service.name} completed"
    return [*changes, Put(msgspec.structs.replace(service, update=completed), reason)]
