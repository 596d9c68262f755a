"""`DockerEngine`: the `Engine` port over a Docker Engine's socket, for API 1.41 (Engine 20.10) and later."""

import asyncio
import json
import logging
import math
import re
from collections.abc import AsyncIterator, Awaitable, Iterable, Mapping
from typing import Any
from urllib.parse import quote

from swarmpy.adapters.docker import healthchecks, lifecycle_hooks
from swarmpy.adapters.docker import networks as nets
from swarmpy.adapters.docker.client import READ_TIMEOUT, DockerClient
from swarmpy.adapters.docker.decoding import (
    container_from_inspect,
    container_ports_from_listing,
    multiplexed_frames,
    parse_json_line,
    split_lines,
    split_reference,
    tty_frames,
    with_managed_plugins,
)
from swarmpy.adapters.docker.inspect_cache import InspectCache
from swarmpy.adapters.docker.usage import counters_from_stats
from swarmpy.model.labels.lifecycle_hooks import Hook
from swarmpy.model.streams.usage import Counters
from swarmpy.ports import (
    ContainerPorts,
    DownloadError,
    EngineError,
    EngineEvent,
    EngineUnavailableError,
    LogFrame,
    LogQuery,
    NameConflictError,
    ObservedContainer,
    RateLimitError,
)

logger = logging.getLogger(__name__)

_NO_SPACE = "no space left on device"
_RATE_LIMIT = re.compile(
    r"toomanyrequests:|too many requests|rate limit|rate exceeded|retry-after:", re.IGNORECASE
)
"""Matches the text of a rate limit error. With the containerd image store, the Engine omits the registry's
error code, and passes on only the registry's text or HTTP status.
"""

EVENT_ACTIONS = ("create", "start", "kill", "die", "destroy", "oom", "pause", "unpause", "health_status")
"""Events that change an `ObservedContainer`. The rest (exec_*, attach, top) are filtered out."""

LOG_FRAMES_PER_YIELD = 256
"""Log frames delivered before yielding to the event loop."""


def names_rate_limit(error: EngineError) -> bool:
    """Return whether the Engine's error says that a registry's rate limit was reached."""
    return _RATE_LIMIT.search(str(error)) is not None


class DockerEngine:
    """A Docker Engine at `url` (unix:///path). Use it from a single event loop."""

    def __init__(self, url: str = "unix:///var/run/docker.sock") -> None:
        self.url = url
        self.client = DockerClient(url)
        self._network_lock = asyncio.Lock()
        self._task_cache = InspectCache()
        self._standalone_cache = InspectCache(always_inspect=True)

    async def close(self) -> None:
        """Close all connections. The next call reconnects."""
        await self.client.close()

    async def _checked[T](self, request: Awaitable[T]) -> T:
        try:
            return await request
        except (LookupError, TypeError, ValueError, AttributeError) as error:
            detail = f"{type(error).__name__}: {error}"
            raise EngineError(
                f"the container engine at {self.url} returned a malformed response ({detail})"
            ) from error

    # ------------------------------------------------------------ queries

    async def info(self) -> Mapping[str, Any]:
        """Return GET /info, adding the managed plugins, which the Engine lists separately."""
        return await self._checked(self._info())

    async def _info(self) -> Mapping[str, Any]:
        info: Mapping[str, Any] = await self.client.request("GET", "/info")
        try:
            return with_managed_plugins(info, await self.client.request("GET", "/plugins"))
        except EngineUnavailableError:
            raise
        except EngineError as error:  # such as an Engine without plugin support
            logger.debug("cannot list managed Engine plugins: error=%s", error)
            return info

    async def version(self) -> Mapping[str, Any]:
        """Return GET /version."""
        request = self.client.run_shared("version", lambda: self.client.request("GET", "/version"))
        result: Mapping[str, Any] = await self._checked(request)
        return result

    async def containers(self, labels: Iterable[str]) -> list[ObservedContainer]:
        """Return the containers that have all of `labels`, running or not."""
        return await self._checked(self._task_cache.containers(self.client, list(labels)))

    async def container_ports(self) -> list[ContainerPorts]:
        """Return the running containers with their published ports."""

        async def fetch() -> list[ContainerPorts]:
            listed = await self.client.request("GET", "/containers/json")
            return [container_ports_from_listing(item) for item in listed]

        return await self._checked(fetch())

    async def inspect(self, container_id: str) -> ObservedContainer:
        """Inspect a container. Raise `EngineError` with `missing` set if it does not exist."""

        async def fetch() -> ObservedContainer:
            return container_from_inspect(
                await self.client.request("GET", f"/containers/{container_id}/json")
            )

        return await self._checked(fetch())

    async def usage(self, container_id: str) -> Counters | None:
        """Read a container's resource counters, or return None if it is missing or not running."""

        async def fetch() -> Counters | None:
            # Not `request`: this can take a second, and must not hold a slot that a start or stop needs.
            path = f"/containers/{container_id}/stats"
            query = {"stream": 0, "one-shot": 1}
            async with self.client.stream("GET", path, query=query) as response:
                body = await response.read()  # empty if the container is removed meanwhile
            return counters_from_stats(json.loads(body)) if body.strip() else None

        try:
            return await self._checked(fetch())
        except EngineError as error:
            if error.missing or error.conflict:
                return None
            raise

    async def check_health(self, container_id: str, duration: float) -> bool:
        """See `Engine.check_health`."""
        return await self._checked(healthchecks.run_early(self.client, container_id, duration))

    async def create_hook(self, container_id: str, hook: Hook) -> str:
        """See `Engine.create_hook`."""
        return await self._checked(lifecycle_hooks.create(self.client, container_id, hook))

    async def run_hook(self, exec_id: str) -> tuple[int, str]:
        """See `Engine.run_hook`."""
        return await self._checked(lifecycle_hooks.run(self.client, exec_id))

    async def has_image(self, image: str) -> bool:
        """Return whether the image is present locally."""
        try:
            await self._checked(self.client.request("GET", f"/images/{quote(image, safe='/:@')}/json"))
        except EngineError as error:
            if not error.missing:
                raise
            return False
        return True

    # ------------------------------------------------------------ pull and create

    async def pull(self, image: str, auth: str = "") -> None:
        """Pull an image. Cancelling the call also cancels the pull in the Engine."""
        name, tag = split_reference(image)
        try:
            await self._checked(self._pull({"fromImage": name, "tag": tag}, auth))
        except EngineUnavailableError:
            raise
        except EngineError as error:
            kind = EngineError
            if names_rate_limit(error):
                kind = RateLimitError
            elif isinstance(error, DownloadError) or _NO_SPACE in str(error):
                kind = DownloadError
            message = str(error) if name in str(error) else f"cannot pull {image}: {error}"
            raise kind(message, missing=error.missing) from error

    async def _pull(self, query: Mapping[str, str], auth: str) -> None:
        headers = {"X-Registry-Auth": auth} if auth else {}
        # The Engine reports the progress of a layer or of the tag only once it has the manifest. So an error
        # after such a report means that the registry has the image.
        found = False
        async with self.client.stream("POST", "/images/create", query=query, headers=headers) as response:
            async for line in split_lines(response.content.iter_any()):
                progress = parse_json_line(line) if line.strip() else {}
                if "errorDetail" in progress or "error" in progress:  # "error" is deprecated
                    detail = progress.get("errorDetail")
                    message = detail.get("message") if isinstance(detail, dict) else None
                    error_type = DownloadError if found else EngineError
                    raise error_type(str(message or progress.get("error") or detail))
                found = found or "id" in progress

    async def create(self, name: str, config: Mapping[str, Any]) -> str:
        """Create a container. Raise `NameConflictError` if the name is taken, or `EngineError` for other
        conflicts.
        """

        async def send_create() -> str:
            # No timeout: the Engine sends nothing while it populates new volumes.
            created = await self.client.request(
                "POST", "/containers/create", query={"name": name}, body=config, read_timeout=None, slow=True
            )
            return str(created["Id"])

        try:
            return await self._checked(send_create())
        except EngineError as error:
            # A volume driver mismatch is also a conflict.
            name_taken = error.conflict and "already in use" in str(error)
            raise (NameConflictError(str(error)) if name_taken else error) from None

    # ------------------------------------------------------------ networks

    async def ensure_network(
        self, name: str, network_id: str, config: Mapping[str, Any] | None = None
    ) -> None:
        """Ensure that the local network exists. By default it uses swarmpy's driver with null IPAM."""

        async def ensure() -> None:
            # Concurrent creates can yield two networks with one name, which the Engine then rejects as
            # ambiguous.
            async with self._network_lock:
                await nets.ensure(self.client, name, network_id, config)

        await self._checked(self.client.run_shielded(ensure()))

    async def networks(self) -> Mapping[str, str]:
        """Return the cluster network ID of each local swarmpy network, by name."""

        async def fetch() -> dict[str, str]:
            found = await nets.list_networks(self.client, label=nets.NETWORK_LABEL)
            return {str(item["Name"]): str(item["Labels"][nets.NETWORK_LABEL]) for item in found}

        return await self._checked(fetch())

    async def foreign_networks(self) -> set[str]:
        """Return the names of the local networks that are not swarmpy's."""
        found = await self._checked(nets.list_networks(self.client))
        return {str(item["Name"]) for item in found if nets.NETWORK_LABEL not in (item.get("Labels") or {})}

    async def remove_network(self, name: str) -> None:
        """Remove a network, if it exists."""
        try:
            await nets.remove(self.client, name)
        except EngineError as error:
            if not error.missing:
                raise

    async def connect(
        self, container_id: str, network: str, options: Mapping[str, str], aliases: tuple[str, ...] = ()
    ) -> None:
        """Connect a container that does not run to an additional network."""
        endpoint = {"DriverOpts": dict(options), "Aliases": list(aliases) or None}
        config = {"Container": container_id, "EndpointConfig": endpoint}
        try:
            await self.client.request("POST", f"/networks/{network}/connect", body=config)
        finally:
            self._task_cache.invalidate(container_id)

    async def disconnect(self, container_id: str, network: str) -> None:
        """Force-disconnect a container, ignoring one that is missing or not connected."""
        config = {"Container": container_id, "Force": True}
        try:
            await self.client.request("POST", f"/networks/{network}/disconnect", body=config)
        except EngineError as error:
            if not error.missing and "is not connected to" not in str(error):
                raise
        finally:
            self._task_cache.invalidate(container_id)

    async def connected_containers(self, *, without: str) -> list[ObservedContainer]:
        """Return the containers on swarmpy networks that lack the label `without`."""
        return await self._checked(nets.connected_containers(self.client, self._standalone_cache, without))

    # ------------------------------------------------------------ container lifecycle

    async def rename(self, container_id: str, name: str) -> None:
        """Give a container another name."""
        try:
            await self.client.request("POST", f"/containers/{container_id}/rename", query={"name": name})
        finally:
            self._task_cache.invalidate(container_id)

    async def start(self, container_id: str) -> None:
        """Start a container, unless it is already running."""
        try:
            await self.client.request("POST", f"/containers/{container_id}/start")
        finally:
            self._task_cache.invalidate(container_id)

    async def stop(self, container_id: str, grace_seconds: float) -> None:
        """Send the stop signal, then SIGKILL after the grace period, rounded up to whole seconds."""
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

    async def remove(self, container_id: str, *, keep_volumes: bool = False) -> None:
        """Force-remove a container, unless it is missing or already being removed."""
        query = {"v": int(not keep_volumes), "force": 1}
        try:
            await self.client.request("DELETE", f"/containers/{container_id}", query=query)
        except EngineError as error:
            if not error.missing and not (error.conflict and "already in progress" in str(error)):
                raise
        finally:
            self._task_cache.invalidate(container_id)
        self._task_cache.remove(container_id)

    # ------------------------------------------------------------ streams

    async def events(self) -> AsyncIterator[EngineEvent]:
        """Yield new container events. Raise `EngineUnavailableError` when the stream ends."""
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
                logger.info("cannot check for stalled health checks: error=%s", error)
            await asyncio.sleep(healthchecks.POLL_INTERVAL)

    async def logs(self, container_id: str, query: LogQuery) -> AsyncIterator[LogFrame]:
        """Yield a container's log frames; with `query.follow`, until it stops."""
        params: dict[str, str | int] = {
            "stdout": int(query.stdout),
            "stderr": int(query.stderr),
            "follow": int(query.follow),
            "timestamps": int(query.timestamps),
            "tail": "all" if query.tail < 0 else query.tail,
        }
        if query.since:
            params["since"] = f"{query.since // 10**9}.{query.since % 10**9:09d}"
        if query.until:
            seconds, nanoseconds = divmod(query.until - 1, 10**9)  # the Engine includes this time
            params["until"] = f"{seconds}.{nanoseconds:09d}"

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
                # Thousands of buffered frames would otherwise block the event loop.
                if not count % LOG_FRAMES_PER_YIELD:
                    await asyncio.sleep(0)
