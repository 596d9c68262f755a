"""GET /services/{id}/logs and /tasks/{id}/logs, and the logs of a stack, in Docker's stream format.

Each line has an 8-byte header (stream, length), unless the task has a TTY. With `details`, each line carries
its node, service and task IDs, from which the CLI builds its prefix.
"""

import asyncio
import struct
from collections.abc import Callable, Coroutine, Iterator
from dataclasses import replace
from io import BytesIO
from typing import Any

from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext, api_version
from swarmpy.api.errors import HttpError
from swarmpy.api.resources.events import parse_time_filter
from swarmpy.api.router import Route, Target
from swarmpy.model.errors import ClusterError
from swarmpy.model.kinds import SERVICE
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Task
from swarmpy.model.syntax.timestamps import parse_timestamp
from swarmpy.plan.access.roles import LOGS
from swarmpy.plan.lookup.stacks import owned
from swarmpy.ports import Clock, ControlPlane, LogQuery, TaskLogFrame
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.log_merge import sort_key

STDOUT = 1
STDERR = 2
SYSTEM = 3
MAX_BUFFERED_BATCHES = 2
MIN_RETRY_DELAY = 1.0
MAX_RETRY_DELAY = 16.0
"""Exponential backoff, in seconds, for resubscribing to a node that was lost while following logs."""
_FRAME_HEADER = struct.Struct(">BxxxL")
INCOMPLETE_WARNING = (
    "Error grabbing logs: warning: incomplete log stream. "
    "some logs could not be retrieved for the following reasons: {reasons}\n"
)

Selector = Callable[[ClusterState], list[str] | None]
"""Returns the IDs of the services to follow, or None to end the stream."""


class LogsApi:
    """Handlers for service and task logs."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/services/{id}/logs", self.service_logs, LOGS),
            Route("GET", "/tasks/{id}/logs", self.task_logs, LOGS),
            Route("GET", "/swarmpy/v1/stacks/{name}/logs", self.stack_logs, LOGS, Target.STACK_OR_PREVIEW),
        ]

    async def service_logs(self, request: web.Request) -> web.StreamResponse:
        """GET /services/{id}/logs. With `follow`, tasks created later are included."""
        query = _query(request)
        control = self._context.control()
        state = await control.read_state()
        service = lookup.service(state, request.match_info["id"])
        tasks = tuple(task.id for task in state.tasks_of(service.id) if task.node_id)
        tty = service.view.task_template.container.tty
        reader = LogReader(
            control, query, state, lambda now: [service.id] if service.id in now.services else None
        )
        return await _stream(request, reader, tasks, self._context.clock, tty=tty)

    async def stack_logs(self, request: web.Request) -> web.StreamResponse:
        """GET /swarmpy/v1/stacks/{name}/logs, always with headers. `services` selects some by
        name. With `follow`, services deployed later are included, until the stack has none.
        """
        query = _query(request)
        name = request.match_info["name"]
        control = self._context.control()
        wanted = set(request.query.get("services", "").split(",")) - {""}
        state = await control.read_state()

        def select(current: ClusterState) -> list[str] | None:
            found = owned(current, SERVICE, name)
            return [item.id for item in found if not wanted or item.name in wanted] if found else None

        if not (services := owned(state, SERVICE, name)):
            raise HttpError(404, f"nothing found in stack: {name}")
        if unknown := sorted(wanted - {service.name for service in services}):
            raise HttpError(404, f"stack {name} has no service {unknown[0]}")
        tasks = tuple(task.id for key in select(state) or () for task in state.tasks_of(key) if task.node_id)
        reader = LogReader(control, query, state, select)
        return await _stream(request, reader, tasks, self._context.clock, tty=False)

    async def task_logs(self, request: web.Request) -> web.StreamResponse:
        """GET /tasks/{id}/logs."""
        query = _query(request)
        control = self._context.control()
        state = await control.read_state()
        task: Task = lookup.task(state, request.match_info["id"])
        reader = LogReader(control, query, state, None)
        return await _stream(request, reader, (task.id,), self._context.clock, tty=task.view.container.tty)


def _query(request: web.Request) -> LogQuery:
    stdout = body.loose_flag(request, "stdout")
    stderr = body.loose_flag(request, "stderr")
    if not stdout and not stderr:
        raise HttpError(400, "Bad parameters: you must choose at least one stream")
    return LogQuery(
        stdout=stdout,
        stderr=stderr,
        follow=body.loose_flag(request, "follow"),
        tail=tail_of(request),
        since=parse_time_filter(request.query.get("since", ""), "since") or 0,
        timestamps=body.loose_flag(request, "timestamps"),
    )


def tail_of(request: web.Request) -> int:
    """Return ?tail=, or -1 for all lines. Docker treats any non-numeric value as "all"."""
    tail = request.query.get("tail", "")
    return int(tail) if tail.isascii() and tail.isdigit() and len(tail) < 10 else -1


class LogReader:
    """Reads the log frames of tasks, including later tasks of `services` when following.

    When following, it also resumes after a lost node recovers.
    """

    def __init__(
        self, control: ControlPlane, query: LogQuery, state: ClusterState, services: Selector | None
    ) -> None:
        self._control = control
        self._query = query
        self._state = state
        self._services = services if query.follow else None
        self._frames: asyncio.Queue[list[TaskLogFrame] | None] = asyncio.Queue(MAX_BUFFERED_BATCHES)
        self._jobs: set[asyncio.Task[None]] = set()
        self._known_tasks: set[str] = set()
        self._active_reads = 0
        self._last_time: dict[str, str] = {}
        """Timestamp of the last frame received from each task, as a sort key."""
        self._last_problem: dict[str, str] = {}
        """The last problem reported for each task."""
        self._retry_delays: dict[str, float] = {}

    async def __aenter__(self) -> LogReader:
        return self

    async def __aexit__(self, *_error: object) -> None:
        for job in list(self._jobs):
            job.cancel()
        await asyncio.gather(*self._jobs, return_exceptions=True)

    def begin(self, tasks: tuple[str, ...]) -> None:
        """Start reading."""
        self._known_tasks.update(tasks)
        self._read(tasks, self._query)
        if self._services:
            self._spawn(self._follow_new_tasks(self._services))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> None:
        job = asyncio.get_running_loop().create_task(work)
        self._jobs.add(job)
        job.add_done_callback(self._jobs.discard)

    async def next(self) -> list[TaskLogFrame] | None:
        """Return the next batch of frames, or None at the end."""
        return await self._frames.get()

    def _read(self, tasks: tuple[str, ...], query: LogQuery, delay: float = 0.0) -> None:
        self._active_reads += 1
        self._spawn(self._pump(tasks, query, delay))

    async def _pump(self, tasks: tuple[str, ...], query: LogQuery, delay: float) -> None:
        await asyncio.sleep(delay)
        try:
            async for frames in self._control.logs(tasks, query):
                await self._frames.put(
                    [frame for frame in frames if await self._track(frame)] if query.follow else frames
                )
        except ClusterError as error:
            task = self._state.tasks.get(tasks[0])
            node, service = (task.node_id, task.service_id) if task else ("", "")
            await self._frames.put(
                [TaskLogFrame(tasks[0], node, service, "stderr", b"", problem=error.message)]
            )
        self._active_reads -= 1
        if not self._active_reads and not self._services:
            await self._frames.put(None)

    async def _track(self, frame: TaskLogFrame) -> bool:
        """Track a followed log and resume it after a lost node. Return False for a repeated problem."""
        task_id = frame.task_id
        if not frame.problem:
            self._last_problem.pop(task_id, None)
            self._retry_delays.pop(task_id, None)
            self._last_time[task_id] = sort_key(frame.time) or self._last_time.get(task_id, "")
        else:
            if frame.node_unreachable and await self._is_desired_running(task_id):
                retry_query = self._query
                if (last := self._last_time.get(task_id)) is not None:
                    retry_query = replace(retry_query, tail=-1, since=parse_timestamp(last) + 1)
                delay = self._retry_delays.get(task_id, MIN_RETRY_DELAY)
                self._retry_delays[task_id] = min(2 * delay, MAX_RETRY_DELAY)
                self._read((task_id,), retry_query, delay)
            if self._last_problem.get(task_id) == frame.problem:
                return False
            self._last_problem[task_id] = frame.problem
        return True

    async def _is_desired_running(self, task_id: str) -> bool:
        task = (await self._newer_state(-1)).tasks.get(task_id)
        return task is not None and task.desired <= TaskState.RUNNING

    async def _newer_state(self, version: int) -> ClusterState:
        """Wait for a state newer than `version`. Never goes back, even while the Raft log is replayed."""
        state = await self._control.wait_changed(version)
        if state.version > self._state.version:
            self._state = state
        return self._state

    async def _follow_new_tasks(self, services: Selector) -> None:
        """Start reading the services' new tasks as they are assigned, until `services` ends the stream."""
        state = self._state
        full_query = replace(self._query, tail=-1, since=0)
        while True:
            state = await self._newer_state(state.version)
            ids = services(state)
            if ids is None:
                break
            new_tasks = tuple(
                task.id
                for key in ids
                for task in state.tasks_of(key)
                if task.node_id and task.id not in self._known_tasks
            )
            if new_tasks:
                self._known_tasks.update(new_tasks)
                self._read(new_tasks, full_query)
        await self._frames.put(None)


async def _stream(
    request: web.Request, reader: LogReader, tasks: tuple[str, ...], clock: Clock, *, tty: bool
) -> web.StreamResponse:
    response = web.StreamResponse()
    version = api_version(request)
    if version is not None and version >= (1, 42):
        kind = "raw" if tty else "multiplexed"
        response.headers["Content-Type"] = f"application/vnd.docker.{kind}-stream"
    details = body.loose_flag(request, "details")
    follow = body.loose_flag(request, "follow")
    timestamps = body.loose_flag(request, "timestamps")
    await response.prepare(request)
    problems: list[str] = []
    async with reader:
        reader.begin(tasks)
        while (frames := await reader.next()) is not None:
            output = bytearray()
            for frame in frames:
                if frame.problem and frame.problem not in problems:
                    problems.append(frame.problem)
                if follow or not frame.problem:
                    time = (frame.time or render.timestamp(clock.now())) if timestamps else ""
                    for stream, line in format_lines(frame, time=time, details=details):
                        output += line if tty else mux_frame(stream, line)
            if output:
                await response.write(bytes(output))
    warning = b""
    if problems and not follow:
        line = INCOMPLETE_WARNING.format(reasons="; ".join(problems)).encode()
        warning = line if tty else mux_frame(SYSTEM, line)
    await response.write_eof(warning)
    return response


def format_lines(frame: TaskLogFrame, *, details: bool, time: str = "") -> Iterator[tuple[int, bytes]]:
    """Yield (stream, text) for each line of a frame, prefixed with `time` and, if requested, the details.

    A problem becomes a line on stderr, so that a following client sees it immediately.
    """
    data = f"{frame.problem}\n".encode() if frame.problem else frame.data
    stream = STDERR if frame.problem or frame.stream == "stderr" else STDOUT
    prefix = f"{time} ".encode() if time else b""
    if details:
        prefix += (
            f"com.docker.swarm.node.id={frame.node_id},com.docker.swarm.service.id={frame.service_id},"
            f"com.docker.swarm.task.id={frame.task_id} "
        ).encode()
    for line in BytesIO(data):  # unlike splitlines, it does not end a line at a carriage return
        yield stream, prefix + line


def mux_frame(stream: int, line: bytes) -> bytes:
    """Prefix `line` with Docker's 8-byte header: stream, three zero bytes, length."""
    return _FRAME_HEADER.pack(stream, len(line)) + line
