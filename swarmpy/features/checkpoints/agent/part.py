"""Serves the leader's steps, and tells each trial what the agent does with its tasks."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from functools import cached_property

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.agent.task_access import keep_alive
from swarmpy.agent.volumes import with_cluster_errors
from swarmpy.features.checkpoints.agent.trial import POLL_INTERVAL, Trial
from swarmpy.features.checkpoints.port import CheckpointPorts
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.checkpoints import STEP, Step
from swarmpy.plan.agent.tasks.model import Start
from swarmpy.ports import Channel
from swarmpy.streams import tunnel
from swarmpy.streams.calls import Handler, handle
lazy from swarmpy.features.checkpoints.agent.steps import StepRunner

logger = logging.getLogger(__name__)


class CheckpointPart(AgentPart):
    """Loads its adapters at the first step."""

    def __init__(self, agent: AgentContext, ports: Callable[[], CheckpointPorts]) -> None:
        self._agent = agent
        self._ports = ports
        self._trials: dict[int, Trial] = {}
        """By the number of their checkpoint."""
        self._has_work = asyncio.Event()

    @cached_property
    def _runner(self) -> StepRunner:
        return StepRunner(self._ports(), self._agent.volumes, self._agent.state, self._trials)

    def handlers(self) -> Iterable[Handler]:
        """Return the handler of the steps."""
        return [with_cluster_errors(handle(STEP, self._serve))]

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the loop that collects the trials' evidence."""
        return {"checkpoint-trials": self._watch}

    async def _serve(self, channel: Channel, step: Step) -> None:
        """Take a step. Only a precopy ends with its caller: the others must not stop halfway."""

        async def run() -> None:
            outcome = await self._runner.run(step)
            self._has_work.set()
            logger.info(
                "checkpoint step ended: step=%s volumes=%s refusal=%r",
                step.action,
                ",".join(step.volumes),
                outcome.refusal,
            )
            await channel.send(STEP.encode_reply(outcome))

        if step.action == "precopy":
            await tunnel.race(run(), keep_alive(channel))
            return
        async with tunnel.running(keep_alive(channel)):
            await run()

    async def _watch(self) -> None:
        while True:
            await self._has_work.wait()
            await asyncio.sleep(POLL_INTERVAL)
            for local in self._agent.state.tasks.values():
                if local.status.state is TaskState.RUNNING:
                    self._expose(local.id, "the new version was given traffic")
            for trial in list(self._trials.values()):
                await trial.check(final=False)
            if all(trial.exposure for trial in self._trials.values()):
                self._has_work.clear()

    def _open_trials(self, task_id: str) -> Iterator[Trial]:
        local = self._agent.state.tasks.get(task_id)
        for trial in self._trials.values():
            if local is not None and local.assigned.service_id == trial.service_id and not trial.exposure:
                yield trial

    def _expose(self, task_id: str, reason: str) -> None:
        for trial in self._open_trials(task_id):
            trial.expose(reason)

    def check_start(self, action: Start, /) -> None:
        """Have the task's container watched."""
        for trial in self._open_trials(action.key):
            trial.monitor.expect(action.container_id)

    def sandbox_joined(self, task_id: str, path: str, /) -> None:
        """Have the task's network namespace watched."""
        for trial in self._open_trials(task_id):
            trial.monitor.add_sandbox(path)

    def port_forwarded(self, task_id: str, /) -> None:
        """Record the connection, which comes from inside the container's network namespace."""
        self._expose(task_id, "a port was forwarded to the new version")

    async def stop(self) -> None:
        """End the trials."""
        for trial in list(self._trials.values()):
            await trial.end()
