"""The allow-list of what a page can ask for. No path, query or spec from a page reaches the daemon."""

import asyncio
import json
from collections.abc import Awaitable, Callable
from functools import partial

from swarmpy.client import overview as wording
from swarmpy.client.autoscale import refuse_manual_count
from swarmpy.client.errors import CommandError
from swarmpy.web import history, releases, specs, stacks
from swarmpy.web.updates import update
from swarmpy.web.upstream import REPOSITORY_TIMEOUT, Json, RequestError, Upstream

MAX_REPLICAS = 100_000
_VOLUME_FIELDS = (
    "name",
    "snapshot",
    "node",
    "driver",
    "size",
    "status",
    "move",
    "replica",
    "services",
    "containers",
    "created_at",
)


async def service_details(upstream: Upstream, service_id: str) -> Json:
    """Return a service's settings, last change, task history and explanation."""
    service, tasks, explanation = await asyncio.gather(
        upstream.get(f"/services/{service_id}"),
        upstream.get("/tasks", filters=json.dumps({"service": [service_id]})),
        upstream.get("/swarmpy/v1/explain", ref=service_id),
    )
    spec = service["Spec"]
    previous = service.get("PreviousSpec")
    return {
        "settings": specs.settings(spec),
        "changes": specs.differences(previous, spec) if previous else [],
        "revision": specs.revision(service),
        "tasks": [_task(task) for task in tasks],
        "explain": explanation,
    }


def _task(task: Json) -> Json:
    status = task["Status"]
    return {
        "id": task["ID"],
        "slot": task.get("Slot", 0),
        "node": task.get("NodeID", ""),
        "image": task["Spec"]["ContainerSpec"]["Image"],
        "state": status["State"],
        "desired": task["DesiredState"],
        "error": status.get("Err", ""),
        "exit_code": status.get("ContainerStatus", {}).get("ExitCode"),
        "created_at": task["CreatedAt"],
        "since": status["Timestamp"],
    }


async def node_usage(upstream: Upstream) -> Json:
    """Return what each node's host uses of its CPUs, memory and disks."""
    usage: Json = await upstream.get("/swarmpy/v1/system/usage")
    return usage


async def service_stats(upstream: Upstream, service_id: str) -> Json:
    """Return one sample of CPU and memory usage for each running task."""
    stats: Json = await upstream.get("/swarmpy/v1/stats", service=service_id)
    return stats


async def service_traffic(upstream: Upstream, service_id: str) -> Json:
    """Return the recent request rate, errors and latency of a service with routes."""
    traffic: Json = await upstream.get("/swarmpy/v1/traffic", service=service_id)
    return traffic


async def overview(upstream: Upstream) -> Json:
    """Return the report of `swarmpy status`, in its words."""
    report = await upstream.get("/swarmpy/v1/overview")
    cluster = report["cluster"] or {}
    snapshot = cluster.get("snapshot")
    counts = (("nodes", wording.nodes), ("quorum", wording.quorum), ("services", wording.services))
    return {
        "verdict": report["verdict"],
        "headline": wording.headline(report),
        "problems": report["problems"],
        "counts": {name: word(cluster[name]) for name, word in counts if cluster.get(name)},
        "snapshot": snapshot and snapshot | {"advice": wording.snapshot_advice(snapshot)},
        "risks": cluster.get("risks"),
        "stacks": cluster.get("stacks", []),
        "sites": cluster.get("sites", []),
    }


async def volumes(upstream: Upstream, *, size: str = "0") -> Json:
    """Return the volumes of all nodes, including those that are out of reach."""
    listed = await upstream.get("/swarmpy/v1/volumes", size=size)
    found = [*(one for node in listed["unreachable"] for one in node.get("volumes", ())), *listed["volumes"]]
    return {
        "volumes": [{field: volume.get(field) for field in _VOLUME_FIELDS} for volume in found],
        "unreachable": [{"name": node["name"], "error": node["error"]} for node in listed["unreachable"]],
    }


async def preview_drain(upstream: Upstream, node_id: str) -> Json:
    """Return the tasks that a drain would displace, and what would become of them and of their data."""
    preview: Json = await upstream.get(f"/swarmpy/v1/nodes/{node_id}/drain")
    return preview


async def routes(upstream: Upstream) -> Json:
    """Return the routes, each with its tasks and the state of its certificate."""
    listed: Json = await upstream.get("/swarmpy/v1/routes")
    return listed


async def acme_account(upstream: Upstream) -> Json:
    """Return where certificates are ordered, and whether the CA's terms have been accepted."""
    account = await upstream.get("/swarmpy/v1/acme")
    return {"directory": account["Directory"], "email": account["Email"], "agreed": account["Agreed"]}


async def internal_ca(upstream: Upstream) -> Json:
    """Return the root certificate of routes with `tls=internal`."""
    return {"certificate": (await upstream.get("/swarmpy/v1/internal-ca"))["Certificate"]}


async def snapshot_settings(upstream: Upstream) -> Json:
    """Return the `settings` of snapshots, which have no credentials, or null for them."""
    reply: Json = await upstream.get("/swarmpy/v1/snapshot-settings")
    return reply


async def snapshots(upstream: Upstream, stack: str = "") -> Json:
    """Return the snapshots, or those with a stack's data, and each volume's last good one."""
    path = f"/swarmpy/v1/stacks/{stack}/snapshots" if stack else "/swarmpy/v1/snapshots"
    async with upstream.open("GET", path, {}, timeout=REPOSITORY_TIMEOUT) as response:
        listed: Json = await response.json(content_type=None)
        return listed


async def doctor(upstream: Upstream) -> Json:
    """Return the report of `swarmpy doctor --cluster`."""
    report: Json = await upstream.get("/swarmpy/v1/doctor")
    return report


async def scale(upstream: Upstream, service_id: str, body: Json) -> Json:
    """Set the number of replicas to the body's `replicas`."""
    replicas = body.get("replicas")
    if type(replicas) is not int or not 0 <= replicas <= MAX_REPLICAS:
        raise RequestError(400, f"invalid number of replicas: use a whole number from 0 to {MAX_REPLICAS:,}")

    def edit(service: Json) -> None:
        mode = service["Spec"].get("Mode") or {}
        if any(value is not None for name, value in mode.items() if name != "Replicated"):
            raise RequestError(400, "cannot scale this service: only replicated services have replicas")
        try:
            refuse_manual_count(service["Spec"])
        except CommandError as error:
            raise RequestError(400, error.message) from None
        service["Spec"]["Mode"] = {"Replicated": {"Replicas": replicas}}

    return await update(upstream, f"/services/{service_id}", edit)


async def restart(upstream: Upstream, service_id: str, _body: Json) -> Json:
    """Replace all tasks in a rolling update, or run a job again."""
    reply = await upstream.post(f"/swarmpy/v1/services/{service_id}/restart", {})
    return {"warnings": reply["warnings"]}


async def roll_back(upstream: Upstream, service_id: str, body: Json) -> Json:
    """Return to the previous spec, if the service is still at the `revision` that the user has seen."""

    def check(service: Json) -> None:
        if body.get("revision") != specs.revision(service):
            raise RequestError(409, "not rolled back: the service has changed meanwhile; review it again")

    return await update(upstream, f"/services/{service_id}", check, rollback="previous")


def _control_update(verb: str) -> Action:
    """Return the action for `verb`. The body's `canary` is the ID of the one shown, or null."""

    async def action(upstream: Upstream, service_id: str, body: Json) -> Json:
        progress = await upstream.post("/swarmpy/v1/progress", {"Services": [service_id]})
        running = (one["canary"] for one in progress["services"] if one["canary"] and one["canary"]["active"])
        if body.get("canary") != next((canary["id"] for canary in running), None):
            raise RequestError(409, f"cannot {verb}: the canary has changed meanwhile; review it again")
        await upstream.post(f"/swarmpy/v1/services/{service_id}/{verb}", {})
        return {"warnings": []}

    return action


def _set_availability(availability: str) -> Action:
    async def action(upstream: Upstream, node_id: str, _body: Json) -> Json:
        def edit(node: Json) -> None:
            node["Spec"]["Availability"] = availability

        return await update(upstream, f"/nodes/{node_id}", edit, warnings="true")

    return action


Query = Callable[..., Awaitable[Json]]
"""Takes the upstream and the variable parts of its path."""
Action = Callable[[Upstream, str, Json], Awaitable[Json]]

QUERIES: dict[str, Query] = {
    "overview": overview,
    "services/{id}": service_details,
    "services/{id}/stats": service_stats,
    "services/{id}/traffic": service_traffic,
    "stacks/{stack}/site": stacks.site,
    "stacks/{stack}/variables": stacks.variables,
    "stacks/{stack}/releases": releases.history,
    "stacks/{stack}/releases/{number}/changes": releases.changes,
    "stacks/{stack}/releases/{number}/rollback": releases.preview_rollback,
    "stacks/{stack}/releases/{number}/logs": releases.last_lines,
    "stacks/{stack}/builds/{number}": releases.build_log,
    "services/{id}/history/{range}": history.charts,
    "nodes/{id}/history/{range}": history.charts,
    "timeline/{range}": history.timeline,
    "{scope}s/{name}/logs/{since}/{until}": history.past_logs,
    "services/{name}/search/{text}": history.search_logs,
    "usage": node_usage,
    "nodes/{id}/drain": preview_drain,
    "volumes": volumes,
    "volumes/sizes": partial(volumes, size="1"),
    "routes": routes,
    "acme": acme_account,
    "internal-ca": internal_ca,
    "snapshot-settings": snapshot_settings,
    "snapshots": snapshots,
    "stacks/{stack}/snapshots": snapshots,
    "doctor": doctor,
}
ACTIONS: dict[str, Action] = {
    "services/{id}/scale": scale,
    "services/{id}/restart": restart,
    "services/{id}/rollback": roll_back,
    **{f"services/{{id}}/{verb}": _control_update(verb) for verb in ("promote", "abort", "pause", "resume")},
    "stacks/{stack}/rollback": releases.roll_back,
    "stacks/{stack}/data-rollback/plan": stacks.plan_data_rollback,
    "stacks/{stack}/data-rollback": stacks.roll_back_data,
    "stacks/{stack}/maintenance": stacks.set_maintenance,
    "stacks/{stack}/snapshot": stacks.take_snapshot,
    "stacks/{stack}/refresh": stacks.refresh_clone,
    "stacks/{stack}/variables/set": stacks.set_variable,
    "stacks/{stack}/variables/remove": stacks.remove_variable,
    "stacks/{stack}/retry": stacks.retry_commit,
    "nodes/{id}/drain": _set_availability("drain"),
    "nodes/{id}/activate": _set_availability("active"),
}
