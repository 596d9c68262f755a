"""Volume holds: stops the tasks of held volumes, and ends the leases that have expired.

The scheduler keeps the replacements pending for as long as the hold exists.
"""

from msgspec.structs import replace

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service, Task, Volume
from swarmpy.plan.orchestrator.moves import with_working_spec
from swarmpy.plan.orchestrator.slots import Slot, build_slot, new_task, retire
from swarmpy.plan.types import Plan, earliest
from swarmpy.plan.volume_lifecycle import halts
from swarmpy.plan.volumes.mounts import tasks_using
from swarmpy.state.changes import Change, Delete, Put
from swarmpy.state.cluster_state import ClusterState


def end_hold(volume: Volume, how: str) -> Change:
    """Return the change that removes the volume's hold."""
    cause = f"the hold on volume {volume.name} {how}"
    if volume.provisional and volume.restore is None:
        return Delete("volume", volume.id, cause)
    return Put(replace(volume, hold=None), cause)


def plan(now: int, state: ClusterState) -> Plan:
    """End expired holds, and replace the live tasks that mount a held volume or whose service is halted."""
    changes: list[Change] = []
    expiries: list[int] = []
    stopping = {task.id: task for task in halts.unstopped_tasks(state) if task.desired <= TaskState.RUNNING}
    for volume in state.held_volumes():
        if volume.hold is None or volume.hold.until <= now:
            changes.append(end_hold(volume, "expired"))
            continue
        expiries.append(volume.hold.until)
        users = tasks_using(state, volume.name, volume.node_id)
        users = [task for task in users if task.id != volume.hold.holder]  # a one-off task holds its own
        stopping |= {task.id: task for task in users if task.desired <= TaskState.RUNNING}
    for task in stopping.values():
        cause = f"task {task.name} mounts a held volume"
        # The canary planner replaces its own tasks.
        if (service := state.services.get(task.service_id)) is not None and not task.is_canary:
            siblings = (state.task_map_of(service.id) or {}).values()
            slot = build_slot(task.slot_key, [item for item in siblings if item.slot_key == task.slot_key])
            # The replacement comes first: if only a part of the plan is committed, the slot stays occupied.
            live = [item for item in slot.live if not item.only_pulls]
            if task is live[-1] and all(item.id in stopping for item in live):
                changes += [Delete("task", item.id, cause) for item in slot.live if item.only_pulls]
                changes.append(Put(_replacement(now, state, service, slot, task), cause))
        changes.append(Put(retire(task, now), cause))
    return Plan(tuple(changes), earliest(expiries))


def _replacement(now: int, state: ClusterState, service: Service, slot: Slot, old: Task) -> Task:
    """Like an update, a hold replaces a task whatever its restart policy, and uses up no attempt."""
    task = new_task(
        now,
        state,
        service,
        slot,
        origin="hold",
        desired=TaskState.READY,
        replaces=old.id,
        not_before=old.not_before if old.not_before > now else 0,
    )
    return replace(with_working_spec(service, task, slot.live[0]), after_hold=True)
