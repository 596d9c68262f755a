"""Authorization of a request by the permission and the target that its route declares.

They decide whether the request is served at all. The handler then reads only the user's part of the
cluster state (api/filtered_control.py), and the leader checks each command that it submits (plan/access).
"""

from collections.abc import Awaitable, Callable

from aiohttp import web

from swarmpy.api.access import checks
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route, Target
from swarmpy.model.objects import User
from swarmpy.plan.access.roles import ADMIN, EXEC, actions_of

Check = Callable[[ApiContext, web.Request, User], Awaitable[None]]

CHECKS: dict[Target, Check] = {
    Target.STACK: checks.stack,
    Target.STACK_OR_PREVIEW: checks.stack_or_preview,
    Target.VOLUME: checks.volume,
    Target.IMAGE_NAME: checks.image_name,
    Target.IMAGE_REFERENCE: checks.image_reference,
    Target.TASKS: checks.target,
    Target.CONTAINER: checks.container,
    Target.NEW_EXEC: checks.new_exec,
    Target.EXEC_INSTANCE: checks.exec_instance,
}


async def authorize(context: ApiContext, request: web.Request, route: Route, user: User) -> None:
    """Raise HttpError 403 unless the user, who is not an admin, may send the request to `route`."""
    if route.permission not in actions_of(user):
        needed = "the role admin" if route.permission == ADMIN else "the role deployer"
        if route.permission == EXEC and user.role == "deployer":
            needed = f"the grant exec ('swarmpy user update --grant-add exec {user.name}')"
        elif route.permission == EXEC:
            needed += " and the grant exec"
        raise HttpError(
            403, f"user {user.name} is a {user.role}, and {route.method} {route.path} needs {needed}"
        )
    if route.target is not None:
        with plain_errors():
            await CHECKS[route.target](context, request, user)
