"""A stack's releases for the dashboard. Specs pass through the allow-list of `specs`."""

from contextlib import suppress

from swarmpy.model.limits import LAST_LOG_LINES
from swarmpy.web import specs
from swarmpy.web.history import read_logs
from swarmpy.web.upstream import Json, RequestError, Upstream


async def history(upstream: Upstream, stack: str) -> Json:
    """Return the stack's releases, oldest first, and its status if it follows a repository."""
    reply: Json = await upstream.get(f"/swarmpy/v1/stacks/{stack}/releases")
    with suppress(RequestError):
        reply["follow"] = await upstream.get(f"/swarmpy/v1/stacks/{stack}/builds")
    with suppress(RequestError):
        counted = await upstream.get(f"/swarmpy/v1/stacks/{stack}/requests")
        by_number = {one["number"]: one for one in counted["releases"]}
        for release in reply["releases"]:
            release.update(by_number.get(release["number"], {}))
    return reply


async def _specs(upstream: Upstream, stack: str, number: int | str) -> dict[str, Json]:
    release = await upstream.get(f"/swarmpy/v1/stacks/{stack}/releases/{number}")
    return {service["name"]: service["spec"] for service in release["services"]}


def _service(item: Json, old: dict[str, Json], new: dict[str, Json]) -> Json:
    name = item["name"]
    updated = item["action"] == "update" and name in old and name in new
    return {
        "name": f"{item['kind']} {name}",
        "action": item["action"],
        "changes": specs.differences(old[name], new[name]) if updated else [],
        "notes": [*item.get("warnings", ()), *item.get("notes", ())],
    }


async def changes(upstream: Upstream, stack: str, number: str) -> Json:
    """Return what a release changed."""
    diff = await upstream.get(f"/swarmpy/v1/stacks/{stack}/diff", to=number)
    old = await _specs(upstream, stack, diff["from"]) if diff["from"] else {}
    new = await _specs(upstream, stack, number)
    return {"objects": [_service(item, old, new) for item in diff["objects"]]}


async def last_lines(upstream: Upstream, stack: str, number: str) -> Json:
    """Return the last log lines of the tasks that made a release fail.

    If a task's lines could not be read when the release failed, they are taken from the log history.
    """
    reply: Json = await upstream.get(f"/swarmpy/v1/stacks/{stack}/releases/{number}/logs")
    for task in reply["tasks"]:
        if task["problem"] and not task["lines"]:
            with suppress(RequestError):
                kept = await read_logs(upstream, {"ref": task["task"], "tail": str(LAST_LOG_LINES)})
                task["lines"] = [line["text"] for line in kept["lines"]]
    return reply


async def build_log(upstream: Upstream, stack: str, number: str) -> Json:
    """Return a build of a followed stack, with its log."""
    reply: Json = await upstream.get(f"/swarmpy/v1/stacks/{stack}/builds/{number}")
    return reply


async def preview_rollback(upstream: Upstream, stack: str, number: str) -> Json:
    """Return what a rollback to a release would change.

    `current` in the result is the latest release, for which the preview is valid.
    """
    releases = (await history(upstream, stack))["releases"]
    plan = await upstream.post(f"/swarmpy/v1/stacks/{stack}/rollback", {"To": int(number)}, plan="true")
    current = releases[-1]["number"] if releases else 0
    old = await _specs(upstream, stack, current)
    new = await _specs(upstream, stack, number)
    objects = [_service(step, old, new) for step in (*plan["steps"], *plan["leftovers"])]
    return {
        "current": current,
        "variables": plan.get("variables", []),
        "objects": [one for one in objects if one["action"] != "keep" or one["notes"]],
    }


async def roll_back(upstream: Upstream, stack: str, body: Json) -> Json:
    """Roll back to the release `to`, if the latest release is still `current`, which the user has seen."""
    if type(body.get("to")) is not int or type(body.get("current")) is not int:
        raise RequestError(400, "invalid request: `to` and `current` must be release numbers")
    request = {"To": body["to"], "Current": body["current"]}
    reply = await upstream.post(f"/swarmpy/v1/stacks/{stack}/rollback", request)
    steps = (*reply["steps"], *reply["leftovers"])
    message = f"Rolling back {stack} to release {body['to']}"
    if reply["release"] is None:
        message = f"Nothing changed: {stack} already has the specs of release {body['to']}"
    warnings = [f"{step['name']}: {warning}" for step in steps for warning in step["warnings"]]
    return {"message": message, "warnings": warnings}
