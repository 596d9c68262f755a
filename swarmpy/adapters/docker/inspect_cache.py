"""What the Engine's containers are like, asked no more often than it takes.

What belongs here: inspecting what was listed, and how long the answer counts. What does not: translation
(decoding.py), when anybody looks (agent/tasks/worker.py).
"""

from __future__ import annotations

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
"""Seconds for which one container may hold up the look at all of them. The Engine is there: it has just
listed them."""
RETRY_INTERVAL, FIRST_RETRY_INTERVAL = 60.0, 10.0
"""Seconds until one that did not answer is asked again; SOON where nothing is known of it but the listing."""
MAX_TIMEOUTS = 3
"""So many in one look that do not answer are the Engine's fault."""
_LIVE_STATES = ("running", "paused", "restarting")


async def list_containers(client: DockerClient, **filters: list[str]) -> list[Mapping[str, Any]]:
    """All containers, running or not, that match these filters."""
    wanted = json.dumps({kind: values for kind, values in filters.items() if values})
    found: list[Mapping[str, Any]] = await client.request(
        "GET", "/containers/json", query={"all": 1, "filters": wanted}
    )
    return found


class InspectCache:
    """What was seen last counts while the listing and the stream of events both say that nothing changed: a
    node with hundreds of containers is listed every few seconds. `whole`: what is in no listing is needed, of
    whose changes no event tells: each look asks for it, and the last answer has to do where none comes."""

    def __init__(self, *, always_inspect: bool = False) -> None:
        self._always_inspect = always_inspect
        self.streams = 0
        """Streams of events that are open: without one, nothing is remembered."""
        self._cached: dict[str, tuple[tuple[str, ...], ObservedContainer]] = {}
        self._generations: dict[str, int] = {}
        self._last_inspected: dict[str, ObservedContainer] = {}
        """What the last inspect said, out of date or not: for those that do not answer any more."""
        self._timed_out_at: dict[str, float] = {}
        """When a container did not answer, on the monotonic clock."""

    async def containers(self, client: DockerClient, labels: list[str]) -> list[ObservedContainer]:
        """Those that carry every label, running or not."""
        return await self.inspect_listed(client, await list_containers(client, label=labels))

    async def inspect_listed(
        self, client: DockerClient, listed: list[Mapping[str, Any]]
    ) -> list[ObservedContainer]:
        """These and no others, as they were just listed."""
        found, started = list[ObservedContainer](), time.monotonic()
        for entry in listed:
            if (observed := await self._inspect(client, entry)) is not None:
                found.append(observed)
            if sum(at >= started for at in self._timed_out_at.values()) >= MAX_TIMEOUTS:
                raise client.gone_error("it lists containers, and tells no more of them")
        present = {container.id for container in found}
        for table in (self._cached, self._last_inspected, self._timed_out_at):
            for gone in set(table) - present:
                del table[gone]
        return found

    async def _inspect(self, client: DockerClient, listed: Mapping[str, Any]) -> ObservedContainer | None:
        """A listed container, None once it is gone. One that cannot be inspected must not hide the others."""
        if listed.get("State") == "created" and not self._always_inspect:
            return container_from_list(
                listed
            )  # which says it all; an inspect waits for its start, and that can hang
        container_id, signature = str(listed["Id"]), _signature(listed)
        cached = self._cached.get(container_id)
        if cached is not None and self.streams and cached[0] == signature:
            return cached[1]
        timed_out_at, inspected_before = (
            self._timed_out_at.get(container_id),
            container_id in self._last_inspected,
        )
        if timed_out_at is not None and time.monotonic() < timed_out_at + (
            RETRY_INTERVAL if inspected_before else FIRST_RETRY_INTERVAL
        ):
            return self._fallback(listed)
        generation = self._generations.get(container_id, 0)
        # What became of one that has ended is judged once, and the listing does not tell enough.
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
            logger.warning("container %s cannot be inspected in %g s: it is let be", container_id, timeout)
            self._timed_out_at[container_id] = time.monotonic()
            return self._fallback(listed)
        except EngineError as error:
            if error.missing:
                return None
            logger.debug("container %s cannot be inspected: %s", container_id, error)
            return self._fallback(listed)
        self._timed_out_at.pop(container_id, None)
        self._last_inspected[container_id] = observed
        # The health of one that was just unpaused has one name for "nobody knows" and for "its probes fail".
        ambiguous = observed.health == "starting" and "(unhealthy)" in signature
        if self.streams and not ambiguous and self._generations.get(container_id, 0) == generation:
            self._cached[container_id] = (signature, observed)
        return observed

    def _fallback(self, listed: Mapping[str, Any]) -> ObservedContainer:
        """A container that does not answer: as it was seen last, unless the listing knows better."""
        current, last = container_from_list(listed), self._last_inspected.get(str(listed["Id"]))
        if last is None:
            return current
        if self._always_inspect:
            return _merge_inspected(current, last)
        if last.state != current.state:
            return replace(current, started_at=last.started_at)
        return replace(last, health=current.health)

    def invalidate(self, container_id: str) -> None:
        """What was seen of it is out of date."""
        self._generations[container_id] = self._generations.get(container_id, 0) + 1
        self._cached.pop(container_id, None)
        self._timed_out_at.pop(container_id, None)

    def remove(self, container_id: str) -> None:
        """It is gone."""
        for table in (self._cached, self._generations, self._last_inspected, self._timed_out_at):
            table.pop(container_id, None)

    def begin_stream(self) -> None:
        """Events are heard from now on; what was seen before may have changed unheard."""
        self._cached.clear()
        self.streams += 1

    def end_stream(self) -> None:
        """They are not heard any more."""
        self.streams -= 1


def _merge_inspected(current: ObservedContainer, last: ObservedContainer) -> ObservedContainer:
    """What was just listed, with what no listing tells. The namespace is another after each start, as the
    endpoints are."""
    options = {name: last.options[name] for name, _ in current.networks if name in last.options}
    current = replace(current, options=options, hostname=last.hostname)
    if (current.state, current.networks) != (last.state, last.networks):
        return current
    return replace(current, pid=last.pid, sandbox=last.sandbox, started_at=last.started_at)


def _signature(listed: Mapping[str, Any]) -> tuple[str, ...]:
    """What a listing tells of a container's state: "exited", "(137)"; "running", "(healthy)"."""
    return (str(listed.get("State", "")), *re.findall(r"\([^)]*\)", str(listed.get("Status", ""))))
