"""Tracking of the gaps behind routes (see `plan.network.gaps`), which every node is told about.

A gap outlasts its cause until the nodes have the new task in their load balancers. Otherwise one node's proxy
would release its requests to a task on another node that cannot reach the new task yet.
"""

from collections.abc import Callable, Iterable
from dataclasses import dataclass
from math import inf

from swarmpy.manager.dispatcher.table_cache import NetworkSync
from swarmpy.model.lifecycle import TERMINAL
from swarmpy.model.messages import RouteGap
from swarmpy.model.objects import Task
from swarmpy.model.specs import SECOND
from swarmpy.plan.lookup.needs import routed_in_front
from swarmpy.plan.network.draining import CLOCK_TOLERANCE
from swarmpy.plan.network.gaps import gap_tasks
from swarmpy.ports import Clock
from swarmpy.state.cluster_state import ClusterState
from swarmpy.state.table import changed_ids

RELEASE_TIMEOUT = 3.0
"""Seconds for which a node that does not acknowledge the new task keeps the requests waiting."""


@dataclass(slots=True)
class _Gap:
    """Times are on the leader's monotonic clock. Versions are those of the cluster state."""

    task: Task
    routed: tuple[str, ...]
    since: float
    opened_in: int
    closed_in: int = 0
    release_at: float = inf


class GapTracker:
    """The gaps of one leader term. `on_change` is called when the nodes need an update."""

    def __init__(
        self,
        clock: Clock,
        nodes: Callable[[], Iterable[tuple[str, NetworkSync]]],
        on_change: Callable[[], None],
    ) -> None:
        self._clock = clock
        self._nodes = nodes
        self._on_change = on_change
        self._state = ClusterState()
        self._gaps: dict[str, _Gap] = {}

    def current(self, state: ClusterState) -> tuple[RouteGap, ...]:
        """Return the gaps as of `state`."""
        self.update(state)
        now = self._clock.monotonic()
        gaps = sorted(self._gaps.items())
        return tuple(RouteGap(task_id=key, routed=gap.routed, age=now - gap.since) for key, gap in gaps)

    def opened_in(self, state: ClusterState, task_id: str) -> int:
        """Return the state version from which on updates list the task's gap, or 0 if it has none."""
        self.update(state)
        gap = self._gaps.get(task_id)
        return gap.opened_in if gap else 0

    def release_delays(self) -> list[float]:
        """Return the seconds until each closed gap is released without the missing acknowledgements."""
        now = self._clock.monotonic()
        return [max(0.0, gap.release_at - now) for gap in self._gaps.values() if gap.closed_in]

    def update(self, state: ClusterState) -> None:
        """Follow a change of the cluster state, of the acknowledgements or of the time."""
        now = self._clock.monotonic()
        if state is not self._state:
            self._follow(now, state)
        for key in [key for key, gap in self._gaps.items() if self._may_release(now, gap)]:
            del self._gaps[key]
            self._on_change()

    def _follow(self, now: float, state: ClusterState) -> None:
        services = {gap.task.service_id for gap in self._gaps.values()}
        if state.indexes["service", "requires"]:
            changed = map(state.tasks.get, changed_ids(self._state.tasks, state.tasks))
            services.update(task.service_id for task in changed if task is not None)
        self._state = state
        tasks = {task.id: task for key in sorted(services) for task in gap_tasks(state, key)}
        for key, gap in self._gaps.items():
            if key not in tasks and not gap.closed_in:
                gap.closed_in = state.version
                gap.release_at = now + RELEASE_TIMEOUT
                self._on_change()
        for key, task in tasks.items():
            if key not in self._gaps:
                routed = tuple(one.name for one in routed_in_front(state, state.services[task.service_id]))
                self._gaps[key] = _Gap(task, routed, now - self._known_age(task), state.version)
                self._on_change()

    def _known_age(self, task: Task) -> float:
        """Return the seconds for which a gap has lasted at least, because a new leader may inherit it."""
        if task.status.state not in TERMINAL:
            return 0.0
        return max(0, max(self._state.at, self._clock.now()) - task.state_since) / SECOND

    def _may_release(self, now: float, gap: _Gap) -> bool:
        if not gap.closed_in:
            return False
        networks = {attachment.network_id for attachment in gap.task.networks}
        is_awaited = any(sync.may_be_stale(now, networks, gap.closed_in) for _, sync in self._nodes())
        return not is_awaited or now >= gap.release_at - CLOCK_TOLERANCE
