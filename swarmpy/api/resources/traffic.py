"""`/swarmpy/v1/traffic`: the recent request rate, errors and latency of the services that have routes."""

from aiohttp import web

from swarmpy.api import render
from swarmpy.api.context import ApiContext
from swarmpy.api.errors import HttpError, plain_errors
from swarmpy.api.router import Route
from swarmpy.model.objects import Service
from swarmpy.model.streams.traffic import Counts, Traffic, Versions
from swarmpy.plan.access.roles import READ
from swarmpy.plan.lookup import references


class TrafficApi:
    """The handler for /swarmpy/v1/traffic."""

    def __init__(self, context: ApiContext) -> None:
        self._context = context

    def routes(self) -> list[Route]:
        """Declare the routes."""
        return [Route("GET", "/swarmpy/v1/traffic", self.traffic, READ)]

    async def traffic(self, request: web.Request) -> web.Response:
        """Report on each ?service=, or on all services. Those without routes are left out."""
        names = request.query.getall("service", [])
        if "" in names:
            raise HttpError(400, "parameter service is empty: specify a service, or omit the parameter")
        control = self._context.control()
        state = await control.read_state()
        with plain_errors():
            selected = {references.service(state, name).id for name in names}
        services = [one for one in state.services if one.view.routes and (not selected or one.id in selected)]
        traffic = await control.traffic(state) if services else Traffic()
        return render.json_response(
            {
                "seconds": round(traffic.seconds, 3),
                "services": [_service(one, traffic) for one in sorted(services, key=lambda one: one.name)],
                "missing": [
                    {"node": key, "node_name": state.nodes[key].hostname, "error": error}
                    for key, error in sorted(traffic.missing.items())
                    if key in state.nodes
                ],
            }
        )


def _service(service: Service, traffic: Traffic) -> render.Json:
    versions = traffic.services.get(service.name, Versions())
    return {
        "service": service.id,
        "service_name": service.name,
        "total": _figures(versions.stable + versions.canary, traffic.seconds),
        "stable": _figures(versions.stable, traffic.seconds),
        "canary": _figures(versions.canary, traffic.seconds),
    }


def _figures(counts: Counts, seconds: float) -> render.Json:
    latencies = {f"p{rank}_ms": counts.percentile(rank / 100) for rank in (50, 95, 99)}
    return {
        "requests": counts.requests,
        "errors": counts.errors,
        "requests_per_second": round(counts.requests / seconds, 2) if seconds else 0.0,
        **{name: value and round(value, 1) for name, value in latencies.items()},
    }
