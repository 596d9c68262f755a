"""GET /events: Engine events merged with cluster events on managers.

Cluster events describe each Raft entry's changes exactly once and in log order, from the start of the stream.
After a snapshot is installed, they describe the difference from the previous state. Engine events pass
through unchanged, except that events for the backing networks of cluster networks are hidden.
"""

import asyncio
import json
from collections import deque
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator, Mapping
from contextlib import aclosing, suppress
from functools import partial
from typing import Any

import msgspec
from aiohttp import web

from swarmpy.api import filters
from swarmpy.api.context import ApiContext, restricted_user
from swarmpy.api.engine_client import ENGINE_UNAVAILABLE, EngineUnavailableError
from swarmpy.api.errors import HttpError, log
from swarmpy.api.request import strict_flag
from swarmpy.api.resources.task_events import FAIL, TASK, diff_task_events
from swarmpy.api.router import Route
from swarmpy.model.errors import ClusterError
from swarmpy.model.kinds import NODE, REGISTRY, SERVICE, VOLUME, Kind
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.objects import Network, Node, Object, Service, StoredFile
from swarmpy.model.specs import SECOND
from swarmpy.plan.access.roles import READ
from swarmpy.plan.autoscale.notes import autoscale_events
from swarmpy.plan.canary.notes import canary_events, is_only_progress
from swarmpy.plan.cron.notes import run_events
from swarmpy.plan.orchestrator.modes.registry import mode_of
from swarmpy.plan.volume_lifecycle.notes import newly_left_behind
from swarmpy.ports import ControlPlane
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

Lines = AsyncGenerator[bytes]
Event = dict[str, Any]

HISTORY_SIZE = 256
"""Number of past cluster events kept for `since`. The Engine keeps the same number."""
TASK_HISTORY_SIZE = 1024
MAX_BUFFERED_EVENTS = 1024
"""Number of events that a slow client may fall behind before its stream is closed."""
RETRY_INTERVAL = 1.0

_DRIVER = b"swarmpy"
"""The Engine's driver name for the backing networks of cluster networks."""
_OBJECT_FILTERS = (
    "daemon",
    "container",
    "plugin",
    "volume",
    "network",
    "node",
    "service",
    "secret",
    "config",
)
_FILTERS = frozenset({*_OBJECT_FILTERS, "event", "type", "scope", "label", "image"})


class StackEvent(dict[str, Any]):
    """An event that knows the stack of its object and, for a preview, the parent. Both may soon be gone."""

    def __init__(self, event: Event, stacks: set[str]) -> None:
        super().__init__(event)
        self.stacks = stacks


def _stacks_of(event: Event, state: ClusterState) -> set[str]:
    actor = event["Actor"]
    item: Any = state.object(event["Type"], actor["ID"]) if event["Type"] in REGISTRY else None
    if name := actor["Attributes"].get("service"):  # of a task or a volume
        item = state.service_named(name)
    is_labelled = isinstance(item, Service | Network | StoredFile)
    stack = item.view.labels.get(NAMESPACE_LABEL, "") if is_labelled else ""
    follow = state.follows.get(stack)
    return {stack, follow.parent if follow else ""} - {""}


class EventHub:
    """Watches a control plane, keeps its recent events and publishes new ones to subscribers."""

    def __init__(self) -> None:
        self.history: deque[Event] = deque(maxlen=HISTORY_SIZE)
        self.task_history: deque[Event] = deque(maxlen=TASK_HISTORY_SIZE)
        """Kept apart, so that a crash loop does not push all other events out."""
        self._subscribers: dict[asyncio.Queue[Event | None], Callable[[Event], bool]] = {}
        self._control: ControlPlane | None = None
        self._task: asyncio.Task[None] | None = None
        self._since: asyncio.Future[int] | None = None

    def watch(self, control: ControlPlane) -> None:
        """Start watching `control`. Does nothing if it is already watched."""
        if control is self._control and self._task is not None and not self._task.done():
            return
        if self._task is not None:
            self._task.cancel()
        loop = asyncio.get_running_loop()
        self._control = control
        self._since = loop.create_future()
        self._task = loop.create_task(self._follow(control, self._since))

    async def wait_started(self) -> int | None:
        """Wait until events are being generated, and return the state version after which none are missed.

        Return None on timeout, for example when there is no leader.
        """
        since = self._since
        if since is None:
            return None
        await asyncio.wait({since}, timeout=RETRY_INTERVAL)
        return since.result() if since.done() else None

    def subscribe(
        self, wanted: Callable[[Event], bool] = lambda event: event["Type"] != TASK
    ) -> asyncio.Queue[Event | None]:
        """Return a queue of future events. None marks the end: the hub closed or the reader was too slow."""
        queue: asyncio.Queue[Event | None] = asyncio.Queue(MAX_BUFFERED_EVENTS)
        self._subscribers[queue] = wanted
        return queue

    def unsubscribe(self, queue: asyncio.Queue[Event | None]) -> None:
        """Remove a subscriber's queue."""
        self._subscribers.pop(queue, None)

    async def close(self) -> None:
        """Stop watching and end all subscribers' streams."""
        for queue in list(self._subscribers):
            self._end_stream(queue)
        if self._task is not None:
            self._task.cancel()
            await asyncio.gather(self._task, return_exceptions=True)
            self._task = None

    async def _follow(self, control: ControlPlane, since: asyncio.Future[int]) -> None:
        old = await self._initial_state(control)
        # Queue every state. Reading only the latest would miss objects created and deleted in one loop
        # iteration.
        states: asyncio.Queue[ClusterState] = asyncio.Queue()
        unwatch = control.watch(lambda _, new: states.put_nowait(new))
        since.set_result(old.version)
        try:
            while True:
                new = await states.get()
                if new.version <= old.version:  # the Raft log is being replayed
                    continue
                try:
                    for event in (*diff_events(old, new), *diff_task_events(old, new)):
                        self._publish(StackEvent(event, _stacks_of(event, new) or _stacks_of(event, old)))
                except Exception:  # otherwise all events would be lost, silently, until the next API request
                    log.exception("cannot publish cluster events: version=%d", new.version)
                old = new
        finally:
            unwatch()

    async def _initial_state(self, control: ControlPlane) -> ClusterState:
        """Read the initial state linearizably, so that catching up generates no events. Retries until it
        succeeds.
        """
        last_logged = ""
        while True:
            try:
                return await control.read_state()
            except ClusterError as error:
                if error.message != last_logged:
                    last_logged = error.message
                    log.info("cluster events unavailable, retrying: error=%s", last_logged)
                await asyncio.sleep(RETRY_INTERVAL)

    def _publish(self, event: Event) -> None:
        history = self.task_history if event["Type"] == TASK else self.history
        history.append(event)
        for queue in [queue for queue, wanted in self._subscribers.items() if wanted(event)]:
            try:
                queue.put_nowait(event)
            except asyncio.QueueFull:
                self._end_stream(queue)

    def _end_stream(self, queue: asyncio.Queue[Event | None]) -> None:
        self._subscribers.pop(queue, None)
        if queue.full():
            queue.get_nowait()
        queue.put_nowait(None)


def diff_events(old: ClusterState, new: ClusterState) -> Iterator[Event]:
    """Yield the events between two cluster states: nodes first, and in ID order."""
    for kind in REGISTRY.values():
        if kind.events:
            yield from _diff_kind(kind, old, new)
    for service, attributes in autoscale_events(old, new):
        yield _event(SERVICE, "autoscale", service, new.at, attributes)
    for service, attributes in canary_events(old, new):
        yield _event(SERVICE, "canary", service, new.at, attributes)
    for service, attributes in run_events(old, new):
        yield _event(SERVICE, "run", service, new.at, attributes)
    for volume, user in newly_left_behind(old, new):
        where = {"node": volume.node_name, "node.id": volume.node_id}
        yield _event(
            VOLUME, "left-behind", volume, new.at, {**where, "service": user.service, "slot": str(user.slot)}
        )


def _diff_kind(kind: Kind[Any], old: ClusterState, new: ClusterState) -> Iterator[Event]:
    removed: list[Event] = []
    for key in sorted(changed_ids(old.table(kind), new.table(kind))):
        before = _get_listed(kind, old, key)
        item = _get_listed(kind, new, key)
        if item is None:
            if before is not None:
                removed.append(_event(kind, "remove", before, new.at, {}))
        elif before is None and kind.revision(item) == 1:
            yield _event(kind, "create", item, item.created_at, {})
        elif is_only_progress(before, item):
            continue
        elif "update" in kind.events and (before is None or before.version != item.version):
            yield _event(kind, "update", item, item.updated_at, _changed_attributes(before, item))
    yield from removed


def _get_listed(kind: Kind[Any], state: ClusterState, key: str) -> Any:
    item = state.table(kind).get(key)
    return item if item is not None and state.is_listed(kind, item) else None


def _event(kind: Kind[Any], action: str, item: Object, at: int, attributes: Mapping[str, str]) -> Event:
    name = (item.view.name or item.description.hostname) if isinstance(item, Node) else kind.name_of(item)
    return {
        "Type": kind.name,
        "Action": action,
        "Actor": {"ID": name if kind is VOLUME else item.id, "Attributes": {**attributes, "name": name}},
        "scope": "swarm",
        "time": at // SECOND,
        "timeNano": at,
    }


def _changed_attributes(old: Object | None, new: Object) -> dict[str, str]:
    """Return the `x.old` and `x.new` attributes that Docker reports for an update."""
    if isinstance(old, Node) and isinstance(new, Node):
        pairs = {
            "availability": (old.view.availability, new.view.availability),
            "role": (old.role.api_name, new.role.api_name),
            "state": (old.status.state.api_name, new.status.state.api_name),
        }
    elif isinstance(old, Service) and isinstance(new, Service):
        before = old.view
        after = new.view
        pairs = {"image": (before.task_template.container.image, after.task_template.container.image)}
        pairs["replicas"] = (str(mode_of(old).replicas(old)), str(mode_of(new).replicas(new)))
        if new.update is not None:
            pairs["updatestate"] = (old.update.state if old.update else "", new.update.state)
    else:
        return {}
    found: dict[str, str] = {}
    for key, (old_value, new_value) in pairs.items():
        if old_value != new_value:
            found |= (
                {f"{key}.old": old_value, f"{key}.new": new_value} if old_value else {f"{key}.new": new_value}
            )
    return found


def matches(selector: filters.Filters, event: Event) -> bool:
    """Return whether a cluster event matches the filters, using the Engine's rules."""
    attributes = event["Actor"]["Attributes"]
    return (
        selector.match_exact("event", event["Action"])
        and selector.match_exact("type", event["Type"])
        and selector.match_exact("scope", event["scope"])
        and "image" not in selector
        and all(selector.match_prefix(key, *_names(event, key)) for key in _OBJECT_FILTERS)
        and selector.match_labels("label", attributes)
    )


def _names(event: Event, key: str) -> tuple[str, str]:
    """Return the ID and name that the filter `key` applies to. A task has a service and a node."""
    attributes = event["Actor"]["Attributes"]
    if event["Type"] == TASK:
        return attributes.get(f"{key}.id", ""), attributes.get(key, "")
    return event["Actor"]["ID"], attributes.get("name", "")


def _is_wanted(selector: filters.Filters, all_tasks: bool, stacks: tuple[str, ...], event: Event) -> bool:
    """Return whether a subscriber with these filters gets the event.

    Task events other than failures are many and unknown to Docker's clients, so they must be asked for.
    """
    if stacks and event["Type"] != NODE.name and getattr(event, "stacks", set()).isdisjoint(stacks):
        return False
    hidden = event["Type"] == TASK and event["Action"] != FAIL and not all_tasks
    return not hidden and matches(selector, event)


def parse_time_filter(text: str, param: str) -> int | None:
    """Parse a Unix time `seconds[.fraction]` to ns, or "" to None. Raises HttpError 400."""
    if not text:
        return None
    secs, _, fraction = text.partition(".")
    digits = secs.removeprefix("-")
    if not (digits.isascii() and digits.isdigit() and len(digits) < 12) or not (
        fraction == "" or (fraction.isascii() and fraction.isdigit())
    ):
        raise HttpError(400, f"invalid value for {param}: {json.dumps(text)} is not a Unix timestamp")
    return int(secs) * SECOND + int(fraction[:9].ljust(9, "0"))


def _format_timestamp(nanoseconds: int) -> str:
    return f"{nanoseconds // SECOND}.{nanoseconds % SECOND:09d}"


class EventsApi:
    """Handler for /events."""

    def __init__(self, context: ApiContext, hub: EventHub) -> None:
        self._context = context
        self._hub = hub

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/events", self.events, READ)]

    async def events(self, request: web.Request) -> web.StreamResponse:
        """GET /events. `since` replays past events and `until` ends the stream."""
        text = request.query.get("filters", "")
        selector = filters.parse(text).restrict_to(_FILTERS)
        since = parse_time_filter(request.query.get("since", ""), "since")
        until = parse_time_filter(request.query.get("until", ""), "until")
        if since is not None and until is not None and until < since:
            raise HttpError(400, f"`since` time ({since}) cannot be after `until` time ({until})")
        query = {"filters": text} if text else {}
        if self._context.local.control is not None:
            self._context.control()  # also starts watching its events
            await self._hub.wait_started()  # no event may be missed once headers are sent
        elif not await self._is_engine_alive():
            raise HttpError(503, ENGINE_UNAVAILABLE.format(reason="no event source is available"))
        engine: Callable[[Mapping[str, str]], Lines] | None = None
        user = restricted_user()  # the Engine's events are about the containers of all stacks
        if selector.match_exact("scope", "local") and not user:  # otherwise the Engine is not needed
            engine = partial(self._context.engine.events, await self._context.engine_prefix(request))
        all_tasks = strict_flag(request, "tasks") or TASK in selector.get("type")
        wanted = partial(_is_wanted, selector, all_tasks, user.stacks if user else ())
        queue = self._hub.subscribe(wanted)
        history = [*self._hub.history, *self._hub.task_history]  # no gap and no overlap
        try:
            response = web.StreamResponse(headers={"Content-Type": "application/json"})
            await response.prepare(request)
            now = self._context.clock.now()
            if since is not None or (until is not None and until <= now):
                history = [event for event in history if wanted(event)]
                for line in await self._history(engine, query, history, since or 0, until, now):
                    await response.write(line)
            if until is None or until > now:
                wait = None if until is None else (until - now) / SECOND
                with suppress(TimeoutError):
                    async with asyncio.timeout(wait):
                        if engine is None:
                            await self._stream_cluster(queue, response)
                        else:
                            lines = engine({**query, "since": _format_timestamp(now + 1)})
                            await self._stream_live(lines, queue, response)
            await response.write_eof()
            return response
        finally:
            self._hub.unsubscribe(queue)

    async def _is_engine_alive(self) -> bool:
        try:
            await self._context.engine.ping()
        except EngineUnavailableError:
            return False
        return True

    async def _history(
        self,
        engine: Callable[[Mapping[str, str]], Lines] | None,
        query: Mapping[str, str],
        cluster: list[Event],
        since: int,
        until: int | None,
        now: int,
    ) -> list[bytes]:
        """Return past events from both sources in time order. Cluster time may be ahead of the local
        clock.
        """
        end_stream = now if until is None else min(now, until)
        history = [
            (event["timeNano"], _line(event))
            for event in cluster
            if since <= event["timeNano"] and (until is None or event["timeNano"] <= until)
        ]
        if engine is not None:
            bounds = {**query, "since": _format_timestamp(since), "until": _format_timestamp(end_stream)}
            with suppress(EngineUnavailableError):
                async with aclosing(engine(bounds)) as lines:
                    shown = [line async for line in lines if not _is_backing_network_event(line)]
                history += ((_event_time(line), line) for line in shown)
        return [line for _, line in sorted(history, key=lambda pair: pair[0])]

    async def _stream_live(
        self,
        lines: Lines,
        queue: asyncio.Queue[Event | None],
        response: web.StreamResponse,
    ) -> None:
        """Stream both sources until the Engine's stream ends or the client falls too far behind.

        If the Engine is down from the start, only cluster events are streamed.
        """

        async def stream_engine() -> None:
            async with aclosing(lines):
                async for line in lines:
                    if not _is_backing_network_event(line):
                        await response.write(line)

        engine = asyncio.create_task(_run_engine_stream(stream_engine()))
        cluster = asyncio.create_task(self._stream_cluster(queue, response))
        try:
            await asyncio.wait({engine, cluster}, return_when=asyncio.FIRST_COMPLETED)
            if engine.done() and not engine.result():
                await cluster
        finally:
            for task in (engine, cluster):
                task.cancel()
            await asyncio.gather(engine, cluster, return_exceptions=True)

    async def _stream_cluster(self, queue: asyncio.Queue[Event | None], response: web.StreamResponse) -> None:
        while True:
            try:
                async with asyncio.timeout(RETRY_INTERVAL):
                    event = await queue.get()
            except TimeoutError:
                if self._context.local.control is not None:  # this node may have become a manager
                    self._context.control()
                continue
            if event is None:
                return
            await response.write(_line(event))


async def _run_engine_stream(stream: Coroutine[Any, Any, None]) -> bool:
    """Run the Engine event stream, and return whether it connected."""
    try:
        await stream
    except EngineUnavailableError:
        return False
    return True


def _line(event: Event) -> bytes:
    return msgspec.json.encode(event) + b"\n"


def _is_backing_network_event(line: bytes) -> bool:
    """Return whether an Engine event is about a network that uses the swarmpy driver."""
    if b'"network"' not in line or _DRIVER not in line:
        return False
    try:
        event = json.loads(line)
        attributes = event["Actor"]["Attributes"]
    except ValueError, KeyError, TypeError:
        return False
    return bool(event.get("Type") == "network" and attributes.get("type") == _DRIVER.decode())


def _event_time(line: bytes) -> int:
    try:
        event = json.loads(line)
        return int(event.get("timeNano") or 0)
    except ValueError, AttributeError, TypeError:
        return 0
