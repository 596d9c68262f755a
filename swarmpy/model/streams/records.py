"""The history's figures and events: what nodes sample, what managers store, and the calls that carry both.

Times are in ns since the epoch. Records are read by later versions, so a field may only be added, at the end
and with a default.
"""

from typing import Annotated, Literal

import msgspec

from swarmpy.model.calls import Done, Empty, NodeCall
from swarmpy.model.streams.traffic import Counts

TICK = 10 * 10**9
"""The time that one sample covers."""
MINUTE = 6 * TICK
HOUR = 60 * MINUTE
DAY = 24 * HOUR
BACKLOG = 15 * MINUTE
"""For how long a node keeps its samples, for the next leader or for the end of a partition."""
MAX_KILLS = 100

Amount = Annotated[int, msgspec.Meta(ge=0, le=1 << 50)]


class Use(msgspec.Struct, frozen=True, array_like=True):
    """What a host uses, or a service's tasks on one host. CPU is in millionths of a core, the rest in bytes.

    For a service, the peaks and `memory_limit` are those of a single task. A limit of 0 means none.
    """

    cpu: Amount = 0
    cpu_peak: Amount = 0
    memory: Amount = 0
    memory_peak: Amount = 0
    memory_limit: Amount = 0
    disk: Amount = 0
    disk_limit: Amount = 0


class MemoryKill(msgspec.Struct, frozen=True):
    """The kernel killed a process of a task. If the task `survived`, it was not the main process."""

    at: int
    service: str
    task: Annotated[str, msgspec.Meta(max_length=64)]
    limit: Amount = 0
    survived: bool = False


class Sample(msgspec.Struct, frozen=True):
    """One node's tick that began `at`. `services` are by ID, and `requests` by service name."""

    at: int
    host: Use | None = None
    services: dict[str, Use] = {}
    requests: dict[str, Counts] = {}
    kills: Annotated[tuple[MemoryKill, ...], msgspec.Meta(max_length=MAX_KILLS)] = ()


class Subscription(msgspec.Struct, frozen=True):
    """Asks for the samples later than `after`. `now` is the leader's clock, by which nodes count ticks."""

    now: int
    after: int = 0


class Subject(msgspec.Struct, frozen=True, array_like=True):
    """What a series or an event is about, as it was at the time. It may no longer exist."""

    scope: Literal["service", "stack", "node", "cluster"]
    id: str
    name: str
    stack: str = ""


class Series(msgspec.Struct, array_like=True):
    """One subject's figures in one period. `cpu`, `memory` and `disk` are sums over the `sampled` ticks."""

    subject: Subject
    sampled: bytearray = msgspec.field(default_factory=bytearray)
    """For each tick, 1 if its use was measured."""
    cpu: float = 0.0
    cpu_peak: int = 0
    memory: float = 0.0
    memory_peak: int = 0
    memory_limit: int = 0
    disk: float = 0.0
    disk_limit: int = 0
    requests: list[int] = []
    errors: list[int] = []
    """Like `requests`, a number for each tick, or empty if there were none."""
    latency: list[int] = []
    disk_peak: int = 0
    """The largest single sample."""


class Period(msgspec.Struct):
    """A minute or an hour of the whole cluster, with its series by the ID of their subject."""

    start: int
    length: int
    samples: int = 0
    cursors: dict[str, int] = {}
    """By node ID, the time of the last sample that is included, so that none counts twice."""
    series: dict[str, Series] = {}


class Event(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """Something that happened `count` times, or lasted, from `at` to `end`."""

    kind: str
    subject: Subject
    at: int
    end: int
    text: str
    variant: str = ""
    """Tells apart the events of one kind and subject that are not repeats of each other."""
    details: tuple[str, ...] = ()
    failed: bool = False
    ongoing: bool = False
    count: int = 1
    nodes: tuple[str, ...] = ()
    """The names of the nodes on which it happened to a service."""
    services: tuple[Subject, ...] = ()
    """The services that had tasks on a lost node."""
    task: str = ""
    """The ID of the first task that it happened to."""
    release: int = 0


Kind = Literal["minutes", "hours", "events"]
RETENTION: dict[Kind, int] = {"minutes": 2 * DAY, "hours": 90 * DAY, "events": 90 * DAY}


class Record(msgspec.Struct, frozen=True, array_like=True):
    """A compressed `Period` or `Event`. Of two with the same kind, time and key, the higher version wins."""

    kind: Kind
    at: int
    key: str
    version: int
    data: bytes


class Records(msgspec.Struct, frozen=True):
    """As many records as fit in a message. As a reply, one without records is the last."""

    records: tuple[Record, ...] = ()


class Span(msgspec.Struct, frozen=True):
    """Selects the records of a kind from `since` up to, but not including, `until`."""

    kind: Kind
    since: int
    until: int


class Digests(msgspec.Struct, frozen=True):
    """For each hour that has records, its start and a checksum of their keys and versions."""

    hours: tuple[tuple[int, int], ...] = ()


SAMPLES = NodeCall("history.samples", Empty, Sample, timeout=30.0)
"""The leader sends a `Subscription` only once the stream is open. Opening it can take seconds, and the node's
times would be off by that much. The node then sends a sample every tick, and each sample extends the timeout.
"""
KEEP = NodeCall("history.records.keep", Empty, Done, timeout=10.0)
"""The leader sends `Records` on the stream, not in the request, and the manager confirms each message."""
READ = NodeCall("history.records.read", Span, Records, timeout=30.0)
DIGESTS = NodeCall("history.records.digests", Span, Digests, timeout=30.0)
