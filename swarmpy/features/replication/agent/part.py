"""Connects the reconciler to the agent. A node that has never had a copy does not import it."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable, Mapping
from contextlib import suppress
from functools import cached_property
from typing import Any

from msgspec.structs import replace

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.features.replication.port import ReplicaError, ReplicaHost
from swarmpy.model.objects import NodeDescription, ReplicaSupport
from swarmpy.model.streams.replicas import SYNC, Assignments
from swarmpy.ports import Channel
from swarmpy.streams.calls import Handler, handle
lazy from swarmpy.features.replication.agent.reconciler import Reconciler

EXAMINE_INTERVAL = 20.0
"""Seconds between checks of the free space, or for a package that may have been installed."""
ROOM_STEP = 1 / 16
"""The share by which the described room may exceed the real one, so that it rarely changes."""


class ReplicationPart(AgentPart):
    """Serves the leader's stream, and says in the node's description whether it can hold copies."""

    def __init__(self, agent: AgentContext, host: ReplicaHost) -> None:
        self._agent = agent
        self._host = host
        self._is_needed = asyncio.Event()
        self._support: ReplicaSupport | None = None
        self._package_problem: str | None = None
        self._storage_problem: str | None = None
        """Each is None before its first check, and is checked until it is ""."""

    @cached_property
    def _reconciler(self) -> Reconciler:
        return Reconciler(self._agent, self._host.replicas)

    def handlers(self) -> Iterable[Handler]:
        """Return the handler of the leader's stream."""
        return [handle(SYNC, self._serve)]

    async def restore(self) -> None:
        """Find out what to say in the first description. What needs the Engine follows."""
        await self._check()

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return the reconciler's loop, and the one that keeps the description current."""
        return {"replicas": self._run, "replica-support": self._keep_examining}

    def on_engine_info(self, info: Mapping[str, Any]) -> None:
        """Follow the Engine to another data directory, whose file system may differ."""
        if directory := info.get("DockerRootDir"):
            self._host.note_engine_root(directory)

    def describe(self, description: NodeDescription) -> NodeDescription:
        """Add whether the node can hold copies, and whether it does."""
        return replace(description, replication=self._support)

    async def _check(self) -> None:
        if self._package_problem != "":
            try:
                self._package_problem = await self._host.check()
            except ReplicaError as error:
                self._package_problem = str(error)
        support = self._support or ReplicaSupport()
        problem = self._package_problem or self._storage_problem or ""
        with suppress(OSError):  # the disk has failed
            support = replace(support, has_copies=await asyncio.to_thread(self._host.has_copies))
        self._support = replace(support, problem=problem)
        if self._support.has_copies:
            self._is_needed.set()

    async def _measure(self) -> None:
        support = self._support
        if support is None or self._package_problem:
            return
        room = None
        with suppress(ReplicaError):  # the Engine is down
            support = replace(support, file_system=await self._host.file_system())
            room = _described_room(await self._host.room(), support.room)
            if self._storage_problem != "":
                self._storage_problem = await self._host.check_storage()
        self._support = replace(support, problem=self._storage_problem or "", room=room)

    async def _keep_examining(self) -> None:
        described = self._support
        while True:
            await self._measure()
            if self._support != described:
                described = self._support
                self._agent.description_changed()
            await asyncio.sleep(EXAMINE_INTERVAL)
            await self._check()

    async def shut_down(self) -> None:
        """Flush and disconnect the copies while the network is still up."""
        if self._is_needed.is_set():
            await self._reconciler.shut_down()

    async def stop(self) -> None:
        """Leave the copies working."""
        if self._is_needed.is_set():
            await self._host.replicas.close()

    async def wipe(self) -> None:
        """Take the copies out of service. Their data stays, as that of other volumes does."""
        await self.shut_down()

    async def _run(self) -> None:
        await self._is_needed.wait()
        await self._reconciler.run()

    async def _serve(self, channel: Channel, first: Assignments) -> None:
        self._is_needed.set()
        await self._reconciler.serve(channel, first)


def _described_room(room: int, described: int | None) -> int:
    """Return the free space to report, rounded up so that it seldom changes.

    Each change is a Raft entry. Reporting too much only lets a copy be tried, but too little would refuse it.
    """
    if described is not None and room <= described <= room * (1 + ROOM_STEP):
        return described
    return int(room * (1 + ROOM_STEP / 2))
