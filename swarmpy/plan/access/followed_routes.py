"""The routes that a stack may have without a grant."""

from swarmpy.model.labels import routes
from swarmpy.model.objects import Release, User
from swarmpy.model.specs import service_view
from swarmpy.plan.releases import history
from swarmpy.plan.releases.specs import text_of
from swarmpy.plan.settings.routes import with_flags
from swarmpy.state.cluster_state import ClusterState


def authorized(state: ClusterState, user: User, stack: str) -> list[routes.Route]:
    """Return the routes in the stack's settings, which were checked when they were given.

    A failed commit may also return to the routes from before it, which an admin may just have replaced.
    """
    follow = state.follows.get(stack)
    found = []
    if settings := state.stack_settings.get(stack):
        given = ((address, one) for address, one in settings.routes.items() if one.service)
        found = [with_flags(routes.parse_route(address), one.options) for address, one in given]
    if follow is None or follow.user_id != user.id:
        return found
    if target := _rollback_target(state, stack):
        for spec in history.specs_of(state, target).values():
            found += service_view(text_of(spec)).routes
    return found


def _rollback_target(state: ClusterState, stack: str) -> Release | None:
    last = history.latest(state, stack)
    if last is None:
        return None
    if last.state == "failed" and last.atomic:
        return history.last_successful(state, stack, last.number)
    if last.restores and last.steps:
        return history.last_successful(state, stack, last.restores + 1)
    return None
