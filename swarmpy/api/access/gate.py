"""The wrapper that enforces a route's permission, and logs the requests that are denied."""

from aiohttp import web

from swarmpy.api.context import ApiContext, Handler, restricted_user
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.model.errors import PermissionDenied
from swarmpy.ports.audit import current_caller, log_audit
lazy from swarmpy.api.access.targets import authorize


def with_permissions(context: ApiContext, route: Route) -> Handler:
    """Wrap the handler of a route. The checks are imported at the first request that they apply to."""

    async def authorized(request: web.Request) -> web.StreamResponse:
        if (user := restricted_user()) is None:
            return await route.handler(request)
        try:
            await authorize(context, request, route, user)
            response = await route.handler(request)
        except (HttpError, PermissionDenied) as error:
            if isinstance(error, PermissionDenied) or error.status == 403:
                _log_denial(request)
            raise
        if response.status == 403:
            _log_denial(request)
        return response

    return authorized


def _log_denial(request: web.Request) -> None:
    caller = current_caller.get()
    log_audit(
        "permission denied",
        {"method": request.method, "path": request.path, **(caller.fields() if caller else {})},
    )
