"""The rule for each API route. A route that is not listed is for admins only.

A rule decides whether the request is served at all. The handler then reads only the user's part of the
cluster state (api/filtered_control.py), and the leader checks each command that it submits (plan/access).
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from typing import NamedTuple

from aiohttp import web

from swarmpy.api.access import checks
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.task_access.refusals import ALTERNATIVES
from swarmpy.model.objects import User
from swarmpy.plan.access.roles import ADMIN, DEPLOY, EXEC, LOGS, READ, READ_VALUES, actions_of

Check = Callable[[ApiContext, web.Request, User], Awaitable[None]]


class Rule(NamedTuple):
    """The action that a route is, and a check of its target where the user's view is not enough."""

    action: str
    check: Check | None = None


def _routes(rule: Rule, *routes: str) -> dict[tuple[str, str], Rule]:
    """Expand "METHOD[|METHOD] PATH", in which ~ stands for /swarmpy/v1."""
    pairs = (route.replace("~", "/swarmpy/v1").split() for route in routes)
    return {(method, path): rule for methods, path in pairs for method in methods.split("|")}


# fmt: off
RULES: dict[tuple[str, str], Rule] = {
    **_routes(
        Rule(READ),
        "GET|HEAD /_ping", "GET /version", "GET /info", "GET /events", "GET /metrics",
        "GET /nodes", "GET /nodes/{id}", "GET /services", "GET /services/{id}", "GET /tasks",
        "GET /tasks/{id}", "GET /networks", "GET /networks/{id}", "GET /secrets", "GET /secrets/{id}",
        "GET /configs", "GET /configs/{id}",
        "GET ~/permissions", "GET ~/grants", "GET ~/status", "GET ~/summary", "GET ~/explain", "GET ~/stats",
        "GET ~/traffic",
        "GET ~/system/usage",
        "GET ~/routes", "GET ~/internal-ca", "GET ~/images", "GET ~/volumes", "POST ~/progress",
        "GET ~/services/{id}/progress", "GET ~/services/{id}/runs", "GET ~/services/{id}/rebalance",
    ),
    **_routes(
        Rule(READ, checks.stack),
        "GET ~/stacks/{name}/releases", "GET ~/stacks/{name}/releases/{number}", "GET ~/stacks/{name}/diff",
    ),
    **_routes(Rule(LOGS), "GET /services/{id}/logs", "GET /tasks/{id}/logs", "GET /containers/{id}/logs"),
    **_routes(Rule(LOGS), "GET ~/routes/logs"),
    **_routes(Rule(LOGS, checks.stack), "GET ~/stacks/{name}/logs"),
    **_routes(Rule(READ_VALUES), "GET /containers/{id}/json"),
    **_routes(
        Rule(DEPLOY),
        "POST /services/create", "POST /services/{id}/update", "DELETE /services/{id}",
        "POST ~/services/{id}/restart", "POST ~/services/{id}/run",
        "POST ~/services/{id}/promote", "POST ~/services/{id}/abort",
        "POST ~/services/{id}/pause", "POST ~/services/{id}/resume",
        "POST /networks/create", "DELETE /networks/{id}",
        "POST /secrets/create", "POST /secrets/{id}/update", "DELETE /secrets/{id}",
        "POST /configs/create", "POST /configs/{id}/update", "DELETE /configs/{id}",
        "POST ~/secrets/{id}/revisions", "POST ~/configs/{id}/revisions",
    ),
    **_routes(Rule(DEPLOY, checks.image_reference), "GET /distribution/{name}/json"),
    **_routes(Rule(DEPLOY, checks.stack), "POST ~/stacks/{name}/deploy", "POST ~/stacks/{name}/rollback"),
    **_routes(Rule(DEPLOY, checks.stack), "POST ~/stacks/{name}/promote", "POST ~/stacks/{name}/abort"),
    **_routes(Rule(DEPLOY, checks.image_name), "POST ~/images/untag", "POST ~/images/upload"),
    **_routes(Rule(DEPLOY, checks.image_name), "POST ~/images/missing"),
    **_routes(
        Rule(DEPLOY, checks.volume),
        "DELETE ~/volumes/{id}", "POST|DELETE ~/volumes/{id}/move", "POST ~/volumes/{id}/use",
        "POST ~/volumes/{id}/export", "POST ~/volumes/{id}/import",
    ),
    **_routes(Rule(EXEC), "GET ~/targets/{id}", "POST /exec/{id}/resize", "GET /exec/{id}/json"),
    **_routes(Rule(EXEC, checks.target), "POST ~/targets/{id}/connect"),
    **_routes(Rule(EXEC, checks.exec_instance), "POST /exec/{id}/start"),
    **_routes(Rule(EXEC, checks.new_exec), "POST /containers/{id}/exec"),
    **_routes(
        Rule(EXEC, checks.container),
        "GET|HEAD|PUT /containers/{id}/archive", "GET /containers/{id}/export",
        "GET /containers/{id}/changes", "GET /containers/{id}/stats",
    ),
    **_routes(
        Rule(ADMIN),
        "GET /swarm", "POST /swarm/init", "POST /swarm/join", "POST /swarm/leave", "POST /swarm/update",
        "GET /swarm/unlockkey", "POST /swarm/unlock", "POST /nodes/{id}/update", "DELETE /nodes/{id}",
        "POST /networks/prune", "POST /networks/{id}/connect", "POST /networks/{id}/disconnect",
        "POST /containers/create", "GET /containers/json", "DELETE /volumes/{id}", "POST /volumes/prune",
        "GET /containers/{id}/top",  # the Engine passes its arguments to the node's ps
        "POST ~/backup", "POST ~/restore", "POST ~/reconnect", "GET ~/ca", "GET|POST ~/acme",
        "GET ~/doctor", "GET|POST ~/receivers", "DELETE ~/receivers/{id}", "POST ~/receivers/{id}/test",
        "POST ~/address-pools", "GET ~/net/doctor", "GET ~/net/peers", "GET ~/nodes/{id}/progress",
        "POST ~/nodes/{id}/move-volumes",
        "GET|POST ~/underlay", "POST ~/underlay/rotate-keys",
        "GET|POST ~/snapshots", "GET ~/snapshots/{id}", "GET|POST|DELETE ~/snapshot-settings",
        "POST ~/restore/snapshot", "GET ~/restores", "POST|DELETE ~/volumes/{id}/restore",
        "POST ~/images/push",  # it takes any image from the manager's Engine
        "GET|POST ~/users", "GET|POST|DELETE ~/users/{id}", "POST ~/users/{id}/rotate", "GET|POST ~/listener",
        "GET ~/system/df", "POST ~/system/prune", "POST ~/system/builds",
        "POST ~/images/prune", "POST ~/rebalance", "POST ~/stacks/{name}/grants",
    ),
    **dict.fromkeys(ALTERNATIVES, Rule(ADMIN)),
}
# fmt: on


async def authorize(context: ApiContext, request: web.Request, route: tuple[str, str], user: User) -> None:
    """Raise HttpError 403 unless the user, who is not an admin, may send the request to `route`."""
    rule = RULES.get(route, Rule(ADMIN))
    if rule.action not in actions_of(user):
        needed = "the role admin" if rule.action == ADMIN else "the role deployer"
        if rule.action == EXEC and user.role == "deployer":
            needed = f"the grant exec ('swarmpy user update --grant-add exec {user.name}')"
        elif rule.action == EXEC:
            needed += " and the grant exec"
        raise HttpError(403, f"user {user.name} is a {user.role}, and {' '.join(route)} needs {needed}")
    if rule.check is not None:
        with plain_errors():
            await rule.check(context, request, user)
