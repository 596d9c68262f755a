"""Reports the node condition DISK_FAILURE while test writes to one of the node's disks fail or hang."""

import asyncio
from collections.abc import Awaitable, Callable, Mapping
from functools import partial
from typing import Any

from swarmpy.agent.health import NodeHealth
from swarmpy.agent.local_state import LocalState
from swarmpy.agent.parts import AgentPart
from swarmpy.agent.write_probe import HUNG_AFTER, WriteProbe
from swarmpy.features.disks.port import DiskTester
from swarmpy.model.conditions import DISK_FAILURE, Condition
from swarmpy.streams.task_group import TaskGroup

RECOVERY_PASSES = 3
"""The consecutive good writes after which a disk works again."""
FIX = "see 'dmesg' on the node; repair or replace the disk, and then reboot the machine"


class FailureMonitor(AgentPart):
    """Probes each disk on its own, so that one which hangs hides nothing about the others."""

    def __init__(self, tester: DiskTester, health: NodeHealth, state: LocalState) -> None:
        self._tester = tester
        self._health = health
        self._state = state
        self._disks: Mapping[str, str] = {}
        self._disks_changed = asyncio.Event()
        self._probes: dict[str, WriteProbe] = {}
        self._failures: dict[str, str] = {}
        """What is wrong, by the disk's name."""

    def on_engine_info(self, info: Mapping[str, Any]) -> None:
        """Follow the Engine to another data directory."""
        if (disks := self._tester.disks(info)) != self._disks:
            self._disks = disks
            self._disks_changed.set()

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the loop that runs the probes."""
        return {"disk-probes": self._run}

    async def wipe(self) -> None:
        """Stop probing, and delete the test files."""
        directories = list(self._disks.values())
        self._disks = {}
        self._disks_changed.set()
        for directory in directories:
            await self._tester.clean(directory)

    async def _run(self) -> None:
        while True:
            self._disks_changed.clear()
            self._probes = {
                name: WriteProbe(partial(self._tester.write, directory), self._assess)
                for name, directory in self._disks.items()
            }
            async with TaskGroup() as group:
                tasks = [group.create_task(probe.run()) for probe in self._probes.values()]
                await self._disks_changed.wait()
                for task in tasks:
                    task.cancel()

    def _assess(self) -> None:
        self._state.has_suspect_disk = any(probe.is_suspect for probe in self._probes.values())
        self._failures = {name: text for name in self._probes if (text := self._failure(name))}
        if self._failures:
            self._health.report(Condition(DISK_FAILURE, "; ".join(self._failures.values()), FIX))
        else:
            self._health.clear(DISK_FAILURE)

    def _failure(self, name: str) -> str:
        probe = self._probes[name]
        if probe.error:
            return f"disk {name} cannot be written: {probe.error}"
        if probe.hangs:
            return f"disk {name} hangs: a test write took more than {HUNG_AFTER} s"
        return self._failures.get(name, "") if probe.passes < RECOVERY_PASSES else ""
