"""Endpoints that the Engine has plugged and does not list yet: their containers are being started.

What belongs here: remembering them for as long as a start may take, so that nobody sweeps them away. What
does not: programming them (reconciler.py).
"""

from __future__ import annotations

from collections.abc import Mapping

from swarmpy.model.dataplane import ObservedLink
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.model import LocalTask

JOIN_TIMEOUT = 60.0
"""Seconds that a start may take between its first endpoint and the Engine's listing."""


class PendingEndpoints:
    """See the file's charter. Times are seconds of any one clock. `now` is when the Engine was last asked who
    runs: one that started since is in no listing, however long ago that is."""

    def __init__(self) -> None:
        self._pending: dict[str, tuple[str, float]] = {}

    def add(self, endpoint_id: str, path: str, now: float) -> None:
        """The endpoint is plugged; its namespace is, or will be, at the path."""
        self._pending[endpoint_id] = (path, now + JOIN_TIMEOUT)

    def remove(self, endpoint_id: str) -> None:
        """The endpoint is gone."""
        self._pending.pop(endpoint_id, None)

    def endpoints(self, now: float) -> frozenset[str]:
        """Those that must not be swept."""
        self._pending = {key: one for key, one in self._pending.items() if one[1] > now}
        return frozenset(self._pending)

    def paths(self, now: float) -> set[str]:
        """Their namespaces."""
        return {self._pending[key][0] for key in self.endpoints(now)}


def starting_endpoints(
    links: Mapping[str, ObservedLink], tasks: Mapping[str, LocalTask], *, complete: bool
) -> frozenset[str]:
    """Endpoints that are plugged for nobody known, or for a task that has not come to run: its container may
    be in the middle of its start, begun in an earlier life of this process, which alone knew of it. Unless
    `complete`, the managers have not told of all tasks: one that is not known may be such a one."""
    starting = {"", *(key for key, one in tasks.items() if one.status.state < TaskState.RUNNING)}
    return frozenset(
        endpoint
        for link in links.values()
        for endpoint, veth in link.plugs.items()
        if veth.task_id in starting or not (complete or veth.task_id in tasks)
    )
