"""The log lines that the history keeps, and the calls that copy, search and purge them. Times are in ns.

A search gets `SearchReply` messages: one with a `Survey`, then the lines in order, and then one with `end`.
"""

from typing import Annotated

import msgspec

from swarmpy.model.calls import Done, Empty, NodeCall
from swarmpy.model.objects import HistoryPurge

OUTPUT, REQUESTS = "output", "requests"
"""The kinds of log: what a task prints, and a proxy's access log."""
DROPPED, EVICTED = "dropped", "evicted"
"""Why lines are missing: they were never stored, or they were deleted to stay under the size limit."""
STDOUT, STDERR = 1, 2
END_OF_TIME = 1 << 62

Natural = Annotated[int, msgspec.Meta(ge=0, le=END_OF_TIME)]
Name = Annotated[str, msgspec.Meta(max_length=4096)]
Line = tuple[Natural, str, Natural, Annotated[int, msgspec.Meta(ge=STDOUT, le=STDERR)], bytes]
"""A line's time, the key of its source, its position, its stream and its text.

The position tells equal lines apart. All five come from the log itself, so a line that was read twice, or
that two nodes hold, gives equal tuples. They are plain tuples because a search sorts millions.
"""


class Source(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=True):
    """A task, or the requests to a service on one node. It has the names, which the cluster state forgets."""

    kind: Name = OUTPUT
    node: Name
    node_name: Name = ""
    stack: Name = ""
    service: Name = ""
    service_name: Name = ""
    task: Name = ""
    slot: Natural = 0
    started: Natural = 0
    """When the task started; 0 for requests."""

    @property
    def key(self) -> str:
        """What identifies it among the sources of its kind."""
        return f"{self.node}/{self.task or self.service_name}"


class Chunk(msgspec.Struct, frozen=True):
    """Lines of one source, compressed. With `missing`, it is a gap, which has only their number and times."""

    source: Source
    first: Natural
    last: Natural
    count: Annotated[int, msgspec.Meta(ge=0, le=1 << 40)]
    """In a gap, 0 means that the number is unknown."""
    data: bytes = b""
    missing: Name = ""


class Copies(msgspec.Struct, frozen=True):
    """The body of the RPC `history.copy`, by which a node sends its chunks to a manager."""

    chunks: Annotated[list[Chunk], msgspec.Meta(max_length=1000)]


class Query(msgspec.Struct, frozen=True, kw_only=True):
    """Selects lines. Every field that is set must match."""

    kind: str = OUTPUT
    node: str = ""
    stack: str = ""
    names: tuple[str, ...] = ()
    """Names of services, or IDs of services or tasks. An ID may be in its short form."""
    since: int = 0
    until: int = END_OF_TIME
    text: bytes = b""
    ignores_case: bool = False
    """Whether ASCII letters of either case match. `text` then has only lower-case ones."""
    tail: int = -1
    """If it is not negative, a node may leave out all but this many last lines of each source."""
    survey_all: bool = False
    """Whether `Survey.services` must include those that have no lines in the time range."""

    def selects(self, source: Source) -> bool:
        """Return whether the source is wanted."""
        if source.kind != self.kind or self.node not in ("", source.node):
            return False
        known_as = {source.service_name, source.service, source.service[:12], source.task, source.task[:12]}
        return self.stack in ("", source.stack) and not (self.names and known_as.isdisjoint(self.names))


class Survey(msgspec.Struct, frozen=True, kw_only=True):
    """What a node has of a query's sources, and what it lacks."""

    services: list[tuple[Source, Natural]] = []
    """The latest source of each service, and when it was last heard of."""
    complete: list[str] = []
    """The tasks of which the Engine has no further lines in the time range."""
    gaps: list[Chunk] = []
    unrecorded: list[Source] = []
    """A task of each service that has another log driver on this node."""
    is_disk_full: bool = False


class SearchReply(msgspec.Struct, frozen=True, kw_only=True):
    """A step of a search. One without content shows that the node is still searching."""

    survey: Survey | None = None
    sources: list[Source] = []
    """Those of `lines`."""
    lines: list[Line] = []
    damaged: list[Natural] = []
    """The beginnings of the hours of which lines could not be read."""
    end: bool = False


class Purges(msgspec.Struct, frozen=True):
    """All purges that the cluster remembers."""

    purges: tuple[HistoryPurge, ...]


class Holding(msgspec.Struct, frozen=True, kw_only=True):
    """A summary of lines that were recorded on `node`."""

    node: Name
    node_name: Name
    lines: Natural
    first: Natural
    last: Natural
    services: frozenset[Name] = frozenset()
    """The services whose output is among them."""
    has_requests: bool = False


class Holdings(msgspec.Struct, frozen=True):
    """A node's own lines of which no manager that stays has a copy, and its copies of other nodes' lines."""

    holdings: list[Holding]


class Copied(msgspec.Struct, frozen=True):
    """The reply to the RPC `history.copied`: each hour, and the caller's lines of it that a manager has."""

    hours: list[tuple[Natural, Natural]]


HOLDINGS = NodeCall("history.holdings", Empty, Holdings, timeout=8.0)
SEARCH = NodeCall("history.search", Query, SearchReply, timeout=None)
PURGE = NodeCall("history.purge", Purges, Done, timeout=120.0)
