"""`/swarmpy/v1` extensions to the Docker API: status, explain, progress, settings and diagnostics."""

from typing import Annotated

import msgspec
from aiohttp import web

from swarmpy import __version__
from swarmpy.api import lookup, render, render_networks
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.engine_client import EngineUnavailableError
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.model.commands import AddPools, PauseRepairs
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.access.roles import READ
from swarmpy.plan.network.isolation import is_ingress_isolated
from swarmpy.plan.orchestrator.modes.registry import is_job_completion
from swarmpy.plan.volumes.affinity import affinity_of


class _AddPoolsBody(msgspec.Struct, frozen=True, rename="pascal"):
    add: tuple[str, ...] = ()


class _PauseBody(msgspec.Struct, frozen=True, rename="pascal"):
    duration: Annotated[int, msgspec.Meta(ge=0, le=2**63 - 1)]


class ExtensionsApi:
    """Handlers for /swarmpy/v1."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("GET", "/swarmpy/v1/status", self.status, READ),
            Route("GET", "/swarmpy/v1/explain", self.explain, READ),
            Route("GET", "/swarmpy/v1/services/{id}/progress", self.progress, READ),
            Route("POST", "/swarmpy/v1/address-pools", self.add_pools),
            Route("POST", "/swarmpy/v1/repair-pause", self.pause_repairs),
            Route("GET", "/swarmpy/v1/net/doctor", self.diagnose),
        ]

    async def status(self, _request: web.Request) -> web.Response:
        """Report the status of this node, its Engine and, on managers, the cluster. Succeeds even if they are
        down.
        """
        view = self._context.local.view()
        result: render.Json = {
            "version": __version__,
            "node": {
                "id": view.node_id,
                "state": view.state,
                "address": view.address,
                "manager": view.is_manager,
                "error": view.error,
                "cluster": view.cluster_id,
                "managers": [{"id": key, "address": address} for key, address in view.managers],
                "certificate": None,
            },
            "paths": {"engine": f"unix://{self._context.engine.path}"},
        }
        if view.certificate_validity is not None:
            start, end = map(render.timestamp, view.certificate_validity)
            result["node"]["certificate"] = {"not_before": start, "not_after": end}
        if self._context.state_dir is not None:
            result["paths"]["state"] = str(self._context.state_dir.absolute())
        try:
            headers = await self._context.engine.ping()
            result["engine"] = {"available": True, "api_version": headers.get("Api-Version", ""), "error": ""}
        except EngineUnavailableError as error:
            result["engine"] = {"available": False, "api_version": "", "error": str(error)}
        if self._context.local.control is None:
            return render.json_response(result)
        control = self._context.control()
        try:
            state = await control.read_state()
            managers = await control.managers()
        except ClusterError as rejection:
            result["cluster"] = {"available": False, "error": rejection.message}
            return render.json_response(result)
        paused_until = state.cluster.repairs_paused_until if state.cluster else 0
        result["cluster"] = {
            "available": True,
            "error": "",
            "version": state.version,
            "leader": managers.leader,
            "reachable": sorted(managers.reachable),
            "nodes": len(state.nodes),
            "nodes_ready": sum(node.status.state == NodeState.READY for node in state.nodes),
            "services": len(state.services),
            "tasks": len(state.tasks),
            "tasks_running": sum(task.status.state == TaskState.RUNNING for task in state.tasks),
            "volume_affinity": affinity_of(state, None),
            "ingress_isolation": is_ingress_isolated(state),
            "memory_guard": bool(state.cluster and state.cluster.memory_guard),
            "replace_ejected": bool(state.cluster and state.cluster.replace_ejected),
            "health_grace": bool(state.cluster and state.cluster.health_grace),
            "repairs_paused_until": render.timestamp(paused_until) if paused_until else None,
            "history_bytes": state.cluster.history_bytes if state.cluster else 0,
        }
        return render.json_response(result)

    async def explain(self, request: web.Request) -> web.Response:
        """Explain why the tasks of ?ref= are placed where they are, or why they are not running."""
        reference = request.query.get("ref", "")
        if not reference:
            raise HttpError(400, "missing parameter ref: specify a service, task or node")
        control = self._context.control()
        state = await control.read_state()
        return render.json_response(dict(control.explain(state, reference, self._context.clock.now())))

    async def add_pools(self, request: web.Request) -> web.Response:
        """Add address pools for networks. The body is {"Add": ["CIDR", ...]}."""
        params = body.convert(_AddPoolsBody, await body.read_object(request))
        await self._context.submit(AddPools(request_id=self._context.request_id(request), pools=params.add))
        return web.Response()

    async def pause_repairs(self, request: web.Request) -> web.Response:
        """Pause repairs. The body is {"Duration": NANOSECONDS}, and 0 ends the pause."""
        params = body.convert(_PauseBody, await body.read_object(request))
        request_id = self._context.request_id(request)
        await self._context.submit(PauseRepairs(request_id=request_id, duration=params.duration))
        return web.Response()

    async def diagnose(self, request: web.Request) -> web.Response:
        """Have the nodes inspect, repair and probe the network in ?network=, or all networks."""
        control = self._context.control()
        state = await control.read_state()
        name = request.query.get("network", "")
        network_ids = (lookup.network(state, name).id,) if name else ()
        diagnosis = await control.diagnose(network_ids)
        return render.json_response(render_networks.diagnosis(state, diagnosis))

    async def progress(self, request: web.Request) -> web.Response:
        """Report a service's task counts from one consistent cluster state."""
        state = await self._context.control().read_state()
        service = lookup.service(state, request.match_info["id"])
        tasks = state.tasks_of(service.id)
        current = [task for task in tasks if task.spec_version == service.spec_version and not task.is_canary]
        desired = [task for task in current if task.desired <= TaskState.COMPLETE]
        update = service.update
        return render.json_response(
            {
                "id": service.id,
                "name": service.name,
                "version": service.version,
                "desired": render.service_status(state, service)["DesiredTasks"],
                "running": sum(task.status.state == TaskState.RUNNING for task in desired),
                "completed": sum(is_job_completion(service, task) for task in current),
                "leaving": sum(
                    task.desired > TaskState.COMPLETE and task.status.state <= TaskState.RUNNING
                    for task in tasks
                ),
                "update": None if update is None else {"state": update.state, "message": update.message},
                "errors": sorted({task.status.err for task in tasks if task.status.err}),
            }
        )
