"""The calls that read a node's failed requests and ejected tasks, and have it probe a task."""

from typing import Annotated

import msgspec

from swarmpy.model.calls import NodeCall
from swarmpy.model.objects.route_health import EjectionCause
from swarmpy.model.streams.traffic import Outcomes
from swarmpy.model.streams.usage import Count

PERIOD = 10
PERIODS = 30
"""A node keeps each route's requests for this many periods of PERIOD seconds."""
MINUTE_PERIODS = 60 // PERIOD
TURNED_AWAY = "-"
"""In place of a task ID: the requests that `max-requests` kept from the tasks."""

Figure = Annotated[float, msgspec.Meta(ge=0, le=1e9)]


class Query(msgspec.Struct, frozen=True):
    """What the other nodes have reported."""

    routes: tuple[str, ...] = ()
    """The addresses of the routes to report on, even if they have not failed here."""
    suspects: tuple[str, ...] = ()
    """The IDs of the tasks to probe, even if this node has sent them no request."""


class Load(msgspec.Struct, frozen=True):
    """How a route's tasks cope with the requests through one node. The first five are requests a second."""

    offered: Figure = 0.0
    served: Figure = 0.0
    served_lately: Figure = 0.0
    """Over the time that `others` covers."""
    capacity: Figure = 0.0
    """What they served just before most requests began to fail."""
    usual: Figure = 0.0
    """What they served in the minutes before that."""
    failing_for: Figure = 0.0
    latency: Figure = 0.0
    """The seconds that a fast answer takes."""
    abandoned: Count = 0
    gave_up: Count = 0
    """The latest requests whose clients left, and those of them that had waited for a task's answer."""
    streams: Count = 0
    """The open streams and long polls."""
    others: Outcomes = Outcomes()
    """The latest requests, except quick cancellations and the slow ones of the client that gives up most."""


class RouteReport(msgspec.Struct, frozen=True):
    """The requests to a route through one node."""

    periods: Annotated[tuple[Outcomes, ...], msgspec.Meta(max_length=PERIODS)] = ()
    """The current one first."""
    failures: dict[str, Count] = {}
    """The failed requests of the last minute, by task ID. The key "" counts those that no task accepted."""
    load: Load | None = None


class EjectedTask(msgspec.Struct, frozen=True):
    """Why a node has ejected a task."""

    cause: EjectionCause
    evidence: str
    failing_for: Count = 0
    """Seconds for which it has failed every probe in this way."""


class Report(msgspec.Struct, frozen=True):
    """One node's findings, by route address and by task ID."""

    routes: dict[str, RouteReport] = {}
    ejected: dict[str, EjectedTask] = {}
    busy: tuple[str, ...] = ()
    """The ejected tasks that still have requests in progress."""


class ProbeRequest(msgspec.Struct, frozen=True):
    """The addresses of the routes to probe on one task, and the seconds to wait for its answers."""

    task: str
    routes: tuple[str, ...]
    timeout: float


class ProbeReply(msgspec.Struct, frozen=True):
    """The HTTP status by route address, or 0 for no answer. Routes without that task are left out."""

    statuses: dict[str, Count] = {}


MAX_PROBE_TIMEOUT = 15.0
PROBE = NodeCall("routes.probe", ProbeRequest, ProbeReply, timeout=MAX_PROBE_TIMEOUT + 2)
READ = NodeCall("routes.health", Query, Report, timeout=4.0)
