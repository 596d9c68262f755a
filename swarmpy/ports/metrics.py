"""What a node measures about itself. The API turns it into Prometheus metrics when it is scraped."""

from bisect import bisect_left
from collections import Counter
from dataclasses import dataclass, field

from swarmpy.model.streams.disks import NodeUsage
from swarmpy.model.streams.records import Use
from swarmpy.ports.log import RaftStatus
from swarmpy.state.cluster_state import ClusterState

DURATION_BOUNDS = (0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0)
"""Upper bounds of the histogram buckets, in seconds."""


@dataclass(slots=True)
class Durations:
    """A histogram. `counts` has an entry for each of DURATION_BOUNDS, and one for longer durations."""

    counts: list[int] = field(default_factory=lambda: [0] * (len(DURATION_BOUNDS) + 1))
    total: float = 0.0

    def observe(self, seconds: float) -> None:
        """Count one duration."""
        self.counts[bisect_left(DURATION_BOUNDS, seconds)] += 1
        self.total += seconds


@dataclass(slots=True)
class LeaderCounters:
    """What a manager has done while it was the leader. The sum over all managers counts everything once."""

    terms: int = 0
    assignments: int = 0
    refused_tokens: int = 0
    commit: Durations = field(default_factory=Durations)
    planning: Durations = field(default_factory=Durations)
    failures: Counter[str] = field(default_factory=Counter)
    restarts: Counter[str] = field(default_factory=Counter)
    """Like `failures`, by ID of an existing service."""


@dataclass(frozen=True, slots=True)
class ManagerMetrics:
    """A manager's view, which needs no quorum. `leading` is set once a leader's `state` is up to date."""

    raft: RaftStatus
    state: ClusterState
    leading: bool
    counters: LeaderCounters


@dataclass(frozen=True, slots=True)
class ServiceMetrics:
    """A service's tasks on one node. `use` is None while none of them runs."""

    name: str
    stack: str
    use: Use | None
    memory_kills: int


@dataclass(frozen=True, slots=True)
class NodeMetrics:
    """A cluster member's measurements at one moment. Nothing modifies them later."""

    connected: bool
    drift_repairs: int
    unreachable_peers: int
    manager: ManagerMetrics | None = None
    usage: NodeUsage | None = None
    services: tuple[ServiceMetrics, ...] = ()
