"""Connects the disk monitor, the cleanup and log rotation to an agent."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import AbstractAsyncContextManager
from dataclasses import replace
from typing import Any

from msgspec import structs

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.features.disks.agent.cleanup import DiskStreams
from swarmpy.features.disks.agent.log_rotation import LogRotation
from swarmpy.features.disks.agent.monitor import DiskMonitor
from swarmpy.features.disks.port import DiskPorts
from swarmpy.model.messages import ClusterUpdate, LeaderMessage, Welcome
from swarmpy.model.objects import NodeDescription
from swarmpy.plan.agent.tasks.model import Create
from swarmpy.ports.metrics import NodeMetrics
from swarmpy.streams.calls import Handler


class DisksPart(AgentPart):
    """Watches one node's disks."""

    def __init__(self, agent: AgentContext, ports: DiskPorts) -> None:
        self.monitor = DiskMonitor(
            ports, agent.disk, agent.clock, agent.state, lambda _pressure: agent.description_changed()
        )
        self._streams = DiskStreams(self.monitor, agent.cluster_id)
        self._log_rotation = LogRotation(agent.engine)
        self._located = asyncio.Event()

    def handlers(self) -> Iterable[Handler]:
        """Return the handlers that report the node's use and free its disk."""
        return self._streams.handlers()

    async def restore(self) -> None:
        """Read the ledger and the last state of the disks."""
        await self.monitor.restore()

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the monitor's loop."""
        return {"disks": self._run}

    async def _run(self) -> None:
        await self._located.wait()
        await self.monitor.run()

    def on_message(self, message: LeaderMessage) -> None:
        """Apply the cluster's threshold."""
        if isinstance(message, Welcome | ClusterUpdate):
            self.monitor.set_threshold(message.disk_threshold)

    def on_engine_info(self, info: Mapping[str, Any]) -> None:
        """Find the Engine's directories."""
        self.monitor.host.locate(info)
        self._located.set()

    def describe(self, description: NodeDescription) -> NodeDescription:
        """Add whether a disk is filling."""
        return structs.replace(description, disk=self.monitor.pressure)

    def measure(self, metrics: NodeMetrics) -> NodeMetrics:
        """Add what the host uses."""
        return replace(metrics, usage=self.monitor.usage)

    def fetching(self, reference: str, /) -> AbstractAsyncContextManager[object]:
        """Record the image as swarmpy's."""
        return self.monitor.fetching(reference)

    async def amend_container(self, action: Create, config: Mapping[str, Any], /) -> Mapping[str, Any]:
        """Add log rotation, if the cluster asks for it."""
        return await self._log_rotation.apply(config) if action.rotate_logs else config

    def engine_disconnected(self) -> None:
        """Read the Engine's log defaults again."""
        self._log_rotation.engine_restarted()
