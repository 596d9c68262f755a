"""A problem, and the facts from which problems are derived."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Literal

from swarmpy.model.reasons import ProblemReason
from swarmpy.model.specs import SECOND
from swarmpy.state.cluster_state import ClusterState

MINUTE = 60 * SECOND
HOUR = 60 * MINUTE
DAY = 24 * HOUR

Severity = Literal["critical", "warning", "note"]
SEVERITIES: tuple[Severity, ...] = ("critical", "warning", "note")
"""Worst first."""
NOTIFY_DELAY = 30 * SECOND
EVENT_LIFETIME = DAY
"""How long a one-off event counts as a problem."""


@dataclass(frozen=True, slots=True)
class Status:
    """How a node or service is doing. The tones `bad` and `warn` make it a problem."""

    tone: Literal["ok", "busy", "idle", "warn", "bad"]
    label: str
    detail: str = ""
    reason: ProblemReason = ProblemReason.OTHER

    @property
    def severity(self) -> Severity | None:
        """The severity of its problem, or None if it has none."""
        if self.tone == "bad":
            return "critical"
        return "warning" if self.tone == "warn" else None


@dataclass(frozen=True, slots=True, kw_only=True)
class Problem:
    """Something that needs attention. Its texts leave the cluster, so they must contain no secret."""

    kind: str
    """What it is about, such as `node` or `release`. Part of the API."""
    subject: str
    """Distinguishes the problem from others of its kind for as long as it lasts. Usually an ID."""
    name: str
    """The subject as users know it."""
    severity: Severity
    label: str
    """A few words, such as "Down". Like `detail`, it may change while the problem lasts."""
    reason: ProblemReason = ProblemReason.OTHER
    """What code decides by, since `label` may be reworded. Part of the API."""
    detail: str = ""
    fix: str
    outage: str = ""
    """The routes that it leaves without a task, such as "nothing serves shop.test"."""
    link: str = ""
    """The dashboard's page for it, such as `nodes/ID`."""
    stack: str = ""
    """The stack that it concerns, if only one."""
    node_id: str = ""
    """The node whose loss would explain it. While that node is down, it is part of the node's message."""
    delay: int = NOTIFY_DELAY
    """How long it must last before it is notified."""
    occurred_at: int = 0
    """For a one-off event, when it happened (cluster time). That is notified at once, and has no end."""
    superseded: bool = False
    """Whether a one-off event no longer matters. It is still notified, but not shown."""

    @property
    def key(self) -> str:
        """The key that identifies this problem among all others."""
        return f"{self.kind}/{self.subject}"


@dataclass(frozen=True, slots=True)
class Facts:
    """What problems are derived from. `now` is cluster time and `wall` the wall clock, both in ns."""

    now: int
    wall: int
    state: ClusterState
    leader: str | None
    reachable: frozenset[str]
    """The IDs of the managers that the leader is in contact with."""
    statuses: Mapping[str, Status]
    """The status of each service, by ID. They are costly, so callers that ask repeatedly keep them."""


Source = Callable[[Facts], Iterable[Problem]]
