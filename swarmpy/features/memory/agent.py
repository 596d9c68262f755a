"""Watches a node's memory, reports a lasting shortage, and ends a build or task before the node stalls."""

import asyncio
import logging
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress

import msgspec

from swarmpy.agent import journal
from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.features.memory.plan import culprit, growth, pressure, reports
from swarmpy.features.memory.plan.pressure import Danger, Reading
from swarmpy.features.memory.port import HostMemory
from swarmpy.model import decoding, status_text
from swarmpy.model.conditions import MEMORY_PRESSURE
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.messages import ClusterUpdate, LeaderMessage, Welcome

logger = logging.getLogger(__name__)

SETTING_FILE = f"{journal.DIRECTORY}/memory-guard"
HISTORY_FILE = f"{journal.DIRECTORY}/memory-history"
SAVE_INTERVAL = 600.0
"""Seconds between saves of the memory history.

The saved history lets a restarted daemon still recognize a slow leak.
"""
SETTLE_TIME = {Danger.IMMINENT: 2.0, Danger.EXHAUSTED: 0.3}
"""Seconds to wait after a kill before the next one, so that the killed task's memory can be freed."""
BUILD_SETTLE_TIME = 5.0
"""Seconds to wait after ending a build, which the Engine needs time to stop.

The wait ends early if the node cannot wait any longer.
"""


class MemoryGuard(AgentPart):
    """Ends a build or kills a task when the node is about to run out of memory.

    Nothing is awaited between a reading and the kill that follows from it.
    """

    def __init__(self, agent: AgentContext, host: HostMemory) -> None:
        self._agent = agent
        self._state = agent.state
        self._host = host
        self._is_on = False
        self._setting_changed = asyncio.Event()
        self._recent: list[Reading] = []
        self._history: list[growth.Sample] = []
        self._saved: list[growth.Sample] = []
        self._shortage = reports.Shortage()
        self._killed_at = float("-inf")
        self._build_ended_at = float("-inf")

    async def restore(self) -> None:
        """Read the saved setting and the memory history.

        The setting is saved so that it also applies while there is no leader.
        """
        disk = self._agent.disk
        with suppress(OSError):
            self._is_on = await disk.run_blocking(lambda: disk.read(SETTING_FILE)) == b"on"
        with suppress(OSError, msgspec.DecodeError):
            data = await disk.run_blocking(lambda: disk.read(HISTORY_FILE))
            self._saved = decoding.from_msgpack(data or b"", list[growth.Sample])

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the loops. Saving has its own, since a disk can hang."""
        return {
            "memory": self._watch,
            "memory-setting": self._keep_setting,
            "memory-history": self._keep_history,
        }

    def on_message(self, message: LeaderMessage) -> None:
        """Apply the cluster's setting."""
        if isinstance(message, Welcome | ClusterUpdate) and message.memory_guard != self._is_on:
            self._is_on = message.memory_guard
            self._setting_changed.set()

    async def _keep_setting(self) -> None:
        while True:
            await self._setting_changed.wait()
            self._setting_changed.clear()
            await self._save(SETTING_FILE, b"on" if self._is_on else b"off")

    async def _keep_history(self) -> None:
        while True:
            await asyncio.sleep(SAVE_INTERVAL)
            await self._save(HISTORY_FILE, msgspec.msgpack.encode(self._history))

    async def _save(self, name: str, data: bytes) -> None:
        disk = self._agent.disk
        try:
            await disk.run_blocking(lambda: disk.mkdir(journal.DIRECTORY))
            await disk.run_blocking(lambda: disk.replace(name, data))
        except OSError as error:
            logger.warning("cannot save the memory guard's file: file=%s error=%s", name, error)

    async def _watch(self) -> None:
        while True:
            reading = self._host.read(self._agent.clock.monotonic())
            self.check(reading)
            await asyncio.sleep(pressure.interval(reading))

    def check(self, reading: Reading) -> None:
        """Act on one reading. Raises OSError."""
        self._recent = pressure.with_reading(self._recent, reading)
        danger = pressure.danger(self._recent)
        if growth.is_due(self._history, reading, danger):
            self._sample(reading)
            if danger and self._is_on and reading.at - self._killed_at >= SETTLE_TIME[danger]:
                self._relieve(reading, danger)
        self._shortage = reports.follow(self._shortage, reading, self._history)
        if self._shortage.condition:
            self._agent.health.report(self._shortage.condition)
        else:
            self._agent.health.clear(MEMORY_PRESSURE)

    def _sample(self, reading: Reading) -> None:
        started = {
            local.status.container_id: local
            for local in self._state.tasks.values()
            if local.status.container_id and local.status.state not in TERMINAL
        }
        uses = self._host.uses({key: local.status.pid for key, local in started.items()})
        tasks = {started[key].id: use for key, use in uses.items()}
        sample = growth.Sample(reading.at, reading.available, tasks)
        if not self._history:
            self._history = growth.resumed(self._saved, sample)
            self._saved = []
        elif self._has_unsampled_old_task(reading, tasks):
            self._history = []
        self._history = growth.with_sample(self._history, sample)

    def _has_unsampled_old_task(self, reading: Reading, tasks: Mapping[str, int]) -> bool:
        """Return whether a task is new to the samples, although it has been running for a long time.

        That happens after the journal is lost, for example. The task's whole use would then count as growth,
        so the caller clears the history.
        """
        last = self._history[-1]
        new = tasks.keys() - last.tasks.keys()
        long_ago = self._agent.clock.now() - (reading.at - last.at + growth.BURST) * 1e9
        listed = self._state.task_containers
        return any(one.task_id in new and 0 < one.started_at < long_ago for one in listed)

    def _relieve(self, reading: Reading, danger: Danger) -> None:
        if reading.at - self._build_ended_at < BUILD_SETTLE_TIME and pressure.can_wait(self._recent):
            return
        if self._state.builds:
            self._build_ended_at = reading.at
            end_build = self._state.builds.pop()
            end_build(reports.build_reason(reading))
            logger.warning("build ended for lack of memory: available=%d", reading.available)
        elif key := culprit.choose(self._history, self._candidates(), danger, reading.total):
            self._killed_at = reading.at
            local = self._state.tasks[key]
            use = self._history[-1].use(key)
            self._host.kill(local.status.container_id)
            self._state.record_kill(key, reports.task_reason(use, reading))
            self._agent.tasks_changed()
            logger.warning(
                "task killed for lack of memory: task=%s use=%d available=%d",
                local.assigned.name,
                use,
                reading.available,
            )

    def _candidates(self) -> list[culprit.Candidate]:
        measured = (self._state.tasks[key] for key in self._history[-1].tasks)
        alive = [local.assigned for local in measured if not status_text.guard_kill(local.stop_reason)]
        volumes = {one.task_id: one.written_volumes for one in self._state.task_containers}
        return culprit.candidates(alive, volumes)
