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

from swarmpy.adapters.docker.client import ANSWER, Calls
from swarmpy.adapters.docker.decoding import container_seen, listed_seen
from swarmpy.ports import ContainerSeen, EngineError, EngineGoneError

logger = logging.getLogger(__name__)

PATIENCE = 5.0
"""Seconds for which one container may hold up the look at all of them. The Engine is there: it has just
listed them."""
AGAIN, SOON = 60.0, 10.0
"""Seconds until one that did not answer is asked again; SOON where nothing is known of it but the listing."""
MANY = 3
"""So many in one look that do not answer are the Engine's fault."""
_ALIVE = ("running", "paused", "restarting")


async def listing(calls: Calls, **filters: list[str]) -> list[Mapping[str, Any]]:
    """All containers, running or not, that match these filters."""
    wanted = json.dumps({kind: values for kind, values in filters.items() if values})
    found: list[Mapping[str, Any]] = await calls.ask(
        "GET", "/containers/json", query={"all": 1, "filters": wanted}
    )
    return found


class Looks:
    """What was seen last counts while the listing and the stream of events both say that nothing changed: a
    node with hundreds of containers is listed every few seconds. `whole`: what is in no listing is needed, of
    whose changes no event tells: each look asks for it, and the last answer has to do where none comes."""

    def __init__(self, *, whole: bool = False) -> None:
        self._whole = whole
        self.streams = 0
        """Streams of events that are open: without one, nothing is remembered."""
        self._known: dict[str, tuple[tuple[str, ...], ContainerSeen]] = {}
        self._touched: dict[str, int] = {}
        self._last: dict[str, ContainerSeen] = {}
        """What the last inspect said, out of date or not: for those that do not answer any more."""
        self._silent: dict[str, float] = {}
        """When a container did not answer, on the monotonic clock."""

    async def containers(self, calls: Calls, labels: list[str]) -> list[ContainerSeen]:
        """Those that carry every label, running or not."""
        return await self.those(calls, await listing(calls, label=labels))

    async def those(self, calls: Calls, listed: list[Mapping[str, Any]]) -> list[ContainerSeen]:
        """These and no others, as they were just listed."""
        found, began = list[ContainerSeen](), time.monotonic()
        for entry in listed:
            if (seen := await self._look(calls, entry)) is not None:
                found.append(seen)
            if sum(at >= began for at in self._silent.values()) >= MANY:
                raise calls.gone("it lists containers, and tells no more of them")
        kept = {seen.id for seen in found}
        for memory in (self._known, self._last, self._silent):
            for gone in set(memory) - kept:
                del memory[gone]
        return found

    async def _look(self, calls: Calls, listed: Mapping[str, Any]) -> ContainerSeen | None:
        """A listed container, None once it is gone. One that cannot be inspected must not hide the others."""
        if listed.get("State") == "created" and not self._whole:
            return listed_seen(listed)  # which says it all; an inspect waits for its start, and that can hang
        container_id, signature = str(listed["Id"]), _signature(listed)
        known = self._known.get(container_id)
        if known is not None and self.streams and known[0] == signature:
            return known[1]
        silent, last = self._silent.get(container_id), container_id in self._last
        if silent is not None and time.monotonic() < silent + (AGAIN if last else SOON):
            return self._recalled(listed)
        touched = self._touched.get(container_id, 0)
        # What became of one that has ended is judged once, and the listing does not tell enough.
        patience = PATIENCE if last or self._whole or listed.get("State") in _ALIVE else ANSWER
        try:
            answer = await calls.ask("GET", f"/containers/{container_id}/json", silence=patience)
            seen = container_seen(answer)
        except EngineGoneError as error:
            if patience == ANSWER or not isinstance(error.__cause__, TimeoutError):
                raise
            logger.warning("container %s cannot be inspected in %g s: it is let be", container_id, patience)
            self._silent[container_id] = time.monotonic()
            return self._recalled(listed)
        except EngineError as error:
            if error.missing:
                return None
            logger.debug("container %s cannot be inspected: %s", container_id, error)
            return self._recalled(listed)
        self._silent.pop(container_id, None)
        self._last[container_id] = seen
        # The health of one that was just unpaused has one name for "nobody knows" and for "its probes fail".
        doubted = seen.health == "starting" and "(unhealthy)" in signature
        if self.streams and not doubted and self._touched.get(container_id, 0) == touched:
            self._known[container_id] = (signature, seen)
        return seen

    def _recalled(self, listed: Mapping[str, Any]) -> ContainerSeen:
        """A container that does not answer: as it was seen last, unless the listing knows better."""
        told, last = listed_seen(listed), self._last.get(str(listed["Id"]))
        if last is None:
            return told
        if self._whole:
            return _completed(told, last)
        if last.state != told.state:
            return replace(told, started_at=last.started_at)
        return replace(last, health=told.health)

    def touch(self, container_id: str) -> None:
        """What was seen of it is out of date."""
        self._touched[container_id] = self._touched.get(container_id, 0) + 1
        self._known.pop(container_id, None)
        self._silent.pop(container_id, None)

    def forget(self, container_id: str) -> None:
        """It is gone."""
        for memory in (self._known, self._touched, self._last, self._silent):
            memory.pop(container_id, None)

    def begin_stream(self) -> None:
        """Events are heard from now on; what was seen before may have changed unheard."""
        self._known.clear()
        self.streams += 1

    def end_stream(self) -> None:
        """They are not heard any more."""
        self.streams -= 1


def _completed(told: ContainerSeen, last: ContainerSeen) -> ContainerSeen:
    """What was just listed, with what no listing tells. The namespace is another after each start, as the
    endpoints are."""
    options = {name: last.options[name] for name, _ in told.networks if name in last.options}
    told = replace(told, options=options, hostname=last.hostname)
    if (told.state, told.networks) != (last.state, last.networks):
        return told
    return replace(told, pid=last.pid, sandbox=last.sandbox, started_at=last.started_at)


def _signature(listed: Mapping[str, Any]) -> tuple[str, ...]:
    """What a listing tells of a container's state: "exited", "(137)"; "running", "(healthy)"."""
    return (str(listed.get("State", "")), *re.findall(r"\([^)]*\)", str(listed.get("Status", ""))))
