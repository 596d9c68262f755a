"""ports.Engine over a Docker Engine's socket (API 1.41, Engine 20.10, to current).

What belongs here: which call does what the port says, with Docker's own JSON for bodies. What does not: how
the Engine is called (client.py), what is run when (plan/agent/tasks/reconcile, agent/tasks/worker), translation (decoding.py).
"""

from __future__ import annotations

import asyncio
import json
import logging
import math
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping
from typing import Any, TypeVar
from urllib.parse import quote

from swarmpy.adapters.docker import healthchecks
from swarmpy.adapters.docker import networks as nets
from swarmpy.adapters.docker.client import READ_TIMEOUT, DockerClient
from swarmpy.adapters.docker.decoding import (
    container_from_inspect,
    multiplexed_frames,
    parse_json_line,
    split_lines,
    split_reference,
    tty_frames,
    with_managed_plugins,
)
from swarmpy.adapters.docker.inspect_cache import InspectCache
from swarmpy.ports import (
    EngineError,
    EngineEvent,
    EngineUnavailableError,
    LogFrame,
    LogQuery,
    NameConflictError,
    ObservedContainer,
)

T = TypeVar("T")
logger = logging.getLogger(__name__)

EVENT_ACTIONS = ("create", "start", "die", "destroy", "oom", "pause", "unpause", "health_status")
"""Events that change what ContainerSeen shows; the rest (exec_…, attach, top) is noise."""

LOG_FRAMES_PER_YIELD = 64
"""Frames of output after which others have their turn."""


class DockerEngine:
    """A Docker Engine at `url` (unix:///path). To be used by one event loop."""

    def __init__(self, url: str = "unix:///var/run/docker.sock") -> None:
        self.url = url
        self.client = DockerClient(url)
        self._network_lock = asyncio.Lock()
        self._task_cache, self._standalone_cache = InspectCache(), InspectCache(always_inspect=True)

    async def close(self) -> None:
        """Drop all connections; the Engine is connected to again when it is used again."""
        await self.client.close()

    async def _checked(self, request: Awaitable[T]) -> T:
        try:
            return await request
        except (LookupError, TypeError, ValueError, AttributeError) as error:
            detail = f"{type(error).__name__}: {error}"
            raise EngineError(
                f"the container engine at {self.url} gave an answer that cannot be understood ({detail})"
            ) from error

    # ------------------------------------------------------------ looking

    async def info(self) -> Mapping[str, Any]:
        """GET /info, with the plugins that the Engine manages: it lists them apart from the others."""
        return await self._checked(self._info())

    async def _info(self) -> Mapping[str, Any]:
        info: Mapping[str, Any] = await self.client.request("GET", "/info")
        try:
            return with_managed_plugins(info, await self.client.request("GET", "/plugins"))
        except EngineUnavailableError:
            raise
        except EngineError as error:  # such as of an Engine that manages none
            logger.debug("the Engine's managed plugins cannot be listed: %s", error)
            return info

    async def version(self) -> Mapping[str, Any]:
        """GET /version."""
        result: Mapping[str, Any] = await self._checked(self.client.request("GET", "/version"))
        return result

    async def containers(self, labels: Iterable[str]) -> list[ObservedContainer]:
        """Containers that carry every label, running or not."""
        return await self._checked(self._task_cache.containers(self.client, list(labels)))

    async def inspect(self, container_id: str) -> ObservedContainer:
        """One container. Raises EngineError(missing=True)."""

        async def fetch() -> ObservedContainer:
            return container_from_inspect(
                await self.client.request("GET", f"/containers/{container_id}/json")
            )

        return await self._checked(fetch())

    async def has_image(self, image: str) -> bool:
        """Whether the reference resolves locally."""
        try:
            await self._checked(self.client.request("GET", f"/images/{quote(image, safe='/:@')}/json"))
        except EngineError as error:
            if not error.missing:
                raise
            return False
        return True

    # ------------------------------------------------------------ acting

    async def pull(self, image: str, auth: str = "") -> None:
        """Pull. A cancelled pull is ended at the Engine too."""
        name, tag = split_reference(image)
        try:
            await self._checked(self._pull({"fromImage": name, "tag": tag}, auth))
        except EngineUnavailableError:
            raise
        except EngineError as error:
            if name in str(error):
                raise
            raise EngineError(f"{image} cannot be pulled: {error}", missing=error.missing) from error

    async def _pull(self, query: Mapping[str, str], auth: str) -> None:
        headers = {"X-Registry-Auth": auth} if auth else {}
        async with self.client.stream("POST", "/images/create", query=query, headers=headers) as response:
            async for line in split_lines(response.content.iter_any()):
                progress = parse_json_line(line) if line.strip() else {}
                if "errorDetail" in progress or "error" in progress:  # the second is deprecated
                    detail = progress.get("errorDetail")
                    message = detail.get("message") if isinstance(detail, dict) else None
                    raise EngineError(str(message or progress.get("error") or detail))

    async def create(self, name: str, config: Mapping[str, Any]) -> str:
        """POST /containers/create. Raises NameTakenError, and EngineError for any other conflict."""

        async def send_create() -> str:
            # For as long as it takes: the Engine fills new volumes first, and says nothing meanwhile.
            created = await self.client.request(
                "POST", "/containers/create", query={"name": name}, body=config, read_timeout=None, slow=True
            )
            return str(created["Id"])

        try:
            return await self._checked(send_create())
        except EngineError as error:
            name_taken = error.conflict and "already in use" in str(
                error
            )  # a volume of another driver is none
            raise (NameConflictError(str(error)) if name_taken else error) from None

    # ------------------------------------------------------------ networks

    async def ensure_network(
        self, name: str, network_id: str, config: Mapping[str, Any] | None = None
    ) -> None:
        """A local network of our driver: addresses are ours (null IPAM), and arrive with each endpoint."""

        async def ensure() -> None:
            # The Engine makes two of one name for two who ask at once, and then accepts it from nobody.
            async with self._network_lock:
                await nets.ensure(self.client, name, network_id, config)

        await self._checked(self.client.run_shielded(ensure()))

    async def networks(self) -> Mapping[str, str]:
        """Networks of ours: cluster-wide id by name."""

        async def fetch() -> dict[str, str]:
            found = await nets.list_networks(self.client, label=nets.NETWORK_LABEL)
            return {str(item["Name"]): str(item["Labels"][nets.NETWORK_LABEL]) for item in found}

        return await self._checked(fetch())

    async def remove_network(self, name: str) -> None:
        """Remove it; missing is fine."""
        try:
            await nets.remove(self.client, name)
        except EngineError as error:
            if not error.missing:
                raise

    async def connect(
        self, container_id: str, network: str, options: Mapping[str, str], aliases: tuple[str, ...] = ()
    ) -> None:
        """One more network for a container that does not run yet."""
        endpoint = {"DriverOpts": dict(options), "Aliases": list(aliases) or None}
        config = {"Container": container_id, "EndpointConfig": endpoint}
        try:
            await self.client.request("POST", f"/networks/{network}/connect", body=config)
        finally:
            self._task_cache.invalidate(container_id)

    async def disconnect(self, container_id: str, network: str) -> None:
        """Disconnect by force; not connected, or gone, is fine."""
        config = {"Container": container_id, "Force": True}
        try:
            await self.client.request("POST", f"/networks/{network}/disconnect", body=config)
        except EngineError as error:
            if not error.missing and "is not connected to" not in str(error):
                raise
        finally:
            self._task_cache.invalidate(container_id)

    async def connected_containers(self, *, without: str) -> list[ObservedContainer]:
        """Containers on networks of ours that carry no such label."""
        return await self._checked(nets.connected_containers(self.client, self._standalone_cache, without))

    # ------------------------------------------------------------ running

    async def start(self, container_id: str) -> None:
        """Start it; started already is fine."""
        try:
            await self.client.request("POST", f"/containers/{container_id}/start")
        finally:
            self._task_cache.invalidate(container_id)

    async def stop(self, container_id: str, grace_seconds: float) -> None:
        """Stop signal, then SIGKILL after the grace period, which the Engine counts in whole seconds."""
        grace = math.ceil(grace_seconds)
        try:
            await self.client.request(
                "POST",
                f"/containers/{container_id}/stop",
                query={"t": grace},
                read_timeout=READ_TIMEOUT + grace,
                slow=True,
            )
        finally:
            self._task_cache.invalidate(container_id)

    async def remove(self, container_id: str) -> None:
        """Remove by force, with anonymous volumes; missing, or being removed already, is fine."""
        try:
            await self.client.request("DELETE", f"/containers/{container_id}", query={"v": 1, "force": 1})
        except EngineError as error:
            if not error.missing and not (error.conflict and "already in progress" in str(error)):
                raise
        finally:
            self._task_cache.invalidate(container_id)
        self._task_cache.remove(container_id)

    # ------------------------------------------------------------ streams

    async def events(self) -> AsyncIterator[EngineEvent]:
        """Container events from now on. Raises EngineGoneError when the Engine goes."""
        query = {"filters": json.dumps({"type": ["container"], "event": list(EVENT_ACTIONS)})}
        self._task_cache.begin_stream()
        watchdog = asyncio.create_task(self._watch_healthchecks(), name="probes")
        try:
            async with self.client.stream("GET", "/events", query=query) as response:
                async for line in split_lines(response.content.iter_any()):
                    event = parse_json_line(line)
                    actor = event.get("Actor") or {}
                    container_id = str(actor.get("ID", ""))
                    action = str(event.get("Action", "")).partition(":")[0]  # "health_status: healthy"
                    for cache in (self._task_cache, self._standalone_cache):
                        cache.invalidate(container_id)
                        if action == "destroy":
                            cache.remove(container_id)
                    yield EngineEvent(action, container_id, actor.get("Attributes") or {})
                raise self.client.gone_error("the event stream ended")
        finally:
            watchdog.cancel()
            self._task_cache.end_stream()

    async def _watch_healthchecks(self) -> None:
        last_probes: healthchecks.LastProbes = {}
        while True:
            try:
                last_probes = await self._checked(healthchecks.restart_stalled(self.client, last_probes))
            except EngineError as error:
                logger.info("whether health checks go on cannot be seen: %s", error)
            await asyncio.sleep(healthchecks.POLL_INTERVAL)

    async def logs(self, container_id: str, query: LogQuery) -> AsyncIterator[LogFrame]:
        """Output frames; with query.follow until the container stops."""
        params: dict[str, str | int] = {
            "stdout": int(query.stdout),
            "stderr": int(query.stderr),
            "follow": int(query.follow),
            "timestamps": int(query.timestamps),
            "tail": "all" if query.tail < 0 else query.tail,
        }
        if query.since:
            params["since"] = f"{query.since // 10**9}.{query.since % 10**9:09d}"

        async def has_terminal() -> bool:
            return bool(
                (await self.client.request("GET", f"/containers/{container_id}/json"))["Config"]["Tty"]
            )

        framing = tty_frames if await self._checked(has_terminal()) else multiplexed_frames
        async with self.client.stream("GET", f"/containers/{container_id}/logs", query=params) as response:
            count = 0
            async for frame in framing(response.content.iter_any(), query.timestamps):
                yield frame
                count += 1
                if (
                    not count % LOG_FRAMES_PER_YIELD
                ):  # thousands may be there already, and nothing else would happen
                    await asyncio.sleep(0)
