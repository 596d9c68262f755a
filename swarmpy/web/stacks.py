"""The dashboard's operations on a stack: its site, its data, and its repository's variables and builds."""

import json
from contextlib import aclosing

from swarmpy.client import overview as wording
from swarmpy.model.labels import NAMESPACE_LABEL, routes
from swarmpy.web.updates import update
from swarmpy.web.upstream import REPOSITORY_TIMEOUT, Json, RequestError, Upstream, read_lines


def field[T](body: Json, name: str, kind: type[T]) -> T:
    """Return a field of a page's request. Raises RequestError."""
    value = body.get(name)
    if type(value) is not kind:
        raise RequestError(400, f"invalid request: `{name}` must be of the type {kind.__name__}")
    return value


async def site(upstream: Upstream, stack: str) -> Json:
    """Return the report of `swarmpy status STACK`, with the stack's routes."""
    report = await upstream.get("/swarmpy/v1/overview", stack=stack)
    cluster = report["cluster"] or {"sites": [], "stacks": []}
    return {
        "verdict": report["verdict"],
        "headline": wording.headline(report, stack),
        "problems": report["problems"],
        "sites": [one for one in cluster["sites"] if one["stack"] == stack],
        "clone_of": next((one["clone_of"] for one in cluster["stacks"] if one["name"] == stack), None),
    }


async def set_maintenance(upstream: Upstream, stack: str, body: Json) -> Json:
    """Turn maintenance `on` or off for all of the stack's routes."""
    is_on = field(body, "on", bool)

    def edit(service: Json) -> None:
        labels = service["Spec"]["Labels"]
        changed = (route._replace(maintenance=is_on) for route in routes.routes_of(labels))
        labels[routes.LABEL] = routes.format_routes(changed)

    services = await upstream.get("/services", filters=json.dumps({"label": [f"{NAMESPACE_LABEL}={stack}"]}))
    routed = {one["ID"]: routes.routes_of(one["Spec"]["Labels"]) for one in services}
    if not any(routed.values()):
        raise RequestError(404, f"stack {stack} has no route")
    warnings = []
    for key, own in routed.items():
        if any(route.maintenance != is_on for route in own):
            warnings += (await update(upstream, f"/services/{key}", edit))["warnings"]
    return {"warnings": warnings}


async def take_snapshot(upstream: Upstream, stack: str, _body: Json) -> Json:
    """Begin a snapshot of the stack's data."""
    await upstream.post("/swarmpy/v1/snapshots", {}, stack=stack)
    return {"warnings": []}


async def plan_data_rollback(upstream: Upstream, stack: str, body: Json) -> Json:
    """Return what a rollback with data to the `snapshot` would do.

    `current` in the result is the latest release, for which the plan is valid.
    """
    releases = (await upstream.get(f"/swarmpy/v1/stacks/{stack}/releases"))["releases"]
    plan = await _data_rollback(upstream, stack, {"Snapshot": _snapshot(body)}, plan="true")
    steps = (*plan["steps"], *plan["leftovers"])
    return {
        "current": releases[-1]["number"] if releases else 0,
        "target": plan["target"]["number"],
        "volumes": plan["data"]["volumes"],
        "variables": plan["variables"],
        "changes": [{key: one[key] for key in ("kind", "name", "action")} for one in steps],
        "notes": [
            *(f"volume {name} stays as it is: {reason}" for name, reason in plan["data"]["left"].items()),
            *plan["data"]["notes"],
            *(
                f"{one['kind']} {one['name']}: {text}"
                for one in steps
                for text in (*one["warnings"], *one["notes"])
            ),
        ],
    }


async def roll_back_data(upstream: Upstream, stack: str, body: Json) -> Json:
    """Begin a rollback with data to the `snapshot`, if the latest release is still the plan's `current`."""
    request = {"Snapshot": _snapshot(body), "Current": field(body, "current", int)}
    return {"release": (await _data_rollback(upstream, stack, request))["release"]}


def _snapshot(body: Json) -> str:
    if not (key := field(body, "snapshot", str)):  # without an ID, the API would choose a snapshot itself
        raise RequestError(400, "invalid request: `snapshot` must be an ID")
    return key


async def _data_rollback(upstream: Upstream, stack: str, request: Json, **query: str) -> Json:
    path = f"/swarmpy/v1/stacks/{stack}/data-rollback"
    async with upstream.open("POST", path, query, request, timeout=REPOSITORY_TIMEOUT) as response:
        reply: Json = await response.json(content_type=None)
        return reply


async def refresh_clone(upstream: Upstream, stack: str, _body: Json) -> Json:
    """Give a clone its source's data again. This returns once the source's snapshot is stored."""
    if not (source := (await site(upstream, stack))["clone_of"]):
        raise RequestError(404, f"stack {stack} is no clone")
    request = {"Target": stack, "Overwrite": True}
    async with (
        upstream.open("POST", f"/swarmpy/v1/stacks/{source}/clone", {}, request, timeout=None) as response,
        aclosing(read_lines(response)) as lines,
    ):
        async for line in lines:
            event = json.loads(line)
            if "error" in event:
                raise RequestError(500, event["error"])
            if "clone" in event:
                return {"warnings": event["clone"]["notes"]}
    raise RequestError(502, "the manager stopped answering: see the stack's releases before you try again")


async def variables(upstream: Upstream, stack: str) -> Json:
    """Return the `name` and `path` of each stored variable. The values are not requested from the API."""
    reply = await upstream.get(f"/swarmpy/v1/stacks/{stack}/env")
    return {
        "variables": [{"name": one["name"], "path": one["path"]} for one in reply["variables"] if one["name"]]
    }


async def set_variable(upstream: Upstream, stack: str, body: Json) -> Json:
    """Store the variable `name` of the env file `path` with a `value`."""
    values = {field(body, "name", str): field(body, "value", str)}
    return await _change_variables(upstream, stack, {"path": field(body, "path", str), "values": values})


async def remove_variable(upstream: Upstream, stack: str, body: Json) -> Json:
    """Remove the variable `name` of the env file `path`."""
    request = {"path": field(body, "path", str), "remove": [field(body, "name", str)]}
    return await _change_variables(upstream, stack, request)


async def _change_variables(upstream: Upstream, stack: str, request: Json) -> Json:
    reply = await upstream.post(f"/swarmpy/v1/stacks/{stack}/env", request)
    return {"warnings": reply["warnings"]}


async def retry_commit(upstream: Upstream, stack: str, _body: Json) -> Json:
    """Build and deploy the newest commit again."""
    reply = await upstream.post(f"/swarmpy/v1/stacks/{stack}/follow", {})
    return {"warnings": reply.get("warnings", [])}
