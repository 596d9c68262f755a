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

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.inspect_cache import list_containers
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import EngineError, EngineUnavailableError

logger = logging.getLogger(__name__)

AFFECTED_VERSIONS = range(17, 23)
"""Major versions of such Engines."""
POLL_INTERVAL = 60.0
"""Seconds between looks at whether tasks' containers are probed."""
OVERDUE_GRACE = 30.0
"""Seconds for which a probe may be overdue: one that hangs takes longer than it may."""
HEALTH_STATES = ("starting", "healthy", "unhealthy")
DEFAULT_PERIOD_NS = 30 * 10**9
"""Docker's interval and timeout where a health check does not say, ns."""
UNPAUSE_TIMEOUT = 5.0
"""Seconds that an Engine has to let a container go on while this daemon ends."""

LastProbes = Mapping[str, tuple[str, float]]
"""When the last probe of each container ended, in the Engine's words, and since when we know that, on the
monotonic clock: clocks jump, and a machine that slept looks as if nobody had probed for long."""


async def restart_stalled(client: DockerClient, previous: LastProbes) -> LastProbes:
    """See to it once that the containers of tasks are probed, by what was seen before. Raises EngineError."""
    version = re.match(r"\d+", str((await client.request("GET", "/version")).get("Version")))
    if version is None or int(version[0]) not in AFFECTED_VERSIONS:
        return {}
    listed = await list_containers(client, label=[TASK_LABEL], status=["running"], health=list(HEALTH_STATES))
    return {
        item["Id"]: await _check_container(client, item["Id"], previous.get(item["Id"], ("", math.inf)))
        for item in listed
    }


async def _check_container(
    client: DockerClient, container_id: str, previous: tuple[str, float]
) -> tuple[str, float]:
    try:
        inspected = await client.request("GET", f"/containers/{container_id}/json")
    except EngineError:
        return previous  # it is gone by now, or damaged
    check = inspected["Config"].get("Healthcheck") or {}
    probes = (inspected["State"].get("Health") or {}).get("Log") or [{"End": "none yet"}]
    ended, now = str(probes[-1]["End"]), time.monotonic()
    if ended != previous[0]:
        return ended, now
    if (
        now
        < previous[1]
        + ((check.get("Interval") or DEFAULT_PERIOD_NS) + (check.get("Timeout") or DEFAULT_PERIOD_NS)) / 1e9
        + OVERDUE_GRACE
    ):
        return previous
    logger.warning("the health check of container %s ended, and begins anew", container_id)
    await client.run_shielded(_restart_healthcheck(client, f"/containers/{container_id}"))
    return ended, math.inf  # once, until it is probed again


async def _restart_healthcheck(client: DockerClient, path: str) -> None:
    try:
        with suppress(EngineUnavailableError):  # it may be paused all the same
            await client.request("POST", path + "/pause")
        await _unpause(client, path)
    except asyncio.CancelledError:  # this daemon ends, and nobody else would do it
        with suppress(EngineError):
            await client.request("POST", path + "/unpause", read_timeout=UNPAUSE_TIMEOUT)
        raise
    except EngineError:
        pass  # somebody else paused it, or it has ended


async def _unpause(client: DockerClient, path: str) -> None:
    while True:
        try:
            await client.request("POST", path + "/unpause")
            return
        except EngineError as error:
            if error.missing or "is not paused" in str(error):
                return
        await asyncio.sleep(1)
