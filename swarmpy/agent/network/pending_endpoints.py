"""Endpoints that the Engine has plugged and does not list yet: their containers are being started.

What belongs here: remembering them for as long as a start may take, so that nobody sweeps them away. What
does not: programming them (reconciler.py).
"""

from __future__ import annotations

from collections.abc import Mapping

from swarmpy.model.dataplane import LinkSeen
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.agent.tasks.model import LocalTask

PATIENCE = 60.0
"""Seconds that a start may take between its first endpoint and the Engine's listing."""


class Joining:
    """See the file's charter. Times are seconds of any one clock. `now` is when the Engine was last asked who
    runs: one that started since is in no listing, however long ago that is."""

    def __init__(self) -> None:
        self._known: dict[str, tuple[str, float]] = {}

    def began(self, endpoint_id: str, path: str, now: float) -> None:
        """The endpoint is plugged; its namespace is, or will be, at the path."""
        self._known[endpoint_id] = (path, now + PATIENCE)

    def ended(self, endpoint_id: str) -> None:
        """The endpoint is gone."""
        self._known.pop(endpoint_id, None)

    def endpoints(self, now: float) -> frozenset[str]:
        """Those that must not be swept."""
        self._known = {key: one for key, one in self._known.items() if one[1] > now}
        return frozenset(self._known)

    def paths(self, now: float) -> set[str]:
        """Their namespaces."""
        return {self._known[key][0] for key in self.endpoints(now)}


def unfinished(
    links: Mapping[str, LinkSeen], tasks: Mapping[str, LocalTask], *, complete: bool
) -> frozenset[str]:
    """Endpoints that are plugged for nobody known, or for a task that has not come to run: its container may
    be in the middle of its start, begun in an earlier life of this process, which alone knew of it. Unless
    `complete`, the managers have not told of all tasks: one that is not known may be such a one."""
    starting = {"", *(key for key, one in tasks.items() if one.status.state < TaskState.RUNNING)}
    return frozenset(
        endpoint
        for link in links.values()
        for endpoint, plug in link.plugs.items()
        if plug.task_id in starting or not (complete or plug.task_id in tasks)
    )
