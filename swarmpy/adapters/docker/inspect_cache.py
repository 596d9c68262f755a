"""A cache of container inspect results, invalidated by Engine events and listings."""

import json
import logging
import re
import time
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

from swarmpy.adapters.docker.client import READ_TIMEOUT, DockerClient
from swarmpy.adapters.docker.decoding import container_from_inspect, container_from_list
from swarmpy.ports import EngineError, EngineUnavailableError, ObservedContainer

logger = logging.getLogger(__name__)

INSPECT_TIMEOUT = 5.0
"""Seconds for which one container may delay a poll. It is short because the Engine has just responded to the
listing.
"""
RETRY_INTERVAL, FIRST_RETRY_INTERVAL = 60.0, 10.0
"""Seconds before retrying an inspect that timed out. The shorter applies if none has succeeded yet."""
MAX_TIMEOUTS = 3
"""Number of inspect timeouts in one poll after which the Engine counts as unavailable."""
_LIVE_STATES = ("running", "paused", "restarting")


async def list_containers(client: DockerClient, **filters: list[str]) -> list[Mapping[str, Any]]:
    """Return the containers that match `filters`, running or not."""
    wanted = json.dumps({kind: values for kind, values in filters.items() if values})
    found: list[Mapping[str, Any]] = await client.request(
        "GET", "/containers/json", query={"all": 1, "filters": wanted}
    )
    return found


class InspectCache:
    """Caches inspect results while neither the listing nor the event stream shows a change.

    A node with hundreds of containers is polled every few seconds. Set `always_inspect` if fields are needed
    that neither listings nor events cover. Every poll then inspects, and falls back to the last result on
    failure.
    """

    def __init__(self, *, always_inspect: bool = False) -> None:
        self._always_inspect = always_inspect
        self.streams = 0
        """Number of open event streams. Nothing is cached without one."""
        self._cached: dict[str, tuple[tuple[str, ...], ObservedContainer]] = {}
        self._generations: dict[str, int] = {}
        self._last_inspected: dict[str, ObservedContainer] = {}
        """The last inspect result, even if stale, as a fallback when an inspect fails."""
        self._timed_out_at: dict[str, float] = {}
        """Monotonic time of each container's last inspect timeout."""

    async def containers(self, client: DockerClient, labels: list[str]) -> list[ObservedContainer]:
        """Return the containers that have all of `labels`, running or not."""
        return await self.inspect_listed(client, await list_containers(client, label=labels))

    async def inspect_listed(
        self, client: DockerClient, listed: list[Mapping[str, Any]]
    ) -> list[ObservedContainer]:
        """Inspect the containers of a fresh listing, and evict all others from the cache."""
        found = list[ObservedContainer]()
        started = time.monotonic()
        for entry in listed:
            if (observed := await self._inspect(client, entry)) is not None:
                found.append(observed)
            if sum(at >= started for at in self._timed_out_at.values()) >= MAX_TIMEOUTS:
                raise client.gone_error("it lists containers, but inspecting them times out")
        present = {container.id for container in found}
        for table in (self._cached, self._last_inspected, self._timed_out_at):
            for gone in set(table) - present:
                del table[gone]
        return found

    async def _inspect(self, client: DockerClient, listed: Mapping[str, Any]) -> ObservedContainer | None:
        """Inspect a listed container, or return None if it is gone. One failure must not hide the others."""
        if listed.get("State") == "created" and not self._always_inspect:
            return container_from_list(listed)  # an inspect would block on its start, which can hang
        container_id = str(listed["Id"])
        signature = _signature(listed)
        cached = self._cached.get(container_id)
        if cached is not None and self.streams and cached[0] == signature:
            return cached[1]
        timed_out_at = self._timed_out_at.get(container_id)
        inspected_before = container_id in self._last_inspected
        if timed_out_at is not None and time.monotonic() < timed_out_at + (
            RETRY_INTERVAL if inspected_before else FIRST_RETRY_INTERVAL
        ):
            return self._fallback(listed)
        generation = self._generations.get(container_id, 0)
        # An exit is evaluated only once and the listing lacks the details, so wait longer.
        timeout = (
            INSPECT_TIMEOUT
            if inspected_before or self._always_inspect or listed.get("State") in _LIVE_STATES
            else READ_TIMEOUT
        )
        try:
            answer = await client.request("GET", f"/containers/{container_id}/json", read_timeout=timeout)
            observed = container_from_inspect(answer)
        except EngineUnavailableError as error:
            if timeout == READ_TIMEOUT or not isinstance(error.__cause__, TimeoutError):
                raise
            logger.warning(
                "container inspect timed out, skipping: container=%s timeout=%gs", container_id, timeout
            )
            self._timed_out_at[container_id] = time.monotonic()
            return self._fallback(listed)
        except EngineError as error:
            if error.missing:
                return None
            logger.debug("cannot inspect container: container=%s error=%s", container_id, error)
            return self._fallback(listed)
        self._timed_out_at.pop(container_id, None)
        self._last_inspected[container_id] = observed
        # Just after an unpause, the listing shows "unhealthy" both for unknown health and for failing probes.
        ambiguous = observed.health == "starting" and "(unhealthy)" in signature
        if self.streams and not ambiguous and self._generations.get(container_id, 0) == generation:
            self._cached[container_id] = (signature, observed)
        return observed

    def _fallback(self, listed: Mapping[str, Any]) -> ObservedContainer:
        """Return the last inspect result updated from the listing, for a container that cannot be
        inspected.
        """
        current = container_from_list(listed)
        last = self._last_inspected.get(str(listed["Id"]))
        if last is None:
            return current
        if self._always_inspect:
            return _merge_inspected(current, last)
        if last.state != current.state:
            return replace(current, started_at=last.started_at)
        return replace(last, name=current.name, health=current.health)

    def invalidate(self, container_id: str) -> None:
        """Mark a container's cached state as stale."""
        self._generations[container_id] = self._generations.get(container_id, 0) + 1
        self._cached.pop(container_id, None)
        self._timed_out_at.pop(container_id, None)

    def remove(self, container_id: str) -> None:
        """Drop all state for a removed container."""
        for table in (self._cached, self._generations, self._last_inspected, self._timed_out_at):
            table.pop(container_id, None)

    def begin_stream(self) -> None:
        """Register an open event stream, and clear the cache because earlier events may have been missed."""
        self._cached.clear()
        self.streams += 1

    def end_stream(self) -> None:
        """Unregister an event stream."""
        self.streams -= 1


def _merge_inspected(current: ObservedContainer, last: ObservedContainer) -> ObservedContainer:
    """Add the fields that only an inspect provides to a listed container.

    The namespace changes on every start, as do the endpoints, so it is kept only if they are unchanged.
    """
    options = {name: last.options[name] for name, _ in current.networks if name in last.options}
    current = replace(current, options=options, hostname=last.hostname)
    if (current.state, current.networks) != (last.state, last.networks):
        return current
    return replace(current, pid=last.pid, sandbox=last.sandbox, started_at=last.started_at)


def _signature(listed: Mapping[str, Any]) -> tuple[str, ...]:
    """Return the state shown in a listing, such as ("exited", "(137)"), and the container's names."""
    details = re.findall(r"\([^)]*\)", str(listed.get("Status", "")))
    return (str(listed.get("State", "")), *details, *(listed.get("Names") or ()))
