"""Endpoints of containers that are starting and that the Engine does not list yet.

They are tracked for as long as a start may take, so that the reconciler does not remove them as unused.
"""

from collections.abc import Mapping

from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network.dataplane import ObservedLink
from swarmpy.plan.agent.tasks.model import LocalTask

JOIN_TIMEOUT = 60.0
"""Maximum seconds between a container's first endpoint and its appearance in the Engine's listing."""


class PendingEndpoints:
    """Endpoints that joined recently. Times are seconds on one clock.

    In queries, `now` is the time of the last container listing: a container that started later cannot be in
    it, however much time has passed.
    """

    def __init__(self) -> None:
        self._pending: dict[str, tuple[str, float]] = {}

    def add(self, endpoint_id: str, path: str, now: float) -> None:
        """Track an endpoint whose network namespace is, or will be, at `path`."""
        self._pending[endpoint_id] = (path, now + JOIN_TIMEOUT)

    def remove(self, endpoint_id: str) -> None:
        """Stop tracking an endpoint."""
        self._pending.pop(endpoint_id, None)

    def endpoints(self, now: float) -> frozenset[str]:
        """Return the IDs of the endpoints that must not be removed."""
        self._pending = {key: one for key, one in self._pending.items() if one[1] > now}
        return frozenset(self._pending)

    def paths(self, now: float) -> set[str]:
        """Return the namespace paths of the pending endpoints."""
        return {self._pending[key][0] for key in self.endpoints(now)}


def starting_endpoints(
    links: Mapping[str, ObservedLink], tasks: Mapping[str, LocalTask], *, complete: bool
) -> frozenset[str]:
    """Return the endpoints whose container may be in a start begun by a previous run of the daemon.

    These are the endpoints with no owner or whose task is not running yet. Unless the assignment is
    `complete`, those of unknown tasks are included.
    """
    starting = {"", *(key for key, one in tasks.items() if one.status.state < TaskState.RUNNING)}
    return frozenset(
        endpoint
        for link in links.values()
        for endpoint, veth in link.plugs.items()
        if veth.task_id in starting or not (complete or veth.task_id in tasks)
    )
