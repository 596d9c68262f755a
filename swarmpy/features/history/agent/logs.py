"""Records a node's logs, copies them to a manager, and serves searches and purges."""

import asyncio
import hashlib
import logging
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from contextlib import aclosing, contextmanager, suppress
from itertools import count
from typing import Any

import msgspec

from swarmpy.agent.parts import AgentContext, AgentPart
from swarmpy.features.history.port.logs import Containers, KeptLogs
from swarmpy.model import decoding
from swarmpy.model.calls import DONE, Done
from swarmpy.model.errors import Unavailable
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels.history import opts_out
from swarmpy.model.messages import LeaderMessage, LogSettings
from swarmpy.model.specs import template_view
from swarmpy.model.streams.kept_logs import (
    HOLDINGS,
    PURGE,
    REQUESTS,
    SEARCH,
    Chunk,
    Copied,
    Copies,
    Holdings,
    Purges,
    Query,
    Source,
)
from swarmpy.plan.agent.tasks import in_place
from swarmpy.plan.agent.tasks.container import TASK_LABEL
from swarmpy.plan.agent.tasks.model import Remove, Start
from swarmpy.ports import Channel, RemoteError, TransportError
from swarmpy.streams.calls import Handler, answer, handle
from swarmpy.streams.timers import coalesced
lazy from swarmpy.features.history.plan.log_loss import without_copied

logger = logging.getLogger(__name__)

INTERVAL = 1.0
"""Seconds between passes over the logs. If a node is lost, about this much of its latest logs is lost too."""
PASSES_PER_TIDY = 120
COPY_PAUSE = 0.1
"""Seconds between the messages of a backlog of copies, which limits them to a few megabytes a second."""
RETRY_INTERVAL = 5.0
COUNT_TIMEOUT = 4.0
MAX_WAIT = 1.0
"""Seconds for which the history may delay the removal of a container, or the shutdown of the host."""


class LogRecorder(AgentPart):
    """Records the node's logs, starting when the leader has sent the settings.

    Until then, the lines wait in the Engine's files.
    """

    def __init__(self, agent: AgentContext, logs: KeptLogs) -> None:
        self._agent = agent
        self._logs = logs
        self._settings = LogSettings()
        self._applied: LogSettings | None = None
        self._engine_root = ""
        self._tasks: dict[str, Source | None] = {}
        """By task ID, the source to record its output under, or None if it is not recorded.

        This is noted when the task is first seen, because its assignment loses the service's labels once the
        service is removed.
        """
        self._routed: dict[str, tuple[Source, int]] = {}
        self._recorded = asyncio.Event()
        self._holder = ""
        """The manager that took the last copies."""
        self._errors: dict[str, str] = {}

    def handlers(self) -> Iterable[Handler]:
        """Return the handlers of searches, purges and the check before a node leaves."""
        return [
            handle(SEARCH, self._search),
            answer(PURGE, self._purge),
            answer(HOLDINGS, lambda _: self.holdings()),
        ]

    def loops(self) -> Mapping[str, Callable[[], Awaitable[None]]]:
        """Return separate loops, so that neither a slow proxy nor a slow manager holds up the rest."""
        return {
            "log-output": self._run_output,
            "log-requests": self._run_requests,
            "log-copies": self._run_copies,
        }

    def on_engine_info(self, info: Mapping[str, Any]) -> None:
        """Find the Engine's files."""
        self._engine_root = str(info.get("DockerRootDir", ""))

    def on_message(self, message: LeaderMessage) -> None:
        """Take over the settings."""
        if not isinstance(message, LogSettings):
            return
        # The proxy may still log requests to a service that has just been removed.
        recent = {service.name for service in self._settings.routed}
        routed = {name: item for name, item in self._routed.items() if name in recent}
        routed[""] = (self._source(kind=REQUESTS), 0)
        for service in message.routed:
            source = self._source(
                kind=REQUESTS, stack=service.stack, service=service.id, service_name=service.name
            )
            routed[service.name] = (source, service.created_at)
        self._routed = {
            name: item for name, item in routed.items() if item[0].service not in message.excluded
        }
        self._settings = message
        for key, local in self._agent.state.tasks.items():
            if local.assigned.service_id in message.excluded:
                self._tasks[key] = None

    def check_start(self, action: Start, /) -> None:
        """Note the task's source before its container starts."""
        self._note_task(action.key, self._agent.clock.now())

    async def before_removal(self, action: Remove, /) -> None:
        """Open the container's log, which is then read in the usual way."""
        if self._settings.limit and (found := self._containers(action.container_id)):
            with suppress(OSError, TimeoutError):
                async with asyncio.timeout(MAX_WAIT):
                    await self._logs.hold(self._engine_root, found)

    async def shut_down(self) -> None:
        """Record and copy what the tasks printed as they stopped, since the host may never return."""
        with suppress(OSError, TimeoutError, TransportError):
            async with asyncio.timeout(MAX_WAIT):
                await self._record_output()
                await self._logs.copy(self._send)

    async def stop(self) -> None:
        """Save how far the logs have been read."""
        self._settings = LogSettings()
        with self._logging_errors("close"):
            await self._logs.close()

    # ------------------------------------------------------------ recording

    def _source(self, **fields: Any) -> Source:
        return Source(node=self._agent.node_id, node_name=self._agent.facts().hostname, **fields)

    def _note_task(self, task_id: str, started: int) -> None:
        local = self._agent.state.tasks.get(task_id)
        if local is None or task_id in self._tasks:
            return
        task = local.assigned
        is_one_off = task.service_id == task.id  # its output is a user's session, or a dump of a database
        if is_one_off or task.service_id in self._settings.excluded or opts_out(task.service_labels):
            self._tasks[task_id] = None
            return
        labels = task.service_labels or template_view(task.template).container.labels
        self._tasks[task_id] = self._source(
            stack=labels.get(NAMESPACE_LABEL, "")[:255],
            service=task.service_id,
            service_name=task.service_name,
            task=task.id,
            slot=task.slot,
            started=local.status.reuse.since if local.status.reuse else started,
        )

    def _containers(self, only: str = "") -> Containers:
        found = {}
        for container in self._agent.state.task_containers:
            if container.started_at and only in ("", container.id):
                task_id = container.labels.get(TASK_LABEL, "")
                # The container was restarted in place. Its lines belong to a later task only once that task's
                # start time is known.
                if task_id != container.task_id:
                    task_id = in_place.runs(self._agent.state.tasks, container.id, task_id)[-1].task_id
                self._note_task(task_id, container.started_at)
                if task_id in self._tasks:
                    found[container.id] = self._tasks[task_id]
        return found

    async def _record_output(self) -> None:
        settings = self._settings
        state = self._agent.state
        self._tasks = {key: source for key, source in self._tasks.items() if key in state.tasks}
        if settings is not self._applied:
            await self._logs.configure(settings.limit, settings.purges)
            self._applied = settings
        if settings.limit and state.tasks_complete and state.task_sandboxes is not None:
            await self._logs.record_output(self._engine_root, self._containers())
            if self._other_managers():
                self._recorded.set()

    async def _record_requests(self) -> None:
        if self._applied is not None and self._applied.limit:
            await self._logs.record_requests(self._routed)

    async def _run_output(self) -> None:
        for number in count(1):
            await asyncio.sleep(coalesced(INTERVAL))
            with self._logging_errors("output"):
                await self._record_output()
            if number % PASSES_PER_TIDY == 0:
                with self._logging_errors("tidy"):
                    await self._logs.tidy()

    async def _run_requests(self) -> None:
        while True:
            await asyncio.sleep(coalesced(INTERVAL))
            with self._logging_errors("requests"):
                await self._record_requests()

    @contextmanager
    def _logging_errors(self, step: str) -> Iterator[None]:
        """Log a failure of the block, unless the step failed in the same way the last time."""
        try:
            yield
            self._errors.pop(step, None)
        except (OSError, TransportError) as error:
            if self._errors.get(step) != str(error):
                logger.warning("log history step failed: step=%s error=%s", step, error)
            self._errors[step] = str(error)

    # ------------------------------------------------------------ copies

    def _other_managers(self) -> list[tuple[str, str]]:
        """Return the other managers, in an order that differs between nodes.

        That spreads the nodes' copies over the managers.
        """
        own = self._agent.node_id
        others = [manager for manager in self._agent.session.managers if manager[0] != own]
        return sorted(others, key=lambda manager: hashlib.sha256(f"{own}{manager[0]}".encode()).digest())

    async def _run_copies(self) -> None:
        for number in count(1):
            await self._recorded.wait()
            self._recorded.clear()
            if number % PASSES_PER_TIDY == 0:
                self._holder = ""  # try the preferred manager again, since it may be back
            with self._logging_errors("copy"):
                while self._other_managers() and await self._logs.copy(self._send):  # noqa: ASYNC110  a rate limit
                    await asyncio.sleep(COPY_PAUSE)
            if "copy" in self._errors:
                await asyncio.sleep(RETRY_INTERVAL)

    async def _send(self, chunks: list[Chunk]) -> None:
        body = msgspec.to_builtins(Copies(chunks), builtin_types=(bytes,))
        problems = []
        for node_id, address in sorted(self._other_managers(), key=lambda one: one[0] != self._holder):
            try:
                await self._agent.transport.call(address, "history.copy", body)
            except (TransportError, RemoteError) as error:
                problems.append(f"{address}: {error}")
            else:
                self._holder = node_id
                return
        raise TransportError(f"no other manager takes copies: {'; '.join(problems)}")

    async def holdings(self) -> Holdings:
        """Compare the kept lines with the other managers' copies. Raises Unavailable."""
        try:
            inventory = await self._logs.inventory()
        except OSError as error:
            raise Unavailable(f"cannot read the history: {error}") from None
        replies = await asyncio.gather(*(self._copied_to(address) for _, address in self._other_managers()))
        return Holdings(without_copied(inventory, self._agent.node_id, replies))

    async def _copied_to(self, address: str) -> Copied:
        try:
            async with asyncio.timeout(COUNT_TIMEOUT):
                return decoding.convert(
                    await self._agent.transport.call(address, "history.copied", {}), Copied
                )
        except TimeoutError, TransportError, RemoteError, msgspec.ValidationError:
            return Copied([])

    # ------------------------------------------------------------ calls

    async def _search(self, channel: Channel, query: Query) -> None:
        if query.kind == REQUESTS:
            with self._logging_errors("requests"):
                await self._record_requests()
        with self._logging_errors("output"):
            await self._record_output()
        try:
            async with aclosing(self._logs.search(query)) as replies:
                async for reply in replies:
                    await channel.send(msgspec.to_builtins(reply, builtin_types=(bytes,)))
        except OSError as error:
            raise Unavailable(f"cannot read the history: {error}") from None

    async def _purge(self, request: Purges) -> Done:
        try:
            await self._logs.configure(self._settings.limit, request.purges)
        except OSError as error:
            raise Unavailable(f"cannot purge the history: {error}") from None
        return DONE
