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
from swarmpy.plan.orchestrator.slot_index import Roster
from swarmpy.plan.orchestrator.slots import Slot, new_task, retire
from swarmpy.plan.orchestrator.update_failures import ROLLBACK_STARTED, UPDATING
from swarmpy.plan.orchestrator.update_index import FOR_ROOM, Progress, Survey
from swarmpy.plan.types import NOTHING, Plan, earliest
from swarmpy.state.changes import Change, Put
from swarmpy.state.snapshot import Snapshot

COMPLETED, ROLLBACK_COMPLETED = "completed", "rollback_completed"
PAUSED = frozenset({update_failures.PAUSED, update_failures.ROLLBACK_PAUSED})
MESSAGE_UPDATING = "update in progress"
MESSAGE_COMPLETED = {UPDATING: "update completed", ROLLBACK_STARTED: "rollback completed"}


def of_service(now: int, world: Snapshot, service: Service, roster: Roster, most: int) -> Plan:
    """One service: finish what runs, start as many slots as the parallelism allows, keep the status. `most`:
    changes of which no more are of use; the next slots follow at once."""
    status = service.update
    active = update_failures.under_way(service)
    if not active and roster.versions.keys() <= {service.spec_version}:
        roster.survey = roster.unsurveyed = None
        return NOTHING
    if roster.survey is None or roster.unsurveyed is None:
        roster.survey, roster.unsurveyed = Survey(), set(roster.slots)
    survey = roster.survey
    survey.revise(world, service, ((place, roster.slots.get(place)) for place in roster.unsurveyed))
    roster.unsurveyed.clear()
    config = config_of(service)
    progress = survey.at(now, config.delay)
    changes: list[Change] = []
    for place in sorted(survey.replaced):
        old, runs = survey.replaced[place]
        changes += [Put(retire(task, now), f"task {runs.name} runs in its place") for task in old]
    if status is not None and status.state in PAUSED:
        return Plan(tuple(changes))
    end = update_failures.verdict(now, world, service, config, survey) if survey.failed else NOTHING
    if end.changes:
        return Plan((*changes, *end.changes), end.wake_at)
    watched_until = progress.latest + watch(config)
    # The status comes before the tasks: of a large plan only the first part is committed, and what fails
    # before an update has a status is no failure of it.
    changes += _status(now, service, progress, watched_until)
    waits = [until for until in progress.stranded if until > now]
    wakes = [*progress.resting, *progress.failed, *waits]
    if active and watched_until > now:
        wakes.append(watched_until)
    busy = progress.flying - len(progress.stranded) + len(waits) + len(progress.resting)
    room = len(progress.dirty) if config.parallelism == 0 else max(0, config.parallelism - busy)
    turn = progress.dirty[:room]
    if len(turn) > (part := max(1, (most - len(changes)) // 2)):  # each takes two changes at most
        turn = turn[:part]
        wakes.append(now)
    if turn:
        wakes.append(now + FOR_ROOM)  # a new task may wait for room
    for place in turn:
        changes += _renew(now, world, service, roster.slots[place], config.order)
    return Plan(tuple(changes), earliest(wakes))


def watch(config: UpdateConfig) -> int:
    """For how long, in ns, the last slot is watched before the update counts as complete. Whoever waits
    for the update sees all tasks run by then. Swarm's rule."""
    return config.monitor if config.delay < config.monitor else config.delay + SECOND


def config_of(service: Service) -> UpdateConfig:
    """The configuration that applies: a rollback has its own, until it is complete."""
    if service.update is not None and service.update.state in (
        ROLLBACK_STARTED,
        update_failures.ROLLBACK_PAUSED,
    ):
        return service.view.rollback_config or UpdateConfig(parallelism=1)
    return service.view.update


def _renew(now: int, world: Snapshot, service: Service, slot: Slot, order: str) -> list[Change]:
    """Make the slot's new task. Stop-first: the old one is shut down, and the new one, prepared meanwhile,
    is promoted when it has stopped. Start-first: the old one stays until the new one runs."""
    why = f"service {service.name} was updated ({order})"
    old = occupants(slot)
    main = max(old, key=lambda task: (task.status.state not in TERMINAL, task.status.state, task.id))
    overlap = order == "start-first"
    task = new_task(
        now, world, service, slot, why="rollout", replaces=main.id,
        desired=TaskState.RUNNING if overlap else TaskState.READY,
    )  # fmt: skip
    # What does not run serves nobody: even start-first need not wait for it.
    changes: list[Change] = [
        Put(retire(one, now), why) for one in old
        if one.desired <= TaskState.RUNNING and not (overlap and one.status.state == TaskState.RUNNING)
    ]  # fmt: skip
    return [*changes, Put(task, why)]


def _status(now: int, service: Service, progress: Progress, watched_until: int) -> list[Change]:
    """The update's status: it appears when something is dirty, and completes when everything was renewed and
    watched."""
    status = service.update
    going = update_failures.under_way(service)
    if not going and progress.dirty:
        fresh = UpdateStatus(state=UPDATING, started_at=now, message=MESSAGE_UPDATING)
        return [Put(msgspec.structs.replace(service, update=fresh), f"the update of {service.name} began")]
    if status is None or not going or watched_until > now:
        return []
    if progress.dirty or progress.flying or progress.failed:
        return []
    verb = ROLLBACK_COMPLETED if status.state == ROLLBACK_STARTED else COMPLETED
    done = msgspec.structs.replace(
        status, state=verb, completed_at=now, message=MESSAGE_COMPLETED[status.state]
    )
    return [Put(msgspec.structs.replace(service, update=done), f"the update of {service.name} is complete")]
