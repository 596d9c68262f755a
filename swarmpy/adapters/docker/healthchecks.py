"""Runs a health check ahead of the Engine, and restarts those that have stalled (moby #41871).

After a restart, Engines before 23 do not resume the health checks of containers that kept running. A healthy
container then stays healthy indefinitely. Pausing and unpausing the container, which takes milliseconds,
restarts the checks.
"""

import asyncio
import logging
import math
import re
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from swarmpy.adapters.docker.client import DockerClient
from swarmpy.adapters.docker.inspect_cache import list_containers
from swarmpy.model.syntax.timestamps import parse_timestamp
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.ports import EngineError, EngineUnavailableError

logger = logging.getLogger(__name__)

AFFECTED_VERSIONS = range(17, 23)
"""Major versions of the affected Engines."""
POLL_INTERVAL = 60.0
"""Seconds between checks for stalled health checks."""
OVERDUE_GRACE = 30.0
"""Seconds by which a probe may be overdue; a hung probe can overrun its timeout."""
HEALTH_STATES = ("starting", "healthy", "unhealthy")
DEFAULT_PERIOD_NS = 30 * 10**9
"""Docker's default health check interval and timeout, in ns."""
DEFAULT_START_INTERVAL_NS = 5 * 10**9
MIN_CHECK_SECONDS = 0.5
"""What a check is taken to need beyond its longest run so far."""
MIN_EXEC_POLL, MAX_EXEC_POLL = 0.02, 0.5
UNPAUSE_TIMEOUT = 5.0
"""Timeout for unpausing a container during daemon shutdown, in seconds."""

LastProbes = Mapping[str, tuple[str, float]]
"""Per container: the Engine's end time for the last probe, and the monotonic time when it was first seen. The
wall clock is not used, because a clock jump or a suspend would look like a stall.
"""


async def run_early(client: DockerClient, container_id: str, duration: float) -> bool:
    """See `Engine.check_health`. The Engine cannot stop an exec, so one that times out is left running."""
    inspected = await client.request("GET", f"/containers/{container_id}/json")
    check = inspected["Config"].get("Healthcheck") or {}
    kind, *command = check.get("Test") or ["NONE"]
    if kind == "CMD-SHELL":
        command = [*(inspected["Config"].get("Shell") or ("/bin/sh", "-c")), *command]
    if kind not in ("CMD", "CMD-SHELL") or _is_due(inspected, duration + MIN_CHECK_SECONDS):
        return False
    for key in inspected.get("ExecIDs") or ():
        other = await client.request("GET", f"/exec/{key}/json")
        process = other["ProcessConfig"]
        if other["Running"] and [process["entrypoint"], *(process.get("arguments") or ())] == command:
            return False
    key = (await client.request("POST", f"/containers/{container_id}/exec", body={"Cmd": command}))["Id"]
    with suppress(TimeoutError):
        async with asyncio.timeout((check.get("Timeout") or DEFAULT_PERIOD_NS) / 1e9):
            await client.request("POST", f"/exec/{key}/start", body={"Detach": True})
            pause = MIN_EXEC_POLL
            while (code := (await client.request("GET", f"/exec/{key}/json"))["ExitCode"]) is None:
                await asyncio.sleep(pause)
                pause = min(1.5 * pause, MAX_EXEC_POLL)
            return bool(code == 0)
    return False


def _is_due(inspected: Mapping[str, Any], seconds: float) -> bool:
    """Return whether the Engine may begin a check within `seconds`. Older ones have no start interval."""
    check = inspected["Config"]["Healthcheck"]
    ends = [probe["End"] for probe in (inspected["State"].get("Health") or {}).get("Log") or ()]
    last = max(map(parse_timestamp, [inspected["State"]["StartedAt"], *ends]))
    intervals = [check.get("Interval") or DEFAULT_PERIOD_NS]
    if check.get("StartPeriod"):
        intervals.append(check.get("StartInterval") or DEFAULT_START_INTERVAL_NS)
    return any(-MIN_CHECK_SECONDS < (last + one - time.time_ns()) / 1e9 < seconds for one in intervals)


async def restart_stalled(client: DockerClient, previous: LastProbes) -> LastProbes:
    """Restart the task health checks that have stalled since `previous`. Raise `EngineError` on failure."""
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
        return previous  # the container is gone or damaged
    check = inspected["Config"].get("Healthcheck") or {}
    probes = (inspected["State"].get("Health") or {}).get("Log") or [{"End": "none yet"}]
    ended = str(probes[-1]["End"])
    now = time.monotonic()
    if ended != previous[0]:
        return ended, now
    if (
        now
        < previous[1]
        + ((check.get("Interval") or DEFAULT_PERIOD_NS) + (check.get("Timeout") or DEFAULT_PERIOD_NS)) / 1e9
        + OVERDUE_GRACE
    ):
        return previous
    logger.warning("restarting stalled health check: container=%s", container_id)
    await client.run_shielded(_restart_healthcheck(client, f"/containers/{container_id}"))
    return ended, math.inf  # do not restart it again until a probe has run


async def _restart_healthcheck(client: DockerClient, path: str) -> None:
    try:
        with suppress(EngineUnavailableError):  # the pause may still have taken effect
            await client.request("POST", path + "/pause")
        await _unpause(client, path)
    except asyncio.CancelledError:  # daemon shutdown: do not leave the container paused
        with suppress(EngineError):
            await client.request("POST", path + "/unpause", read_timeout=UNPAUSE_TIMEOUT)
        raise
    except EngineError:
        pass  # already paused by someone else, or exited


async def _unpause(client: DockerClient, path: str) -> None:
    while True:
        try:
            await client.request("POST", path + "/unpause")
            return
        except EngineError as error:
            if error.missing or "is not paused" in str(error):
                return
        await asyncio.sleep(1)
