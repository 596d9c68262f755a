"""`/swarmpy/v1/stacks`: validate and deploy all objects of a stack in one request."""

from __future__ import annotations

import asyncio
from itertools import groupby
from typing import Any, Literal

import msgspec
from aiohttp import web
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.context import Route, Site, finished
from swarmpy.api.errors import HttpError, plain, status_of
from swarmpy.api.resources.networks import check_name_free, submit_network
from swarmpy.api.resources.secrets_configs import split_data
from swarmpy.model.commands import AnyCommand, CreateNetwork, UpdateService
from swarmpy.model.errors import InvalidArgument, OutOfSequence, Refusal
from swarmpy.model.specs import NetworkSpec, ServiceSpec, compact, network_view, service_view, spelled
from swarmpy.plan import stack as stacks

MAX_BODY = 32 * 1024 * 1024
BATCH = 32
ATTEMPTS = 5
"""To update a service whose version moves meanwhile, as it does during a rollout."""


class _Deployment(msgspec.Struct, frozen=True, rename="pascal"):
    networks: tuple[dict[str, Any], ...] = ()
    secrets: tuple[dict[str, Any], ...] = ()
    configs: tuple[dict[str, Any], ...] = ()
    services: tuple[dict[str, Any], ...] = ()
    registry_auth: dict[str, str] = msgspec.field(default_factory=dict)
    """X-Registry-Auth values by service name."""
    prune: bool = False


class Stacks:
    """Handlers of /swarmpy/v1/stacks."""

    def __init__(self, site: Site) -> None:
        self._site = site

    def routes(self) -> list[Route]:
        """Method, path and handler of each endpoint."""
        return [
            ("POST", "/swarmpy/v1/stacks/{name}/deploy", self.deploy),
        ]

    async def deploy(self, request: web.Request) -> web.Response:
        """Validate all objects, then apply them unless ?plan=true. An error names the object it is about."""
        only_plan = body.strict_flag(request, "plan")
        stack = _stack(request.match_info["name"], await body.read_large_object(request, MAX_BODY))
        world = await self._site.control().world()
        applied: list[stacks.Step] = []
        try:
            steps = stacks.plan(world.at, world, stack, self._site.fresh_id())
            for step in steps:
                if isinstance(step.command, CreateNetwork):
                    await check_name_free(self._site, step.name)
            if not only_plan:
                await finished(self._apply(steps, applied))
        except stacks.StackError as error:
            shown = {"message": str(error), "kind": error.kind, "name": error.name}
            return render.respond({**shown, "steps": list(map(_step, applied))}, status_of(error.refusal))
        return render.respond({"steps": list(map(_step, steps))})

    async def _apply(self, steps: list[stacks.Step], applied: list[stacks.Step]) -> None:
        """Steps of one kind are submitted together, so that the leader commits them in few log entries."""
        for _, alike in groupby(steps, _group):
            pending = list(alike)
            for batch in (pending[start : start + BATCH] for start in range(0, len(pending), BATCH)):
                refusals = await asyncio.gather(*map(self._attempt, batch))
                applied += (step for step, refusal in zip(batch, refusals, strict=True) if refusal is None)
                for step, first in zip(batch, refusals, strict=True):
                    # It may have overtaken the step that frees its port.
                    refusal = await self._attempt(step) if isinstance(first, InvalidArgument) else first
                    if refusal is not None:
                        raise stacks.StackError(step.kind, step.name, refusal)
                    if first is not None:
                        applied.append(step)

    async def _attempt(self, step: stacks.Step) -> Refusal | None:
        try:
            if step.command is not None:
                await self._submit(step.command)
        except Refusal as refusal:
            return refusal
        return None

    async def _submit(self, command: AnyCommand) -> None:
        if isinstance(command, CreateNetwork):
            await submit_network(self._site, command)
            return
        for attempts_left in reversed(range(ATTEMPTS)):
            try:
                await self._site.submit(command)
                return
            except OutOfSequence:
                if not attempts_left or not isinstance(command, UpdateService):
                    raise
                current = (await self._site.control().world()).services.get(command.service)
                command = replace(command, version=current.version if current else 0)


def _group(step: stacks.Step) -> tuple[str, bool]:
    """Networks get their subnets in the order that was validated, so each is a group of its own."""
    return (step.id if step.kind == "network" else step.kind), step.action == "remove"


def _stack(name: str, raw: dict[str, Any]) -> stacks.Stack:
    sent = body.convert(_Deployment, raw)
    networks = tuple(compact(spelled(NetworkSpec, one)) for one in sent.networks)
    services = tuple(compact(spelled(ServiceSpec, one)) for one in sent.services)
    with plain():
        names = [service_view(one).name for one in services]
        for one in networks:
            network_view(one)
    if not all(names) or len(set(names)) < len(names):
        raise HttpError(400, "each service of a stack needs a name of its own")
    files: list[tuple[Literal["secret", "config"], str, bytes]] = []
    files += (("secret", *split_data(one)) for one in sent.secrets)
    files += (("config", *split_data(one)) for one in sent.configs)
    auth = [body.checked_auth(sent.registry_auth.get(one, "")) for one in names]
    return stacks.Stack(name, networks, tuple(files), tuple(zip(services, auth, strict=True)), sent.prune)


def _step(step: stacks.Step) -> render.Json:
    return {
        "kind": step.kind,
        "name": step.name,
        "id": step.id,
        "action": step.action,
        "changes": step.differences,
        "restarts": step.restarts,
        "warnings": step.warnings,
    }
