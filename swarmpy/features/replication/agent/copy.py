"""Runs the steps for one copy, and keeps what its reports need."""

import asyncio
import logging
from collections.abc import Callable
from functools import partial

from msgspec.structs import replace

from swarmpy.agent.backoff import Backoff
from swarmpy.agent.parts import AgentContext
from swarmpy.agent.write_probe import WriteProbe
from swarmpy.features.replication.plan import steps
from swarmpy.features.replication.plan.steps import URGENT, Circumstances, Step
from swarmpy.features.replication.port import ReplicaError, Replicas
from swarmpy.model.drbd import Device
from swarmpy.model.ids import random_id
from swarmpy.model.streams.replicas import Assignment, CopyReport
from swarmpy.ports import EngineError, VolumeError

logger = logging.getLogger(__name__)

MIN_INTERVAL = 0.5
"""Seconds before a step is taken again. DRBD drops a connection at once while the secrets differ."""
_LOGGED = {
    Step.PROMOTE: "replicated volume promoted",
    Step.RESUME: "replicated volume goes on without its peer",
    Step.ABANDON: "replicated volume fenced",
    Step.REMOVE: "copy of a replicated volume deleted",
}


class CopyWorker:
    """Runs the steps that bring one copy in line with its assignment.

    Only an urgent step runs beside another. `on_done` is called after each, and after each test write.
    """

    def __init__(self, agent: AgentContext, replicas: Replicas, on_done: Callable[[], None]) -> None:
        self._agent = agent
        self._replicas = replicas
        self._on_done = on_done
        self._backoff = Backoff(logger)
        self.running: dict[Step, asyncio.Task[None]] = {}
        self._ended_at: dict[Step, float] = {}
        self._errors: dict[Step, str] = {}
        self._isolation = ""
        self._isolated_at = 0.0
        self._started_job = 0
        self._done_job = 0
        self._probe: WriteProbe | None = None
        self._probing: asyncio.Task[None] | None = None

    def advance(
        self,
        assignment: Assignment,
        device: Device | None,
        busy: set[Step],
        *,
        online: bool,
        has_namesake: bool,
    ) -> CopyReport:
        """Start the step that is due, and return the report. `busy` ran during the observation."""
        now = asyncio.get_running_loop().time()
        if Step.CONNECT in busy or not steps.is_isolated(assignment, device):
            self._isolation = ""
        elif not self._isolation:
            self._isolation = random_id(self._agent.entropy.token)
            self._isolated_at = now
        if self._started_job != assignment.job_id:
            self._errors.pop(Step.JOB, None)
            self._backoff.reset(Step.JOB.name)
            if (job := self.running.get(Step.JOB)) is not None and not job.cancelling():
                job.cancel()
        known = Circumstances(online, self._isolation, self._done_job, has_namesake)
        due = list(steps.due_steps(assignment, device, known))
        self._errors = {step: error for step, error in self._errors.items() if step in due}
        if (step := next((one for one in due if self._may_start(one, busy, now)), None)) is not None:
            self._start(step, assignment, device)
        self._probe_while_mounted(assignment, device)
        return CopyReport(
            id=assignment.id,
            epoch=assignment.epoch,
            device=device and replace(device, link=None),
            isolation=self._isolation,
            waited=int(now - self._isolated_at) if self._isolation else 0,
            done=self._done_job,
            error=next(iter(self._errors.values()), ""),
            job_failed=Step.JOB in self._errors
            or (Step.DEMOTE in self._errors and assignment.job == "release"),
            write_error=self._probe.error if self._probe else "",
            write_hangs=self._probe is not None and self._probe.hangs,
            suspect_disk=self._agent.state.has_suspect_disk,
        )

    def _probe_while_mounted(self, assignment: Assignment, device: Device | None) -> None:
        if assignment.role != "primary" or device is None or not device.mounted:
            self.stop_probing()
        elif self._probe is None:
            self._probe = WriteProbe(partial(self._replicas.test_write, assignment.id), self._on_done)
            self._probing = asyncio.create_task(self._probe.run(), name="replica-probe")

    def stop_probing(self) -> None:
        """End the test writes, and forget their results."""
        if self._probing is not None:
            self._probing.cancel()
        self._probe = None
        self._probing = None

    def _may_start(self, step: Step, busy: set[Step], now: float) -> bool:
        if step is Step.ABANDON:  # a disconnect waits for a hung disk, and the writers must be killed now
            busy = busy - {Step.DISCONNECT}
        is_blocked = bool(busy & {*URGENT, Step.CONNECT}) if step in URGENT else bool(busy)
        has_rested = now >= self._ended_at.get(step, -MIN_INTERVAL) + MIN_INTERVAL
        return not is_blocked and has_rested and not self._backoff.is_backing_off(step.name)

    def _start(self, step: Step, assignment: Assignment, device: Device | None) -> None:
        if step is Step.CONNECT:  # a grant for this isolation must not outlast it
            self._isolation = ""
        if step is Step.JOB:
            self._started_job = assignment.job_id
        task = self.running[step] = asyncio.create_task(
            self._attempt(step, assignment, device), name="replica-step"
        )
        task.add_done_callback(lambda _: self._finish(step))

    def _finish(self, step: Step) -> None:
        del self.running[step]
        self._ended_at[step] = asyncio.get_running_loop().time()
        self._on_done()

    async def _attempt(self, step: Step, assignment: Assignment, device: Device | None) -> None:
        try:
            await self._take(step, assignment, device)
        except (ReplicaError, EngineError, VolumeError) as error:
            self._errors[step] = str(error)
            fields = f"volume={assignment.name} step={step.name.lower()} error={error}"
            self._backoff.record_failure(step.name, f"step on a replicated volume failed: {fields}")
        else:
            self._errors.pop(step, None)
            self._backoff.reset(step.name)
            if step in _LOGGED:
                logger.info("%s: volume=%s epoch=%d", _LOGGED[step], assignment.name, assignment.epoch)

    async def _take(self, step: Step, assignment: Assignment, device: Device | None) -> None:
        replicas, key = self._replicas, assignment.id
        match step:
            case Step.RESERVE:
                await replicas.create(key, assignment.name, assignment.size)
            case Step.CONNECT:
                assert assignment.link is not None
                is_stale = assignment.role == "secondary" and not assignment.current
                await replicas.connect(key, assignment.link, discard=is_stale)
            case Step.PROMOTE:
                await replicas.promote(key, alone=not assignment.converting, force=assignment.forced)
            case Step.MOUNT:
                await replicas.mount(key, assignment.labels)
            case Step.JOB:
                await self._run_job(assignment)
                self._done_job = assignment.job_id
            case _:
                await getattr(replicas, step.name.lower())(key)

    async def _run_job(self, assignment: Assignment) -> None:
        is_last = assignment.job.startswith("finish")
        await self._check_users(assignment.name, idle=is_last)
        if assignment.converting:
            await self._replicas.format(assignment.id)
            await self._replicas.copy_in(assignment.id)
        else:
            await self._replicas.copy_out(assignment.id)
        await self._check_users(assignment.name, idle=is_last)
        if assignment.job == "finish-out":
            await self._replicas.make_plain(assignment.id)

    async def _check_users(self, name: str, *, idle: bool) -> None:
        """Raise ReplicaError if the volume has a driver or options, or a running container is in the way.

        No hold stops a standalone container, so one fails the job before any task is stopped in vain.
        """
        for volume in await self._agent.volumes.find(name):
            if volume.driver != "local" or volume.options:
                raise ReplicaError(f"volume {name} has a driver or options, so it cannot be replicated")
            users = [item.name for item in volume.containers if item.running and (idle or not item.task_id)]
            if users:
                raise ReplicaError(
                    f"volume {name} is in use by running container {', '.join(users)}: stop that"
                )
