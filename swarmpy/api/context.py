"""Context shared by all API handlers, including access to the control plane."""

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from pathlib import Path

from aiohttp import web

from swarmpy.api.audit import skip_default_line
from swarmpy.api.engine_client import EngineClient
from swarmpy.api.errors import HttpError
from swarmpy.model.commands import AnyCommand, Result
from swarmpy.model.ids import random_id
from swarmpy.model.objects import User
from swarmpy.plan.access.roles import restricted
from swarmpy.ports import Clock, ControlPlane, Entropy, LocalNode, Volumes
from swarmpy.ports.audit import current_user
lazy from swarmpy.api.filtered_control import filtered
lazy from swarmpy.plan.rules import RulesSource

REQUEST_ID_HEADER = "X-Swarmpy-Request-Id"
MAX_REQUEST_ID_LENGTH = 128
_VERSION_PART_OVERFLOW = 10**9

NO_SWARM = (
    'This node is not a swarm manager. Use "docker swarm init" or "docker swarm join" '
    "to connect this node to swarm and try again."
)
NOT_READY = (
    "This node is not a swarm manager. Manager is being prepared or has trouble connecting to the cluster."
)
NOT_MANAGER = (
    "This node is not a swarm manager. Worker nodes can't be used to view or modify cluster state. "
    "Please run this command on a manager node or promote the current node to a manager."
)
LOCKED = (
    "Swarm is encrypted and needs to be unlocked before it can be used. "
    'Please use "docker swarm unlock" to unlock it.'
)

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]


def restricted_user() -> User | None:
    """Return the user of the current request, unless the request may do everything."""
    return restricted(current_user.get())


async def shielded[T](work: Awaitable[T]) -> T:
    """Await `work`, letting it finish even if the client disconnects. Any error after that is discarded."""
    task = asyncio.ensure_future(work)
    task.add_done_callback(lambda item: item.cancelled() or item.exception())
    await asyncio.wait({task})  # if cancelled, this neither cancels the task nor logs its error
    return task.result()


@dataclass(slots=True)
class ApiContext:
    """Dependencies shared by all handlers."""

    local: LocalNode
    engine: EngineClient
    clock: Clock
    entropy: Entropy
    watch: Callable[[ControlPlane], None]
    """Called with each control plane in use, so that its events are followed."""
    rules: RulesSource
    state_dir: Path | None = None
    volumes: Volumes | None = None

    def control(self) -> ControlPlane:
        """Return the control plane, whose state has only what the request's user may see. Raises HttpError
        503 with the reason if this node has none.
        """
        if (user := restricted_user()) is None:
            return self.unfiltered_control()
        return filtered(self.unfiltered_control(), user)

    def unfiltered_control(self) -> ControlPlane:
        """Return the control plane with the whole state, for decisions. A reply must not show that state."""
        control = self.local.control
        if control is not None:
            self.watch(control)
            return control
        view = self.local.view()
        if view.state == "locked":
            raise HttpError(503, LOCKED)
        if view.state == "inactive":
            raise HttpError(503, NO_SWARM)
        raise HttpError(503, NOT_READY if view.is_manager else NOT_MANAGER)

    async def submit(self, command: AnyCommand) -> Result:
        """Submit a command. It is not cancelled if the client disconnects."""
        control = self.control()
        declaration = self.rules().table.find(command)
        if declaration.gated:  # a leader with the previous release could not decode the command
            declaration.check_gate(await control.read_state())
        skip_default_line()  # the leader logs the change
        return await shielded(control.submit(command))

    async def engine_prefix(self, request: web.Request) -> str:
        """Return the request's API version as a path prefix, capped at the Engine's; "" if unversioned."""
        requested = api_version(request)
        if requested is None:
            return ""
        newest, _ = await self.engine.versions()
        if requested > parse_version(newest):
            newest, _ = await self.engine.versions(refresh=True)
        return f"/v{newest if requested > parse_version(newest) else request.match_info['version']}"

    async def engine_path(self, request: web.Request, path: str = "") -> str:
        """Return `path` (by default the request's) with its API version capped at the Engine's."""
        prefix = f"/v{request.match_info['version']}" if api_version(request) is not None else ""
        path = path or request.raw_path
        return (
            await self.engine_prefix(request) + path.removeprefix(prefix) if path.startswith(prefix) else path
        )

    def new_id(self) -> str:
        """Return a new object ID."""
        return random_id(self.entropy.token)

    def request_id(self, request: web.Request) -> str:
        """Return the client's request ID, which makes retries idempotent, or a new ID if it sent none."""
        client_id = request.headers.get(REQUEST_ID_HEADER, "")
        if len(client_id) > MAX_REQUEST_ID_LENGTH or not client_id.isprintable():
            raise HttpError(
                400,
                f"invalid {REQUEST_ID_HEADER} header: at most {MAX_REQUEST_ID_LENGTH} printable characters",
            )
        if client_id and (user := current_user.get()) is not None:  # it must not find another's result
            return f"{user.id}/{client_id}"
        return client_id or self.new_id()


def api_version(request: web.Request) -> tuple[int, ...] | None:
    """Return the API version in the path, such as (1, 41), or None if there is none."""
    text = request.match_info.get("version")
    return parse_version(text) if text else None


def parse_version(text: str) -> tuple[int, ...]:
    """Parse an API version for comparison as Docker does it.

    1.41.0 equals 1.41, 1 equals 1.0, and an overlong component is greater than any valid one.
    """
    parts = [int(part or 0) if len(part) < 10 else _VERSION_PART_OVERFLOW for part in text.split(".")]
    while parts and not parts[-1]:
        parts.pop()
    return tuple(parts)
