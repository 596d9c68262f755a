"""Health checks that an Engine forgot. Versions before 23 do not go on with them when they are restarted and
leave their containers running (moby #41871): what was healthy stayed so for ever, and a task that was just
starting never got further. Such an Engine begins them anew when the container is paused and goes on.

What belongs here: noticing that nobody probes, and that pause, of milliseconds. What does not: what a
container's health means (decoding.py).
"""

from __future__ import annotations

import asyncio
import logging
import math
import re
import time
from collections.abc import Mapping
from contextlib import suppress

from swarmpy.adapters.docker.client import Calls
from swarmpy.adapters.docker.inspect_cache import listing
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import EngineError, EngineGoneError

logger = logging.getLogger(__name__)

FORGETFUL = range(17, 23)
"""Major versions of such Engines."""
EVERY = 60.0
"""Seconds between looks at whether tasks' containers are probed."""
LATE = 30.0
"""Seconds for which a probe may be overdue: one that hangs takes longer than it may."""
PROBED = ("starting", "healthy", "unhealthy")
USUAL = 30 * 10**9
"""Docker's interval and timeout where a health check does not say, ns."""
LAST_WORD = 5.0
"""Seconds that an Engine has to let a container go on while this daemon ends."""

Seen = Mapping[str, tuple[str, float]]
"""When the last probe of each container ended, in the Engine's words, and since when we know that, on the
monotonic clock: clocks jump, and a machine that slept looks as if nobody had probed for long."""


async def looked(calls: Calls, before: Seen) -> Seen:
    """See to it once that the containers of tasks are probed, by what was seen before. Raises EngineError."""
    version = re.match(r"\d+", str((await calls.ask("GET", "/version")).get("Version")))
    if version is None or int(version[0]) not in FORGETFUL:
        return {}
    listed = await listing(calls, label=[TASK_LABEL], status=["running"], health=list(PROBED))
    return {one["Id"]: await _seen(calls, one["Id"], before.get(one["Id"], ("", math.inf))) for one in listed}


async def _seen(calls: Calls, container_id: str, before: tuple[str, float]) -> tuple[str, float]:
    try:
        inspected = await calls.ask("GET", f"/containers/{container_id}/json")
    except EngineError:
        return before  # it is gone by now, or damaged
    check = inspected["Config"].get("Healthcheck") or {}
    probes = (inspected["State"].get("Health") or {}).get("Log") or [{"End": "none yet"}]
    ended, now = str(probes[-1]["End"]), time.monotonic()
    if ended != before[0]:
        return ended, now
    if now < before[1] + ((check.get("Interval") or USUAL) + (check.get("Timeout") or USUAL)) / 1e9 + LATE:
        return before
    logger.warning("the health check of container %s ended, and begins anew", container_id)
    await calls.carry_out(_begin_anew(calls, f"/containers/{container_id}"))
    return ended, math.inf  # once, until it is probed again


async def _begin_anew(calls: Calls, path: str) -> None:
    try:
        with suppress(EngineGoneError):  # it may be paused all the same
            await calls.ask("POST", path + "/pause")
        await _let_go_on(calls, path)
    except asyncio.CancelledError:  # this daemon ends, and nobody else would do it
        with suppress(EngineError):
            await calls.ask("POST", path + "/unpause", silence=LAST_WORD)
        raise
    except EngineError:
        pass  # somebody else paused it, or it has ended


async def _let_go_on(calls: Calls, path: str) -> None:
    while True:
        try:
            await calls.ask("POST", path + "/unpause")
            return
        except EngineError as error:
            if error.missing or "is not paused" in str(error):
                return
        await asyncio.sleep(1)
