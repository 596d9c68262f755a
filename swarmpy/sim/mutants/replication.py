"""Planted bugs in the use of DRBD, which the drills of the replication scenario expose."""

import asyncio
from collections.abc import Callable, Iterable
from functools import partial
from typing import Any

from swarmpy.features.replication.plan import evidence, protocol, steps
from swarmpy.model.drbd import Device, DiskState
from swarmpy.model.objects import Task
from swarmpy.model.streams.replicas import Assignment, CopyReport
from swarmpy.plan.agent.tasks import reconcile
from swarmpy.plan.volumes import replicas
from swarmpy.sim.fakes.replication import SimReplicas
from swarmpy.sim.mutants.base import Patch, bug
from swarmpy.sim.workloads.replica_drills import DRILLS

_bug = partial(bug, scenario="replication", max_seeds=len(DRILLS))


def _usable_if(is_usable: Callable[[Device], bool]) -> list[Patch]:
    """Replace every judgement of a copy's data."""
    return [
        (Device, "promotable", property(is_usable)),
        (Device, "refusal", lambda device, **_: "" if is_usable(device) else "it is not usable"),
        (CopyReport, "unusable", property(lambda report: report.device is None)),
        (protocol, "_writes_alone", lambda _: False),
    ]


@_bug("resume-before-kill", "a replaced primary resumes its frozen writes before its writers are killed")
def _resume_before_kill() -> list[Patch]:
    abandon = SimReplicas.abandon

    async def resume_first(self: SimReplicas, key: str) -> None:
        await self.disconnect(key)
        await self.resume(key)
        await asyncio.sleep(0.1)
        await abandon(self, key)

    return [(SimReplicas, "abandon", resume_first)]


@_bug("resume-unasked", "a primary that has lost its peer goes on without Raft's consent")
def _resume_unasked() -> list[Patch]:
    return [(steps, "is_granted", lambda *_: True)]


@_bug("stale-promoted", "a copy that Raft lists as stale takes over")
def _stale_promoted() -> list[Patch]:
    return [(protocol, "successor", lambda _state, volume: volume.secondary)]


@_bug("failed-disk-forgotten", "a copy whose disk has failed counts as whole after a reboot")
def _failed_disk_forgotten() -> list[Patch]:
    return [(Device, "unverified", property(lambda _: False))]


@_bug("primary-always-newer", "after both nodes have rebooted, the primary is taken without a comparison")
def _primary_always_newer() -> list[Patch]:
    observe = SimReplicas.observe

    async def without_generations(self: SimReplicas) -> dict[str, Device]:
        for copy in self.copies.values():
            copy.resource.store.ahead = False
        return await observe(self)

    return [(SimReplicas, "observe", without_generations)]


@_bug("inconsistent-promoted", "a copy counts as current once it is connected, and is promoted by force")
def _inconsistent_promoted() -> list[Patch]:
    usable = _usable_if(lambda device: device.disk is not DiskState.DISKLESS)
    is_in_sync = protocol.is_in_sync

    def is_connected(it: Any) -> bool:
        return is_in_sync(it) or (it.volume.secondary is not None and it.volume.secondary.state == "syncing")

    return [*usable, (protocol, "is_in_sync", is_connected)]


@_bug("never-reconnects", "a primary that has become standalone waits for DRBD to reconnect")
def _never_reconnects() -> list[Patch]:
    link = steps._link

    def link_once(assignment: Assignment, device: Device) -> Iterable[steps.Step]:
        return link(assignment, device) if assignment.converting or not device.primary else ()

    return [(steps, "_link", link_once)]


@_bug("task-awaits-old-primary", "volume affinity keeps a task waiting for the node of the old primary")
def _task_awaits_old_primary() -> list[Patch]:
    return [(protocol, "move_record", lambda *_: ()), (replicas, "mounted_by", lambda *_: [])]


@_bug("start-before-mount", "a task starts before its node has mounted the copy")
def _start_before_mount() -> list[Patch]:
    mount = SimReplicas.mount

    async def mount_slowly(self: SimReplicas, *arguments: Any) -> None:
        await asyncio.sleep(3)
        await mount(self, *arguments)

    return [(reconcile, "_has_volumes", lambda *_: True), (SimReplicas, "mount", mount_slowly)]


@_bug("failover-awaits-handover", "a volume leaves a node that is up only once that has released it")
def _failover_awaits_handover() -> list[Patch]:
    return [(evidence, "fence_sick_primary", lambda _: None)]


@_bug("task-awaits-fenced-task", "after a failover, the new task waits until the old node confirms the stop")
def _task_awaits_fenced_task() -> list[Patch]:
    return [(Task, "is_fenced", property(lambda _: False))]
