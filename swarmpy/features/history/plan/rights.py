"""Who may read the history of a stack, whose name may have had another owner before.

A user who is limited to some stacks reads the past of the stack that has the name now, and whatever else
began under the name since the user was given it.
"""

from swarmpy.model.objects import User
from swarmpy.plan.access.ownership import stack_of, with_previews
from swarmpy.plan.releases.history import releases_of
from swarmpy.state.cluster_state import ClusterState


class Rights:
    """One user's rights in one cluster state, or in the user's view of it. None is the local socket."""

    def __init__(self, state: ClusterState, user: User | None) -> None:
        self._state = state
        self._readable_from: dict[str, int] = {}
        if user is not None:
            self._readable_from = {
                stack: _readable_from(state, user, stack) for stack in with_previews(state, user)
            }

    @property
    def is_limited(self) -> bool:
        """Whether the user may read only some stacks."""
        return bool(self._readable_from)

    def may_read(self, stack: str, at: int, service_id: str = "") -> bool:
        """Return whether the user may read a record that was stored for `stack`, and that began `at` (ns).

        The record of a service that still exists goes with that service, whatever a node's clock said.
        """
        if not self.is_limited:
            return True
        service = self._state.services.get(service_id)
        if service is not None and stack_of(service) in self._readable_from:
            return True
        return stack in self._readable_from and at >= self._readable_from[stack]


def _readable_from(state: ClusterState, user: User, stack: str) -> int:
    given = stack if stack in user.stacks else state.follows[stack].parent
    times = [dict(user.stacks_added).get(given, user.created_at)]
    services = [service for service in state.services if stack_of(service) == stack]
    if services:
        times += (service.created_at for service in services)
        times += (release.created_at for release in releases_of(state, stack))
    return min(times)
