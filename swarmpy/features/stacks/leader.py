"""Drives the running releases. All their progress is in the cluster state, so a new leader just continues."""

import asyncio
import logging
from collections import deque
from collections.abc import AsyncIterator, Callable

from swarmpy.features.stacks.plan.releases import progress
from swarmpy.features.stacks.streams import BASELINE_TIMEOUT, keep_logs, sample_routes
from swarmpy.manager.leader_loop import LeaderContext
from swarmpy.model.commands import AdvanceRelease
from swarmpy.model.errors import ClusterError
from swarmpy.model.limits import LAST_LOG_LINE_LENGTH, LAST_LOG_LINES
from swarmpy.model.objects import Release, Task
from swarmpy.model.streams.failure_logs import FailureLogs, TaskLog
from swarmpy.model.streams.route_health import MAX_PROBE_TIMEOUT
from swarmpy.plan.access.masking import mask_for
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.plan.releases import history
from swarmpy.ports import LogQuery, TaskLogFrame
from swarmpy.streams.task_group import TaskGroup
lazy from swarmpy.features.stacks.plan.route_check.judge import ReleaseJudge

logger = logging.getLogger(__name__)

STEP_INTERVAL = 0.1
"""Seconds between attempts to apply a step that waits."""
JUDGE_INTERVAL = 0.5
"""Seconds between checks of a release's services."""
SAMPLE_INTERVAL = 1.0
"""Seconds between samples of its routes."""
LOG_TIMEOUT = 3.0
"""Seconds by which the node of a failed task may delay the rollback."""
MAX_LOGGED_SERVICES = 5
ReadLogs = Callable[[tuple[str, ...], LogQuery], AsyncIterator[list[TaskLogFrame]]]
"""`ControlPlane.logs`."""


class ReleaseDriver:
    """Runs during one term."""

    def __init__(self, leader: LeaderContext, logs: ReadLogs) -> None:
        self._logs = logs
        self._leader = leader
        self._judged: set[str] = set()

    async def run(self) -> None:
        """Advance the releases until cancelled."""
        async with TaskGroup() as group:
            while True:
                await self._leader.wait_until(lambda state: history.running(state) or history.judged(state))
                for key in history.judged(self._leader.state):
                    if key not in self._judged:
                        self._judged.add(key)
                        group.create_task(self._judge_routes(key))
                releases = history.running(self._leader.state)
                for release in releases:
                    await self._advance(release)
                    await asyncio.sleep(0)
                await asyncio.sleep(STEP_INTERVAL if any(item.steps for item in releases) else JUDGE_INTERVAL)

    async def _judge_routes(self, key: str) -> None:
        """Sample the routes of a release's stack until it has a verdict."""
        leader = self._leader
        judge = ReleaseJudge()
        while (release := leader.state.releases.get(key)) and release.awaits_verdict:
            queries = judge.queries(leader.now(), leader.state, release)
            timeout = BASELINE_TIMEOUT if release.awaits_baselines else MAX_PROBE_TIMEOUT
            samples = await sample_routes(leader.open_stream, leader.state, queries, timeout)
            if command := judge.look(leader.now(), leader.state, release, samples):
                try:
                    await leader.submit(command)
                except ClusterError as error:  # the next sample decides again
                    logger.info(
                        "verdict on release not applied: stack=%r error=%r", release.stack, error.message
                    )
            await asyncio.sleep(SAMPLE_INTERVAL)
        self._judged.remove(key)

    async def _advance(self, release: Release) -> None:
        state = self._leader.state
        if state.releases.get(release.id) is not release or release.awaits_data or release.takeover:
            return
        if not release.steps:
            verdict = release_outcome.judge(self._leader.now(), state, release)
            if verdict.state == "running":
                return
            if verdict.state == "failed":
                await self._keep_logs(release, verdict.failed)
        try:
            await self._leader.submit(AdvanceRelease(id=release.id))
        except ClusterError as error:
            logger.warning("release not advanced: stack=%r error=%r", release.stack, error.message)

    async def _keep_logs(self, release: Release, failed: tuple[str, ...]) -> None:
        """Save the failed tasks' last log lines, before a rollback or the next release removes the
        containers.
        """
        state = self._leader.state
        # Include the changed services, since a service may have failed because of a dependency.
        services = dict.fromkeys((*failed, *release.changed))
        tasks = list(progress.failed_tasks(state, services))
        if release.route_check and not tasks:
            tasks = list(filter(None, map(state.tasks.get, release.route_check.tasks)))
        tasks = tasks[:MAX_LOGGED_SERVICES]
        if not tasks:
            return
        tails = await asyncio.gather(*(self._tail(release.stack, task) for task in tasks))
        logs = FailureLogs(release=release.id, tasks=tuple(tails))
        for problem in (await keep_logs(self._leader.open_stream, state, logs)).values():
            logger.warning("logs of failed release not stored: stack=%r error=%r", release.stack, problem)

    async def _tail(self, stack: str, task: Task) -> TaskLog:
        lines = deque[str](maxlen=LAST_LOG_LINES)
        problem = ""
        try:
            async with asyncio.timeout(LOG_TIMEOUT):
                async for frames in self._logs((task.id,), LogQuery(tail=LAST_LOG_LINES)):
                    for frame in frames:
                        problem = frame.problem or problem
                        lines.extend(
                            line.decode(errors="backslashreplace") for line in frame.data.splitlines()
                        )
        except TimeoutError:
            problem = f"its node did not answer within {LOG_TIMEOUT:g} s"
        except ClusterError as error:
            problem = error.message
        mask = mask_for(self._leader.state, stack, task)
        return TaskLog(
            service=task.service_name,
            task=task.id,
            lines=tuple(_shorten(mask.apply(line)) for line in lines),
            problem=_shorten(problem),
        )


def _shorten(line: str) -> str:
    return line if len(line) <= LAST_LOG_LINE_LENGTH else f"{line[: LAST_LOG_LINE_LENGTH - 1]}…"
