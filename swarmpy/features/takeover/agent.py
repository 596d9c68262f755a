"""Inspects a Compose project for a manager, and stops or starts it for the leader."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable
from contextlib import suppress
from functools import cached_property

from swarmpy.agent.parts import AgentPart
from swarmpy.agent.task_access import keep_alive
from swarmpy.agent.volumes import with_cluster_errors
from swarmpy.features.takeover.port import Projects
from swarmpy.model.calls import DONE
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.objects import OldContainer, OldProject
from swarmpy.model.streams.takeovers import INSPECT, STEP, Found, Query, Step
from swarmpy.ports import Channel
from swarmpy.streams import tunnel
from swarmpy.streams.calls import Handler, answer, handle

logger = logging.getLogger(__name__)

HEALTH_TIMEOUT = 120.0
"""Seconds for which containers wait for the health checks of an earlier stage."""
HEALTH_INTERVAL = 0.25


def _by_stage(project: OldProject) -> list[list[OldContainer]]:
    numbers = sorted({one.stage for one in project.containers})
    return [[one for one in project.containers if one.stage == number] for number in numbers]


async def _all(work: Iterable[Awaitable[None]]) -> None:
    """Raise the first error only once all have ended, so that the next step meets none in progress."""
    for result in await asyncio.gather(*work, return_exceptions=True):
        if isinstance(result, BaseException):
            raise result


class TakeoverPart(AgentPart):
    """Loads its adapter at the first call. Takes one step at a time, and each to its end."""

    def __init__(self, projects: Callable[[], Projects]) -> None:
        self._make_projects = projects
        self._lock = asyncio.Lock()
        self._steps: set[asyncio.Task[None]] = set()
        self._restarted: dict[str, str] = {}
        """By project, the ID of the release for which it was last started again."""

    @cached_property
    def _projects(self) -> Projects:
        return self._make_projects()

    def handlers(self) -> Iterable[Handler]:
        """Return the handlers of both calls."""
        return map(with_cluster_errors, (answer(INSPECT, self._inspect), handle(STEP, self._serve)))

    async def stop(self) -> None:
        """End the steps. The leader repeats them."""
        for task in self._steps:
            task.cancel()

    async def _inspect(self, query: Query) -> Found:
        return await self._projects.inspect(query.project)

    async def _serve(self, channel: Channel, step: Step) -> None:
        task = asyncio.create_task(self._take(step), name="takeover-step")
        self._steps.add(task)
        task.add_done_callback(self._steps.discard)
        async with tunnel.running(keep_alive(channel)):
            await asyncio.shield(task)
        await channel.send(STEP.encode_reply(DONE))

    async def _take(self, step: Step) -> None:
        async with self._lock:
            match step.action:
                case "bind":
                    for name, folder in step.folders.items():
                        await self._projects.bind_volume(name, folder)
                case "stop":
                    await self._stop(step)
                case "start":
                    await self._start(step)
                case "unblock" | "block":
                    if step.action == "unblock":
                        await self._check_networks(step.project)
                    for container in await self._present(step.project):
                        await self._projects.reconnect(container, is_blocked=step.action == "block")
                case "resume":
                    await _all(map(self._resume, await self._present(step.project)))
                case "expire":
                    for container in step.project.containers:
                        if not await self._projects.remove_unused(container.id):
                            logger.info("old container kept: container=%s", container.name)
        logger.info("take-over step ended: step=%s project=%s", step.action, step.project.name)

    async def _present(self, project: OldProject) -> list[OldContainer]:
        keys = await self._projects.container_ids(project.name)
        return [one for one in project.containers if one.id in keys]

    async def _check_networks(self, project: OldProject) -> None:
        if await self._projects.has_other_network(project):
            raise FailedPrecondition("the node has yet to remove the stack's networks")

    async def _stop(self, step: Step) -> None:
        project = step.project
        if self._restarted.get(project.name) == step.release_id:  # the request of a former leader
            raise FailedPrecondition("this take-over has been undone")
        if await self._projects.container_ids(project.name) != {one.id for one in project.containers}:
            raise FailedPrecondition("the project's containers have changed meanwhile: repeat the command")
        await _all(self._projects.set_restart(one.id, "no") for one in project.containers)
        for stage in reversed(_by_stage(project)):
            await _all(self._projects.stop(one.id) for one in stage)
        await _all(map(self._projects.remove_network, project.networks))

    async def _start(self, step: Step) -> None:
        """Start all that can start, and then raise the first error. One that Compose has replaced is gone."""
        project = step.project
        self._restarted[project.name] = step.release_id
        present = await self._present(project)
        await self._check_networks(project)
        await self._projects.create_networks(project)
        earlier: list[OldContainer] = []
        errors: list[BaseException] = []
        for stage in _by_stage(project):
            await self._await_health(earlier)
            earlier = [one for one in stage if one in present]
            results = await asyncio.gather(*map(self._revive, earlier), return_exceptions=True)
            errors += filter(None, results)
        if errors:
            raise errors[0]

    async def _revive(self, container: OldContainer) -> None:
        await self._projects.reconnect(container, is_blocked=False)
        await self._resume(container)
        if container.is_running:
            await self._projects.start(container.id)

    async def _resume(self, container: OldContainer) -> None:
        await self._projects.set_restart(container.id, container.restart, container.max_restarts)

    async def _await_health(self, containers: list[OldContainer]) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(HEALTH_TIMEOUT):
                for container in containers:
                    while await self._projects.is_starting(container.id):  # noqa: ASYNC110  it has no event
                        await asyncio.sleep(HEALTH_INTERVAL)
