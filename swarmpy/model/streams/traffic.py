"""Requests through routes, by service and by task, and the stream kind that reads them from a node.

The agent answers a `Query` with one `Totals`. Managers compute the differences between readings.
"""

import operator
from typing import Annotated

import msgspec

from swarmpy.model.calls import Empty, NodeCall
from swarmpy.model.streams.usage import Count

STATUS_CLASSES = ("1xx", "2xx", "3xx", "4xx", "5xx")
LATENCY_BOUNDS_MS = (
    5, 10, 25, 35, 50, 70, 100, 150, 250, 350, 500, 700, 1000, 1500, 2500, 3500, 5000, 7000, 10000,
)  # fmt: skip
"""Inclusive upper bounds of the latency buckets. One more bucket holds the slower responses."""
BUCKETS = len(LATENCY_BOUNDS_MS) + 1
GIVE_UP_MS = 1000
"""A client that leaves after waiting longer than this has given up. A client that leaves sooner has only
cancelled its request.
"""


class Counts(msgspec.Struct, frozen=True):
    """The responses of one version of a service."""

    responses: tuple[Count, Count, Count, Count, Count] = (0, 0, 0, 0, 0)
    """By status class, including the responses that the proxy made itself."""
    latency: Annotated[tuple[Count, ...], msgspec.Meta(min_length=BUCKETS, max_length=BUCKETS)] = (
        0,
    ) * BUCKETS
    """The tasks' responses by the time until their headers arrived. Not cumulative."""

    @classmethod
    def of(cls, values: list[int]) -> Counts:
        """The inverse of `values`."""
        return cls((values[0], values[1], values[2], values[3], values[4]), tuple(values[5:]))

    @property
    def values(self) -> list[int]:
        """The status classes, followed by the latency buckets."""
        return [*self.responses, *self.latency]

    @property
    def requests(self) -> int:
        """The number of responses."""
        return sum(self.responses)

    @property
    def errors(self) -> int:
        """The number of responses with a 5xx status."""
        return self.responses[-1]

    def __add__(self, other: Counts) -> Counts:
        return Counts.of(list(map(operator.add, self.values, other.values, strict=False)))

    def since(self, earlier: Counts) -> Counts:
        """Return the increase over an earlier reading, or nothing if the counters were reset in between."""
        increase = list(map(operator.sub, self.values, earlier.values, strict=False))
        return Counts.of(increase) if min(increase) >= 0 else Counts()

    def percentile(self, fraction: float) -> float | None:
        """Estimate a latency in ms as Prometheus does, by interpolation in its bucket. None without data."""
        rank = fraction * sum(self.latency)
        lower = 0
        if not rank:
            return None
        for count, upper in zip(self.latency, LATENCY_BOUNDS_MS, strict=False):
            if rank <= count:
                return lower + (upper - lower) * rank / count
            rank = rank - count
            lower = upper
        return lower


class Versions(msgspec.Struct, frozen=True):
    """A service's responses. Outside a canary release, all of them are the stable version's."""

    stable: Counts = Counts()
    canary: Counts = Counts()
    abandoned: Count = 0
    """The requests whose clients gave up, at a task or while they were held. They are among the 4xx."""

    def __add__(self, other: Versions) -> Versions:
        return Versions(
            self.stable + other.stable, self.canary + other.canary, self.abandoned + other.abandoned
        )

    def since(self, earlier: Versions) -> Versions:
        """See `Counts.since`."""
        abandoned = max(0, self.abandoned - earlier.abandoned)
        return Versions(self.stable.since(earlier.stable), self.canary.since(earlier.canary), abandoned)

    def as_experienced(self) -> Counts:
        """Return both versions' responses, with the abandoned requests among the errors."""
        total = self.stable + self.canary
        *others, refused, errors = total.responses
        moved = min(self.abandoned, refused)
        return Counts.of([*others, refused - moved, errors + moved, *total.latency])


class Outcomes(msgspec.Struct, frozen=True):
    """The requests that were sent to tasks, apart from those that still wait for their response headers."""

    requests: Count = 0
    errors: Count = 0
    """Answered with a 5xx status."""
    unanswered: Count = 0
    """Ended without a response: the client or the proxy gave up, or the connection failed."""
    avoided: Count = 0
    """The part of `unanswered` that an ejected task would have failed, and that its siblings got instead."""

    @property
    def failures(self) -> int:
        """The errors and the unanswered requests."""
        return min(self.requests, self.errors + self.unanswered)

    def describe_failures(self) -> str:
        """Return, for example, "7 of 20 requests failed (5 with 5xx, 2 without an answer)"."""
        kinds = (
            (self.errors, "with 5xx"),
            (self.unanswered - self.avoided, "without an answer"),
            (self.avoided, "estimated for an ejected task"),
        )
        how = ", ".join(f"{count} {kind}" for count, kind in kinds if count)
        return f"{self.failures} of {self.requests} requests failed ({how})"

    def __add__(self, other: Outcomes) -> Outcomes:
        return Outcomes(
            self.requests + other.requests,
            self.errors + other.errors,
            self.unanswered + other.unanswered,
            self.avoided + other.avoided,
        )

    def since(self, earlier: Outcomes) -> Outcomes:
        """Return the increase over an earlier reading, or nothing if the counters were reset in between."""
        increase = (
            self.requests - earlier.requests,
            self.errors - earlier.errors,
            self.unanswered - earlier.unanswered,
            self.avoided - earlier.avoided,
        )
        return Outcomes(*increase) if min(increase) >= 0 else Outcomes()


CHECKPOINT_INTERVAL = 10.0
"""Seconds between a node's checkpoints of a task's totals."""
CHECKPOINTS = 30


class TaskTraffic(msgspec.Struct, frozen=True):
    """The requests to a task, or to several."""

    total: Outcomes = Outcomes()
    waiting: Count = 0
    """Requests that have now been waiting for their response headers for about a second or more."""
    recent: Outcomes = Outcomes()
    latest: Outcomes = Outcomes()
    """`recent` has the outcomes of the last minutes that had any requests, and `latest` those of the last
    such seconds; see `TaskHistory`.
    """

    def __add__(self, other: TaskTraffic) -> TaskTraffic:
        return TaskTraffic(
            self.total + other.total,
            self.waiting + other.waiting,
            self.recent + other.recent,
            self.latest + other.latest,
        )


class PoolTraffic(msgspec.Struct, frozen=True):
    """The requests to a route's stable tasks, or to its canary's, through one proxy."""

    tasks: dict[str, TaskTraffic] = {}
    received: int = 0
    is_vacant: bool = False
    """Whether none of the tasks accepts connections."""
    streams: int = 0
    """The responses that are under way now."""
    refused: int = 0
    """The requests that got no connection to a task. With `max-requests`, most waited too long for one."""

    def since(self, earlier: PoolTraffic) -> PoolTraffic:
        """Return the increase over an earlier reading. The result is vacant only if both readings are."""
        tasks = {
            key: TaskTraffic(one.total.since(earlier.tasks.get(key, TaskTraffic()).total), one.waiting)
            for key, one in self.tasks.items()
        }
        received = max(0, self.received - earlier.received)
        refused = max(0, self.refused - earlier.refused)
        return PoolTraffic(tasks, received, self.is_vacant and earlier.is_vacant, self.streams, refused)


class Query(msgspec.Struct, frozen=True):
    """The IDs of the tasks to report on, and whether to report on all services too."""

    tasks: tuple[str, ...] = ()
    services: bool = True


class Totals(msgspec.Struct, frozen=True):
    """One node's counters, by service name and by task ID."""

    services: dict[str, Versions] = {}
    tasks: dict[str, TaskTraffic] = {}


class ProxyStatus(msgspec.Struct, frozen=True):
    """`problem` is empty if the proxy serves."""

    problem: str = ""


class AcmeToken(msgspec.Struct, frozen=True):
    """An HTTP-01 token that the proxies must answer themselves."""

    token: Annotated[str, msgspec.Meta(pattern=r"\A[A-Za-z0-9_-]{1,256}\Z")]


READ = NodeCall("traffic.read", Query, Totals, timeout=4.0)
PROXY_STATUS = NodeCall("proxy.status", Empty, ProxyStatus, timeout=10.0)
"""The node brings its proxy up to date before it answers."""
ANNOUNCE_TOKEN = NodeCall("proxy.token", AcmeToken, ProxyStatus, timeout=10.0)
"""The node gives its proxy the token, and then answers as for PROXY_STATUS."""


class Traffic(msgspec.Struct, frozen=True):
    """What the nodes served in `seconds`, by service name, and by node ID why a node is not included."""

    services: dict[str, Versions] = {}
    missing: dict[str, str] = {}
    seconds: float = 0.0

    def __add__(self, later: Traffic) -> Traffic:
        services = dict(self.services)
        for name, versions in later.services.items():
            services[name] = services[name] + versions if name in services else versions
        return Traffic(services, later.missing, self.seconds + later.seconds)
