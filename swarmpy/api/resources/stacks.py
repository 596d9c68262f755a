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
from swarmpy.api.audit import audit, skip_default_line
from swarmpy.api.context import ApiContext, Route, shielded
from swarmpy.api.errors import HttpError, http_status, plain_errors
from swarmpy.api.resources.networks import check_name_free, submit_network
from swarmpy.api.resources.secrets_configs import split_data
from swarmpy.model.commands import AnyCommand, CreateNetwork, UpdateService
from swarmpy.model.errors import ClusterError, InvalidArgument, OutOfSequence
from swarmpy.model.specs import (
    NetworkSpec,
    ServiceSpec,
    compact_json,
    network_view,
    normalize_keys,
    service_view,
)
from swarmpy.plan import stack as stacks

MAX_BODY_BYTES = 32 * 1024 * 1024
BATCH_SIZE = 32
MAX_UPDATE_ATTEMPTS = 5
"""Attempts to update a service whose version keeps changing, as it does during a rollout."""


class _DeployBody(msgspec.Struct, frozen=True, rename="pascal"):
    networks: tuple[dict[str, Any], ...] = ()
    secrets: tuple[dict[str, Any], ...] = ()
    configs: tuple[dict[str, Any], ...] = ()
    services: tuple[dict[str, Any], ...] = ()
    registry_auth: dict[str, str] = msgspec.field(default_factory=dict)
    """X-Registry-Auth values by service name."""
    prune: bool = False


class StacksApi:
    """Handlers for /swarmpy/v1/stacks."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Return (method, path, handler) for each endpoint."""
        return [
            ("POST", "/swarmpy/v1/stacks/{name}/deploy", self.deploy),
        ]

    async def deploy(self, request: web.Request) -> web.Response:
        """Validate all objects, then apply them unless ?plan=true. An error identifies the failing object."""
        dry_run = body.strict_flag(request, "plan")
        stack = _stack(request.match_info["name"], await body.read_large_object(request, MAX_BODY_BYTES))
        state = await self._context.control().read_state()
        applied: list[stacks.Step] = []
        try:
            steps = stacks.plan(state.at, state, stack, self._context.new_id())
            for step in steps:
                if isinstance(step.command, CreateNetwork):
                    await check_name_free(self._context, step.name)
            if dry_run:
                skip_default_line()
            else:
                changes = sum(step.command is not None for step in steps)
                await audit(request, "stack deploy started", stack=stack.name, changes=changes)
                await shielded(self._apply(steps, applied))
        except stacks.StackError as error:
            result = {"message": str(error), "kind": error.kind, "name": error.name}
            return render.json_response(
                {**result, "steps": list(map(_step, applied))}, http_status(error.error)
            )
        return render.json_response({"steps": list(map(_step, steps))})

    async def _apply(self, steps: list[stacks.Step], applied: list[stacks.Step]) -> None:
        """Apply the steps. Those of one kind are submitted concurrently, so that they share Raft entries."""
        for _, grouped in groupby(steps, _group_key):
            pending = list(grouped)
            for batch in (
                pending[start : start + BATCH_SIZE] for start in range(0, len(pending), BATCH_SIZE)
            ):
                errors = await asyncio.gather(*map(self._attempt, batch))
                applied += (step for step, rejection in zip(batch, errors, strict=True) if rejection is None)
                for step, first_error in zip(batch, errors, strict=True):
                    # Retry once: it may have run before the step that frees its port.
                    error = (
                        await self._attempt(step) if isinstance(first_error, InvalidArgument) else first_error
                    )
                    if error is not None:
                        raise stacks.StackError(step.kind, step.name, error)
                    if first_error is not None:
                        applied.append(step)

    async def _attempt(self, step: stacks.Step) -> ClusterError | None:
        try:
            if step.command is not None:
                await self._submit(step.command)
        except ClusterError as error:
            return error
        return None

    async def _submit(self, command: AnyCommand) -> None:
        if isinstance(command, CreateNetwork):
            await submit_network(self._context, command)
            return
        for attempts_left in reversed(range(MAX_UPDATE_ATTEMPTS)):
            try:
                await self._context.submit(command)
                return
            except OutOfSequence:
                if not attempts_left or not isinstance(command, UpdateService):
                    raise
                current = (await self._context.control().read_state()).services.get(command.service)
                command = replace(command, version=current.version if current else 0)


def _group_key(step: stacks.Step) -> tuple[str, bool, int]:
    """Return the batching key. Each network is its own batch, so that subnets are allocated in validated
    order.
    """
    return (step.id if step.kind == "network" else step.kind), step.action == "remove", step.stage


def _stack(name: str, raw: dict[str, Any]) -> stacks.Stack:
    params = body.convert(_DeployBody, raw)
    networks = tuple(compact_json(normalize_keys(NetworkSpec, item)) for item in params.networks)
    services = tuple(compact_json(normalize_keys(ServiceSpec, service)) for service in params.services)
    with plain_errors():
        names = [service_view(service).name for service in services]
        for network in networks:
            network_view(network)
    if not all(names) or len(set(names)) < len(names):
        raise HttpError(400, "each service in a stack must have a unique name")
    files: list[tuple[Literal["secret", "config"], str, bytes]] = []
    files += (("secret", *split_data(secret)) for secret in params.secrets)
    files += (("config", *split_data(config)) for config in params.configs)
    auth = [body.validate_auth(params.registry_auth.get(name, "")) for name in names]
    return stacks.Stack(name, networks, tuple(files), tuple(zip(services, auth, strict=True)), params.prune)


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
