"""Docker's container and exec routes, for tasks' containers that the local Engine does not have.

The ID of a relayed exec instance is the Engine's, followed by the task's ID in hexadecimal. Any manager can
therefore route it without keeping state, and it never equals the ID of a local instance.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from contextlib import suppress
from functools import partial
from urllib.parse import parse_qs, quote, unquote

import msgspec
from aiohttp import web

from swarmpy.api import render
from swarmpy.api import request as body
from swarmpy.api.audit import audit, skip_default_line
from swarmpy.api.context import ApiContext, api_version, restricted_user
from swarmpy.api.engine_client import EngineUnavailableError
from swarmpy.api.errors import HttpError, error_response, plain_errors
from swarmpy.api.proxy.containers import ContainerProxy
from swarmpy.api.proxy.endpoints import rename_private_networks
from swarmpy.api.proxy.forward import GET_TIMEOUT
from swarmpy.api.proxy.read_only import redact
from swarmpy.api.resources.tasks import render_task
from swarmpy.api.router import Route, Target
from swarmpy.api.task_access import refusals
from swarmpy.api.task_access.relay import RemoteTask, hijack, splice
from swarmpy.model.errors import ClusterError, NotFound, Unavailable
from swarmpy.model.objects import Task
from swarmpy.model.streams import task_access as ts
from swarmpy.plan.access.roles import EXEC, LOGS, READ_VALUES
from swarmpy.plan.lookup import task_targets
from swarmpy.state.cluster_state import ClusterState

MAX_LOST_SESSIONS = 256
_PATH_STAT = "X-Docker-Container-Path-Stat"
_EXEC_ID = re.compile(r"(?P<engine>[0-9a-f]{64})(?P<task>(?:[0-7][0-9a-f])+)")
_CLAIMED_PATH = re.compile(
    r"(?:/v[0-9.]+)?/(?:containers/(?P<container>[^/]+)(?:/(?P<verb>\w+))?|(?P<commit>commit)"
    rf"|exec/{_EXEC_ID.pattern}/\w+)"
)
_COPY = "task copy started"
_STDERR = b"\x02\0\0\0"


class _StartOptions(msgspec.Struct, rename="pascal", omit_defaults=True):
    """The body of an exec start request."""

    detach: bool = False
    tty: bool = False
    console_size: tuple[int, int] | None = None


def reach(context: ApiContext, state: ClusterState, task: Task, exec_id: str = "") -> RemoteTask:
    """Return the means to reach a task. Raises Unavailable if its node was removed."""
    node = state.nodes.get(task.node_id)
    if node is None:
        raise Unavailable(f"the node of task {task.name} was removed from the cluster")
    return RemoteTask(context.control(), task, node, exec_id)


async def audit_access(request: web.Request, remote: RemoteTask, **fields: object) -> None:
    """Log who reached into which task."""
    task = remote.task
    await audit(request, service=task.service_name, task=task.id, node=remote.node.hostname, **fields)


class RemoteContainers:
    """Handlers for the containers of tasks on other nodes. The read-only API does not get them."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context
        self._local = ContainerProxy(context)
        self._lost: dict[str, str] = {}
        """Why a session broke, by exec ID, until its client asks for the exit code."""

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/containers/{id}/json", self.inspect, READ_VALUES),
            Route("POST", "/containers/{id}/exec", self.create_exec, EXEC, Target.NEW_EXEC),
            Route(
                "POST",
                "/exec/{id}/start",
                self.start_exec,
                EXEC,
                Target.EXEC_INSTANCE,
                audit="task exec started",
            ),
            Route("POST", "/exec/{id}/resize", self.resize_exec, EXEC),
            Route("GET", "/exec/{id}/json", self.inspect_exec, EXEC),
            Route("HEAD", "/containers/{id}/archive", self.stat_path, EXEC, Target.CONTAINER),
            Route("GET", "/containers/{id}/archive", self.get_archive, EXEC, Target.CONTAINER, audit=_COPY),
            Route("PUT", "/containers/{id}/archive", self.put_archive, EXEC, Target.CONTAINER, audit=_COPY),
            Route("GET", "/containers/{id}/logs", partial(self.read, "logs"), LOGS),
            # For admins only, because the Engine passes its arguments to the node's ps.
            Route("GET", "/containers/{id}/top", partial(self.read, "top")),
            Route("GET", "/containers/{id}/stats", partial(self.read, "stats"), EXEC, Target.CONTAINER),
            Route("GET", "/containers/{id}/changes", partial(self.read, "changes"), EXEC, Target.CONTAINER),
            Route(
                "GET",
                "/containers/{id}/export",
                partial(self.read, "export"),
                EXEC,
                Target.CONTAINER,
                audit=_COPY,
            ),
            *(Route(method, path, partial(self.refuse, path)) for method, path in refusals.ALTERNATIVES),
        ]

    async def claims(self, path: str) -> bool:
        """Return whether a request that would be tunnelled to the local Engine is for these handlers."""
        path, _, query = path.partition("?")
        match = _CLAIMED_PATH.fullmatch(path)
        if match is None or self._context.local.control is None:
            return False
        if match["task"]:
            return True
        reference = (
            parse_qs(query).get("container", [""])[0] if match["commit"] else unquote(match["container"])
        )
        with suppress(ClusterError):  # the handler reports it, unless the container is local
            task = task_targets.by_container(await self._state(), reference)
            if task is None:
                return False
            is_local = task.node_id == self._context.local.view().node_id
            if is_local and not task.id.startswith(reference) and match["verb"] not in ("exec", "archive"):
                return False  # even if the container is gone, or the Engine is busy with it
        try:
            path = f"/containers/{quote(reference, safe='')}/json"
            return (await self._context.engine.request("GET", path, timeout=GET_TIMEOUT)).status == 404
        except EngineUnavailableError:
            return True

    # ------------------------------------------------------------ containers

    async def inspect(self, request: web.Request) -> web.Response:
        """GET /containers/{id}/json, from the local Engine if it has the container.

        Every failure of the relay is a 404, which is what Docker says of another node's container.
        """
        reference = request.match_info["id"]
        if restricted_user():  # the local Engine has the containers of all stacks
            local = error_response(404, f"No such container: {reference}")
        else:
            local = await self._local.inspect(request)
        if local.status != 404 or self._context.local.control is None:
            return local
        try:
            state = await self._state()
            task = task_targets.by_container(state, reference)
        except ClusterError as error:
            raise HttpError(404, f"No such container: {reference}: {error.message}") from None
        if task is None:
            return local
        # `docker inspect TASK` asks here first and stops at a success, so that must include the task.
        names_task = task.id.startswith(reference) or reference == task.name
        try:
            remote = reach(self._context, state, task)
            reply, data = await _call(remote, "inspect", request)
            if reply.status != 200:
                raise Unavailable(f"node {remote.node.hostname}: {remote.decode(data).get('message')}")
            found = remote.decode(data)
            rename_private_networks(found)
            if restricted_user():  # the default options of the cluster or the Engine can be credentials
                found["HostConfig"] = redact(found.get("HostConfig"))
            if not names_task:
                return _response(reply, msgspec.json.encode(found))
            return render.json_response(found | render_task(state, task))
        except ClusterError as error:
            reason = f"cannot reach task {task.name}: {error.message}"
            raise HttpError(404, f"No such container: {reference}: {reason}") from None

    async def stat_path(self, request: web.Request) -> web.Response:
        """HEAD /containers/{id}/archive."""
        with plain_errors():
            return _response(*await _call(await self._container(request), "archive.stat", request))

    async def get_archive(self, request: web.Request) -> web.StreamResponse:
        """GET /containers/{id}/archive."""
        with plain_errors():
            remote = await self._container(request)
            async with remote.request("archive.get", dict(request.query), _chunks()) as (reply, chunks):
                if reply.status != 200:
                    return _response(reply, await remote.read_body(chunks))
                await audit_access(request, remote, direction="from-task")
                headers = {"Content-Type": "application/x-tar", _PATH_STAT: reply.path_stat}
                return await _stream(request, headers, chunks)

    async def put_archive(self, request: web.Request) -> web.Response:
        """PUT /containers/{id}/archive."""
        with plain_errors():
            remote = await self._container(request)
            archive = request.content.iter_any()
            await audit_access(request, remote, direction="to-task")
            async with remote.request("archive.put", dict(request.query), archive) as (reply, chunks):
                return _response(reply, await remote.read_body(chunks))

    async def read(self, operation: ts.Operation, request: web.Request) -> web.StreamResponse:
        """GET /containers/{id}/logs, top, stats, changes and export."""
        with plain_errors():
            remote = await self._container(request)
            async with remote.request(operation, dict(request.query), _chunks(), ts.READ) as (reply, chunks):
                if reply.status != 200:
                    return _response(reply, await remote.read_body(chunks))
                content_type = "application/json"
                if operation == "logs":
                    content_type = _stream_type(request, tty=remote.task.view.container.tty)
                elif operation == "export":
                    content_type = "application/x-tar"
                    await audit_access(request, remote, direction="from-task")
                return await _stream(request, {"Content-Type": content_type}, chunks)

    async def refuse(self, path: str, request: web.Request) -> web.Response:
        """Say where the container is. The status is not 404, which `docker rm -f` takes for success."""
        skip_default_line()
        with plain_errors():
            remote = await self._container(request)
        message = refusals.message(request.method, path, remote.task, remote.node.hostname)
        if "Upgrade" not in request.headers:
            raise HttpError(409, message)
        # Docker's CLI discards the body of a refused upgrade, so the message goes in the stream.
        tty = remote.task.view.container.tty
        line = f"{message}\r\n".encode()
        async with hijack(request, {"Content-Type": _stream_type(request, tty=tty)}) as sock:
            frame = line if tty else _STDERR + len(line).to_bytes(4) + line
            await asyncio.get_running_loop().sock_sendall(sock, frame)
        return web.Response()

    # ------------------------------------------------------------ exec instances

    async def create_exec(self, request: web.Request) -> web.Response:
        """POST /containers/{id}/exec."""
        skip_default_line()
        config = msgspec.json.encode(await body.read_required_object(request))
        with plain_errors():
            remote = await self._container(request)
            reply, data = await _call(remote, "exec.create", request, config)
            if reply.status != 201:
                return _response(reply, data)
            exec_id = f"{remote.decode(data).get('Id')}{remote.task.id.encode().hex()}"
        match = _EXEC_ID.fullmatch(exec_id)
        if match is None or match["task"] != remote.task.id.encode().hex():
            raise HttpError(503, f"node {remote.node.hostname} sent a malformed exec ID")
        return _response(reply, msgspec.json.encode({"Id": exec_id}))

    async def start_exec(self, request: web.Request) -> web.Response:
        """POST /exec/{id}/start: detached, or with the connection taken over for input and output."""
        options = body.convert(_StartOptions, await body.read_object(request))
        with plain_errors():
            remote = await self._exec(request)
            await audit_access(request, remote, tty=options.tty, detached=options.detach)
            if options.detach:
                return _response(*await _call(remote, "exec.start", request, msgspec.json.encode(options)))
            params = ts.ExecParams(target=remote.target, options=msgspec.to_builtins(options))
            async with (
                remote.session(ts.EXEC, params) as stream,
                hijack(request, {"Content-Type": _stream_type(request, tty=options.tty)}) as sock,
            ):
                try:
                    await splice(sock, stream)
                except ClusterError as error:
                    self._lost[request.match_info["id"]] = error.message
                    if len(self._lost) > MAX_LOST_SESSIONS:
                        del self._lost[next(iter(self._lost))]
        return web.Response()

    async def resize_exec(self, request: web.Request) -> web.Response:
        """POST /exec/{id}/resize."""
        skip_default_line()
        with plain_errors():
            return _response(*await _call(await self._exec(request), "exec.resize", request))

    async def inspect_exec(self, request: web.Request) -> web.Response:
        """GET /exec/{id}/json. It fails once after a broken session, which Docker's CLI would take for
        success.
        """
        if reason := self._lost.pop(request.match_info["id"], ""):
            raise HttpError(503, f"{reason}; the output is incomplete, and the command may still be running")
        with plain_errors():
            remote = await self._exec(request)
            reply, data = await _call(remote, "exec.inspect", request)
            if reply.status != 200:
                return _response(reply, data)
            return render.json_response(remote.decode(data) | {"ID": request.match_info["id"]})

    # ------------------------------------------------------------ lookup

    async def _state(self) -> ClusterState:
        """Return this manager's own state: requests for local containers must not depend on a quorum."""
        return await self._context.control().wait_changed(-1)

    async def _container(self, request: web.Request) -> RemoteTask:
        state = await self._state()
        reference = request.match_info.get("id") or request.query.get("container", "")
        task = task_targets.by_container(state, reference)
        if task is None:
            raise NotFound(f"No such container: {reference}")
        return reach(self._context, state, task)

    async def _exec(self, request: web.Request) -> RemoteTask:
        state = await self._state()
        exec_id = request.match_info["id"]
        return reach(self._context, state, task_of_exec(state, exec_id), exec_id[:64])


def task_of_exec(state: ClusterState, exec_id: str) -> Task:
    """Return the task of a relayed exec instance. Raises NotFound."""
    match = _EXEC_ID.fullmatch(exec_id)
    if match is None or (task := state.tasks.get(bytes.fromhex(match["task"]).decode())) is None:
        raise NotFound(f"No such exec instance: {exec_id}: its task no longer exists")
    return task


async def _chunks(data: bytes = b"") -> AsyncIterator[bytes]:
    yield data


async def _call(
    remote: RemoteTask, operation: ts.Operation, request: web.Request, data: bytes = b""
) -> tuple[ts.Reply, bytes]:
    """Relay a request whose body and response are small."""
    async with remote.request(operation, dict(request.query), _chunks(data)) as (reply, chunks):
        return reply, await remote.read_body(chunks)


async def _stream(
    request: web.Request, headers: dict[str, str], chunks: AsyncIterator[bytes]
) -> web.StreamResponse:
    """Relay a response's body. It has no room for an error, so that cuts the connection."""
    response = web.StreamResponse(headers=headers)
    await response.prepare(request)
    try:
        async for chunk in chunks:
            await response.write(chunk)
    except ClusterError:
        if request.transport is not None:
            request.transport.abort()
    return response


def _stream_type(request: web.Request, *, tty: bool) -> str:
    multiplexed = not tty and (api_version(request) or (1, 42)) >= (1, 42)
    return f"application/vnd.docker.{'multiplexed' if multiplexed else 'raw'}-stream"


def _response(reply: ts.Reply, data: bytes) -> web.Response:
    headers = {_PATH_STAT: reply.path_stat} if reply.path_stat else {}
    return web.Response(status=reply.status, body=data, headers=headers, content_type="application/json")
