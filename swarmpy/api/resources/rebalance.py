"""`/swarmpy/v1/rebalance`: plan or start a rebalance, and report its progress."""

import asyncio

import msgspec
from aiohttp import web

from swarmpy.api import lookup, render
from swarmpy.api import request as body
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError
from swarmpy.api.router import Route
from swarmpy.model.objects import RebalanceMove
from swarmpy.plan.access.roles import READ
from swarmpy.plan.rebalance import planner
from swarmpy.plan.rebalance.progress import is_running, move_states
from swarmpy.plan.volumes.mounts import node_name
from swarmpy.state.cluster_state import ClusterState


class _RebalanceBody(msgspec.Struct, frozen=True, rename="pascal", forbid_unknown_fields=True):
    services: tuple[str, ...] = ()
    all: bool = False
    plan: bool = False


class RebalanceApi:
    """Handlers for rebalancing."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [
            Route("POST", "/swarmpy/v1/rebalance", self.rebalance),
            Route("GET", "/swarmpy/v1/services/{id}/rebalance", self.progress, READ),
        ]

    async def rebalance(self, request: web.Request) -> web.Response:
        """Plan for {"Services": [REF, ...]} or {"All": true}, and start the moves unless "Plan" is set."""
        query = body.convert(_RebalanceBody, await body.read_object(request))
        if query.all == bool(query.services):
            raise HttpError(400, "specify either Services or All")
        state = await self._context.control().read_state()
        if query.all:
            plans = await asyncio.to_thread(planner.plan_all, state)
        else:
            named = [lookup.service(state, reference) for reference in query.services]
            plans = await asyncio.to_thread(planner.plan_named, state, named)
        command = planner.as_command(plans, self._context.request_id(request))
        if command.plans and not query.plan:
            await self._context.submit(command)
        services = [
            {
                "id": plan.service.id,
                "name": plan.service.name,
                "running": is_running(plan.service) or (bool(plan.moves) and not query.plan),
                "skipped": plan.skipped,
                "staying": [{"slot": slot, "reason": text} for slot, text in sorted(plan.staying.items())],
                "moves": [_move(state, move) for move in plan.moves],
            }
            for plan in plans
        ]
        return render.json_response({"services": services})

    async def progress(self, request: web.Request) -> web.Response:
        """Report a service's running or last rebalance. The state is "" if it has had none."""
        state = await self._context.control().read_state()
        service = lookup.service(state, request.match_info["id"])
        status = service.rebalance
        return render.json_response(
            {
                "id": service.id,
                "name": service.name,
                "state": status.state if status else "",
                "message": status.message if status else "",
                "moves": [
                    {**_move(state, move), "state": word} for move, word in move_states(state, service)
                ],
            }
        )


def _move(state: ClusterState, move: RebalanceMove) -> render.Json:
    return {
        "slot": move.slot,
        "task": move.task,
        "from": {"id": move.source, "hostname": node_name(state, move.source)},
        "to": {"id": move.target, "hostname": node_name(state, move.target)},
    }
