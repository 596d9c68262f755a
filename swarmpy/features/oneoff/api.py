"""`/swarmpy/v1/one-offs`: a client creates a task, attaches to it, starts it, and removes it.

A manager keeps nothing but the attached connection, so any manager can serve each request.
"""

import asyncio
import signal
from contextlib import suppress
from functools import partial
from socket import socket
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit, skip_default_line
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route
from swarmpy.api.task_access.docker import audit_access, reach
from swarmpy.api.task_access.relay import HANGUP_INTERVAL, has_hung_up, hijack
from swarmpy.features.oneoff.plan.admission import build_task
from swarmpy.features.oneoff.plan.cleanup import interruption
from swarmpy.features.oneoff.plan.progress import progress
from swarmpy.model.commands import AdvanceOneOff, CreateOneOff, OneOffStep
from swarmpy.model.errors import ClusterError, FailedPrecondition, NotFound
from swarmpy.model.objects import Task
from swarmpy.model.streams.oneoff import ATTACH, CONTROL, AttachParams, ControlParams
from swarmpy.plan.access.roles import EXEC
from swarmpy.plan.access.specs import check_task_access
from swarmpy.plan.lookup import references
from swarmpy.ports import Stream
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import tunnel
from swarmpy.streams.calls import call_node

PATH = "/swarmpy/v1/one-offs"
_errors = partial(plain_errors, FailedPrecondition=409)
"""Lets a client tell a conflict, such as a volume in use, from a malformed request."""


class _Options(msgspec.Struct, rename="pascal", forbid_unknown_fields=True):
    """The body of a request that creates a task."""

    service: str
    args: tuple[str, ...] = ()
    entrypoint: tuple[str, ...] | None = None
    env: tuple[str, ...] = ()
    user: str = ""
    workdir: str = ""
    stdin: bool = False
    tty: bool = False
    no_volumes: bool = False
    hold: bool = False
    temporary: bool = False
    """Whether the client has just prepared a temporary service for this run.

    Otherwise a temporary service is treated as not found, because one left by an earlier run may be outdated.
    """


class OneOffsApi:
    """Handlers for one-off tasks.

    Each handler checks the user's access to the task itself, as exec does. A route's `Target` cannot do that,
    because the task does not exist yet when it is requested.
    """

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("POST", PATH, self.create, EXEC, audit="one-off task created"),
            Route("GET", PATH + "/{id}", self.inspect, EXEC),
            Route("POST", PATH + "/{id}/attach", self.attach, EXEC, audit="one-off task attached"),
            Route("POST", PATH + "/{id}/start", partial(self.advance, "start"), EXEC),
            Route("POST", PATH + "/{id}/renew", partial(self.advance, "renew"), EXEC),
            Route("POST", PATH + "/{id}/kill", self.kill, EXEC),
            Route("POST", PATH + "/{id}/resize", self.resize, EXEC),
            Route("DELETE", PATH + "/{id}", self.remove, EXEC, audit="one-off task removed"),
        ]

    async def create(self, request: web.Request) -> web.Response:
        """Prepare a task of SERVICE, SERVICE.SLOT or SERVICE.NODE."""
        options = body.convert(_Options, await body.read_required_object(request))
        context = self._context
        with _errors():
            state = await context.control().read_state()
            name, slot = _split(state, options.service)
            service = references.service(state, name)
            fields: dict[str, Any] = msgspec.structs.asdict(options) | {"service": service.id, "slot": slot}
            if not fields.pop("temporary") and service.view.is_temporary:
                raise NotFound(f"service {service.name} not found")
            command = CreateOneOff(id=context.new_id(), request_id=context.request_id(request), **fields)
            await self._authorize(build_task(state.at, state, command))
            result = await context.submit(command)
        await audit(
            request, service=service.name, task=result.id, hold=options.hold, volumes=not options.no_volumes
        )
        return render.json_response({"id": result.id, "warnings": result.warnings}, status=201)

    async def inspect(self, request: web.Request) -> web.Response:
        """Return the command's progress."""
        state, task = await self._find(request)
        delivered = task.one_off is not None and task.one_off.delivered
        return render.json_response(progress(state, task)._asdict() | {"delivered": delivered})

    async def advance(self, step: OneOffStep, request: web.Request) -> web.Response:
        """Take a step, and return the progress after it."""
        _, task = await self._find(request)
        with _errors():
            await self._submit(task, step)
        return await self.inspect(request)

    async def remove(self, request: web.Request) -> web.Response:
        """Stop the command if it runs, and remove its task."""
        state, task = await self._find(request)
        with _errors():
            await self._submit(task, "remove")
        await audit(request, service=task.service_name, task=task.id, state=progress(state, task).state)
        return web.Response(status=204)

    async def attach(self, request: web.Request) -> web.Response:
        """Turn the connection into the command's input and output. If it breaks, the task is removed."""
        state, task = await self._find(request)
        with _errors():
            if progress(state, task).state != "ready":
                raise FailedPrecondition(f"cannot attach to one-off task {task.id}: its state must be ready")
            remote = reach(self._context, state, task)
            await audit_access(request, remote, tty=task.view.container.tty)
            async with (
                remote.session(ATTACH, AttachParams(task=task.id)) as stream,
                hijack(request, {}) as sock,
            ):
                step: OneOffStep = "remove"
                try:
                    if await self._relay(task.id, sock, stream):
                        step = "delivered"
                finally:
                    with suppress(ClusterError):  # the lease expires, and the client reports an error
                        await self._submit(task, step)
        return web.Response()

    async def _relay(self, task_id: str, sock: socket, stream: Stream) -> bool:
        """Copy in both directions, and return whether all output was sent."""

        async def send_output() -> None:
            async for data in tunnel.receive_chunks(stream):
                await asyncio.get_running_loop().sock_sendall(sock, data)

        async with tunnel.running(send_output(), tunnel.socket_to_stream(sock, stream)) as (output, _):
            while not (await asyncio.wait([output], timeout=HANGUP_INTERVAL))[0]:
                state = await self._context.unfiltered_control().wait_changed(-1)
                task = state.tasks.get(task_id)
                if has_hung_up(sock) or task is None or interruption(state, task):
                    return False
            return output.exception() is None

    async def kill(self, request: web.Request) -> web.Response:
        """Send ?signal= to the command."""
        state, task = await self._find(request)
        name = request.query.get("signal", "")
        if name not in signal.Signals.__members__:
            raise HttpError(400, f"invalid signal {name[:16]!r}: use a name such as SIGINT")
        return await self._control(state, ControlParams(task=task.id, signal=name))

    async def resize(self, request: web.Request) -> web.Response:
        """Give the command's terminal ?h= rows and ?w= columns."""
        skip_default_line()
        state, task = await self._find(request)
        size = [request.query.get(name, "") for name in ("h", "w")]
        if not all(text.isdecimal() and len(text) <= 4 for text in size):
            raise HttpError(400, "invalid terminal size: h and w must be numbers below 10000")
        return await self._control(
            state, ControlParams(task=task.id, rows=int(size[0]), columns=int(size[1]))
        )

    async def _control(self, state: ClusterState, params: ControlParams) -> web.Response:
        with _errors():
            remote = reach(self._context, state, state.tasks[params.task])
            try:
                await call_node(remote.control.open_stream, remote.node, CONTROL, params)
            except TimeoutError, msgspec.ValidationError:
                raise HttpError(503, f"node {remote.node.hostname} did not confirm the request") from None
        return web.Response(status=204)

    async def _submit(self, task: Task, step: OneOffStep) -> None:
        await self._context.submit(AdvanceOneOff(id=task.id, service=task.source_id, step=step))

    async def _find(self, request: web.Request) -> tuple[ClusterState, Task]:
        with _errors():
            state = await self._context.control().read_state()
            task = state.tasks.get(request.match_info["id"])
            if task is None or task.one_off is None:
                raise NotFound(f"one-off task {request.match_info['id'][:64]} not found")
            await self._authorize(task)
        return state, task

    async def _authorize(self, task: Task) -> None:
        if (user := restricted_user()) is not None:
            check_task_access(await self._context.unfiltered_control().read_state(), user, task)


def _split(state: ClusterState, reference: str) -> tuple[str, str]:
    """Return the service and the slot or node. Either may contain dots, so the longest service name wins."""
    name = reference
    while "." in name and state.service_named(name) is None:
        name = name.rpartition(".")[0]
    return name, reference[len(name) + 1 :]
