"""The manager's end of a search: asks every node, and merges what the user may read into one ordered log."""

import asyncio
from bisect import bisect_right
from collections.abc import AsyncGenerator, AsyncIterator, Iterable, Sequence
from contextlib import AsyncExitStack
from typing import Self

from msgspec.structs import replace

from swarmpy.features.history.plan import log_warnings, settings
from swarmpy.features.history.plan.log_lines import FIRST_ENGINE_POSITION, Joiner, Overlap, Tail, contains
from swarmpy.features.history.plan.log_retention import is_own
from swarmpy.features.history.plan.rights import Rights
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Node, Task, User
from swarmpy.model.streams.kept_logs import (
    REQUESTS,
    SEARCH,
    STDERR,
    STDOUT,
    Line,
    Query,
    SearchReply,
    Source,
    Survey,
)
from swarmpy.model.syntax.timestamps import parse_timestamp
from swarmpy.ports import ControlPlane, LogQuery, TaskLogFrame
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams.calls import Exchange, open_call
from swarmpy.streams.fan_out import ask_each

REPLY_TIMEOUT = 30.0
Batches = AsyncIterator[list[Line]]


async def merged(streams: Iterable[Batches]) -> AsyncGenerator[list[Line]]:
    """Merge streams of sorted batches into one. A line that several of them have appears once."""
    buffers: dict[Batches, list[Line]] = {stream: [] for stream in streams}
    while True:
        for stream, buffer in list(buffers.items()):
            while not buffer and (batch := await anext(stream, None)) is not None:
                buffer.extend(batch)
            if not buffer:
                del buffers[stream]
        if not buffers:
            return
        horizon = min(buffer[-1] for buffer in buffers.values())
        ready = []
        for buffer in buffers.values():
            end = bisect_right(buffer, horizon)
            ready += buffer[:end]
            del buffer[:end]
        yield sorted(dict.fromkeys(ready))
        await asyncio.sleep(0)  # buffered replies would otherwise keep heartbeats waiting


class Search:
    """One user's search of all nodes. Entering it collects the nodes' surveys. `state` is the user's view."""

    def __init__(self, control: ControlPlane, state: ClusterState, user: User | None, query: Query) -> None:
        self._control = control
        self._state = state
        self.rights = Rights(state, user)
        self.query = query
        self._stack = AsyncExitStack()
        self._calls: dict[str, Exchange[SearchReply]] = {}
        self._complete: set[str] = set()
        self.sources: dict[str, Source] = {}
        """By key, the sources of the lines so far."""
        self.services: set[str] = set()
        """The names of the matching services that the history knows."""
        self.warnings: list[str] = []
        self.failures: dict[str, str] = {}
        """By node ID, why its history could not be read to the end."""
        self.errors: list[str] = []
        """Why lines of existing tasks are missing, which also fails a request without the history."""
        self.overlap = Overlap()

    async def __aenter__(self) -> Self:
        surveys: dict[str, Survey] = {}

        async def begin(node: Node) -> str:
            opening = open_call(self._control.open_stream, node, SEARCH, self.query)
            call = await self._stack.enter_async_context(opening)
            async with asyncio.timeout(REPLY_TIMEOUT):
                surveys[node.id] = (await call.reply()).survey or Survey()
            self._calls[node.id] = call
            return ""

        nodes = [
            one for one in self._state.nodes if self.query.node in ("", one.id) or one.role is Role.MANAGER
        ]
        try:
            self.failures = await ask_each(nodes, begin)
        except BaseException:
            await self._stack.aclose()
            raise
        for node_id, survey in sorted(surveys.items()):
            self._note_survey(self._state.nodes[node_id], survey)
        return self

    async def __aexit__(self, *_error: object) -> None:
        await self._stack.aclose()

    def _note_survey(self, node: Node, survey: Survey) -> None:
        self._complete.update(f"{node.id}/{task}" for task in survey.complete)
        for source, at in survey.services:
            if self._accepts(node, source) and self._may_read(source, at):
                self.services.add(source.service_name)
        for source in survey.unrecorded:
            if self._accepts(node, source) and self._may_read(source, source.started):
                self.warnings.append(log_warnings.of_driver(source))
        for gap in survey.gaps:
            is_best_witness = gap.source.node == node.id or gap.source.node not in self._calls
            if is_best_witness and self._accepts(node, gap.source) and self._may_read(gap.source, gap.first):
                self.warnings.append(log_warnings.of_gap(node.hostname, gap))
        if survey.is_disk_full and settings.enabled(self._state):
            self.warnings.append(
                f"node {node.hostname} records no history while its disk is nearly full: see "
                "'swarmpy system df'"
            )

    def _accepts(self, node: Node, source: Source) -> bool:
        """Return whether the source was asked for. Only a manager may answer for other nodes."""
        is_trusted = node.role is Role.MANAGER or is_own(self._state, node.id, source)
        return is_trusted and self.query.selects(source)

    def _may_read(self, source: Source, at: int) -> bool:
        """A task counts from its start, so its last lines do not go to the next owner of its stack's name.

        Requests count by their own time, because services of the same name share their key.
        """
        if source.kind == REQUESTS:
            return self.rights.may_read(source.stack, at)
        return self.rights.may_read(source.stack, source.started or at, source.service)

    def all_warnings(self) -> list[str]:
        """Return what the user should know about the result so far."""
        unreachable = (
            f"{problem}: of its history, only what a manager has a copy of is shown"
            for problem in sorted(self.failures.values())
        )
        return list(dict.fromkeys([*self.warnings, *unreachable]))

    def kept(self, other: AsyncGenerator[list[Line]]) -> Batches:
        """Return the nodes' lines, merged with those of another stream."""
        streams = [other, *(self._read_node(self._state.nodes[key]) for key in self._calls)]
        batches = merged(streams)
        for stream in (*streams, batches):
            self._stack.push_async_callback(stream.aclose)
        return batches

    async def _read_node(self, node: Node) -> AsyncGenerator[list[Line]]:
        reply = SearchReply()

        async def receive(_node: Node) -> str:
            nonlocal reply
            async with asyncio.timeout(REPLY_TIMEOUT):
                reply = await self._calls[node.id].reply()
            return ""

        while not reply.end:
            if failure := await ask_each([node], receive):
                self.failures |= failure
                self.errors += failure.values()
                return
            sources = {source.key: source for source in reply.sources if self._accepts(node, source)}
            self.sources |= sources
            lines = sorted(line for line in reply.lines if line[1] in sources)
            if self.rights.is_limited:
                lines = [line for line in lines if self._may_read(sources[line[1]], line[0])]
            yield lines
        self.warnings += (log_warnings.of_damage(node.hostname, hour) for hour in reply.damaged[:200])

    async def output(self, tasks: Sequence[Task]) -> AsyncGenerator[list[Line]]:
        """Yield the kept output, and what only the Engines have of these existing tasks."""
        tail = Tail(self.query.tail, per_source=True)
        lacking = [task for task in tasks if f"{task.node_id}/{task.id}" not in self._complete]
        async for lines in self.kept(self._read_engines(lacking)):
            yield tail.add(self.overlap.remove(lines))
        yield tail.release()
        if tail.has_overflowed:
            self.warnings.append(log_warnings.TAIL_TOO_LARGE)

    async def _read_engines(self, tasks: Sequence[Task]) -> AsyncGenerator[list[Line]]:
        query = self.query
        engine = EngineLines(query, self.sources)
        reachable = []
        for task in tasks:
            node = self._state.nodes.get(task.node_id)
            if node is not None and node.status.state is NodeState.DOWN:
                self.errors.append(f"node {node.hostname} is not available")
            elif node is not None:
                reachable.append(task.id)
        wants_last = query.tail >= 0 and not query.text and query.until == Query().until
        request = LogQuery(since=query.since, tail=max(1, query.tail) if wants_last else -1, timestamps=True)
        try:
            async for frames in self._control.logs(tuple(reachable), request):
                self.errors += problems_of(self._state, frames)
                yield sorted(engine.add(self._state, frames))
        except ClusterError as error:
            self.errors.append(error.message)
        yield engine.finish()


def problems_of(state: ClusterState, frames: Iterable[TaskLogFrame]) -> list[str]:
    """Return the problems among the frames of a log, with nodes by name."""
    problems = []
    for frame in frames:
        if frame.node_unreachable and frame.node_id in state.nodes:
            problems.append(f"node {state.nodes[frame.node_id].hostname} is not available")
        elif frame.problem:
            problems.append(frame.problem)
    return list(dict.fromkeys(problems))


class EngineLines:
    """Turns frames from the Engines' API into the lines that a query selects, and adds to `sources`."""

    def __init__(self, query: Query, sources: dict[str, Source]) -> None:
        self._query = query
        self._sources = sources
        self._joiner = Joiner()
        self._position = FIRST_ENGINE_POSITION

    def add(self, state: ClusterState, frames: Iterable[TaskLogFrame]) -> list[Line]:
        """Return the selected lines that these frames complete."""
        pieces = []
        for frame in frames:
            if frame.problem or self._query.node not in ("", frame.node_id):
                continue
            key = f"{frame.node_id}/{frame.task_id}"
            if key not in self._sources:
                self._sources[key] = _source_of(state, frame)
            self._position += 1
            stream = STDERR if frame.stream == "stderr" else STDOUT
            pieces.append((parse_timestamp(frame.time), key, self._position, stream, frame.data))
        return self._selected(self._joiner.add(pieces))

    def finish(self) -> list[Line]:
        """Return the selected lines that were never completed."""
        return self._selected(sorted(self._joiner.unfinished.values()))

    def _selected(self, lines: list[Line]) -> list[Line]:
        return [
            line
            for line in lines
            if line[0] <= self._query.until
            and contains(line[4], self._query.text, ignores_case=self._query.ignores_case)
        ]


def _source_of(state: ClusterState, frame: TaskLogFrame) -> Source:
    source = Source(node=frame.node_id, service=frame.service_id, task=frame.task_id)
    if task := state.tasks.get(frame.task_id):
        return replace(source, service_name=task.service_name, slot=task.slot)
    return source
