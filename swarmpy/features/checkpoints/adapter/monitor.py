"""`EngineMonitor`: evidence of access from the Engine's events and from the containers' network namespaces.

The events are read from the Engine's buffer instead of a stream, which may drop some without saying so. Each
reading must contain the last event of the one before. An overflow or a restart of the Engine breaks that.
"""

import asyncio
import time
from typing import Any, Self

from swarmpy.adapters.docker.client import READ_TIMEOUT, DockerClient
from swarmpy.adapters.docker.decoding import parse_json_line
from swarmpy.adapters.linux.sandboxes import MountWatcher, is_mounted
from swarmpy.features.checkpoints.adapter.sandbox import Sandbox
from swarmpy.ports import EngineError, NetworkError

MOUNT_TIMEOUT = 60.0
"""Seconds from a container's first endpoint until its network namespace must exist."""
GAP = "the node could not watch the new version all the time"
Event = dict[str, Any]


class EngineMonitor:
    """Implements `AccessMonitor`. Its caller runs one `check` or `close` at a time."""

    def __init__(self, client: DockerClient, volumes: tuple[str, ...]) -> None:
        self._client = client
        self._volumes = volumes
        self._last_event: Event = {}
        self._expected: set[str] = set()
        self._health_checks: dict[str, str] = {}
        self._mounts = MountWatcher()
        self._openings: dict[str, asyncio.Task[None]] = {}
        self._sandboxes: dict[str, Sandbox] = {}
        """Both by path."""
        self._unwatched_starts = 0
        """The starts that the Engine has reported, less the network namespaces that were opened."""

    @classmethod
    async def start(cls, client: DockerClient, volumes: tuple[str, ...]) -> Self:
        """Begin to watch. Raises EngineError."""
        monitor = cls(client, volumes)
        if events := await monitor._buffered_events():
            monitor._last_event = events[-1]
        return monitor

    def expect(self, container_id: str) -> None:
        """Note a container of the new version."""
        self._expected.add(container_id)

    def add_sandbox(self, path: str) -> None:
        """Open the network namespace as soon as it exists."""
        if path not in self._openings:
            self._openings[path] = asyncio.create_task(self._open(path), name="checkpoint-sandbox")

    async def _open(self, path: str) -> None:
        if not await self._mounts.wait_for(path, timeout=MOUNT_TIMEOUT):
            return
        try:
            self._sandboxes[path] = Sandbox(path)
        except OSError:
            return  # its start stays unwatched
        self._unwatched_starts -= 1
        await asyncio.to_thread(self._sandboxes[path].add_counter)

    async def check(self, *, final: bool) -> str:
        """Return how a client may have reached the data, or ""."""
        try:
            found = await self._check_sandboxes() or await self._check_events()
        except (EngineError, NetworkError, OSError) as error:
            return f"{GAP} ({error})"
        has_gap = self._unwatched_starts > 0 or self._openings.keys() != self._sandboxes.keys()
        if not found and final and has_gap:
            return GAP
        return found

    async def _check_sandboxes(self) -> str:
        for path, sandbox in list(self._sandboxes.items()):
            await asyncio.wait([self._openings[path]])
            has_ended = not is_mounted(path)
            if await asyncio.to_thread(sandbox.was_reached):
                return "a client has connected to the new version"
            if has_ended:
                del self._openings[path]
                await asyncio.to_thread(self._sandboxes.pop(path).close)
        return ""

    async def _buffered_events(self) -> list[Event]:
        seconds, nanoseconds = divmod(time.time_ns(), 10**9)
        query = {"since": str(self._last_event.get("time", 2) - 1), "until": f"{seconds}.{nanoseconds:09}"}
        async with self._client.stream("GET", "/events", query=query, read_timeout=READ_TIMEOUT) as response:
            return [parse_json_line(line) for line in (await response.read()).splitlines()]

    async def _check_events(self) -> str:
        events = await self._buffered_events()
        if self._last_event not in events:
            return GAP
        for event in events[events.index(self._last_event) + 1 :]:
            if found := await self._judge(event):
                return found
            self._last_event = event
        return ""

    async def _judge(self, event: Event) -> str:
        actor = event["Actor"]
        action, _, command = event["Action"].partition(": ")
        if (event["Type"], action) == ("volume", "mount") and actor["ID"] in self._volumes:
            if actor["Attributes"].get("container") not in self._expected:
                return f"another container has mounted volume {actor['ID']}"
        elif event["Type"] == "container" and actor["ID"] in self._expected:
            if action == "start":
                self._unwatched_starts += 1
            elif action in ("attach", "extract-to-dir"):
                return "files or input were sent to the new version's container"
            elif action == "exec_create" and command.strip() != await self._health_check(actor["ID"]):
                return "a command was run in the new version's container"
        return ""

    async def _health_check(self, container_id: str) -> str:
        """Return the container's health check as events name it, because the Engine runs it with exec."""
        if container_id not in self._health_checks:
            config = (await self._client.request("GET", f"/containers/{container_id}/json"))["Config"]
            kind, *words = (config.get("Healthcheck") or {}).get("Test") or ["NONE"]
            if kind == "CMD-SHELL":
                words = [*(config.get("Shell") or ("/bin/sh", "-c")), *words]
            self._health_checks[container_id] = " ".join(words).strip()
        return self._health_checks[container_id]

    async def close(self) -> None:
        """Let go of the network namespaces."""
        for path, opening in self._openings.items():
            if path not in self._sandboxes:
                opening.cancel()
        await asyncio.gather(*self._openings.values(), return_exceptions=True)
        self._openings.clear()
        while self._sandboxes:
            _, sandbox = self._sandboxes.popitem()
            await asyncio.to_thread(sandbox.close)
