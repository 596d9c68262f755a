"""Connects routes and their certificates to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.routes.agent.proxy import RouteProxy, stop_leftover
lazy from swarmpy.features.routes.api.certificates import CertificatesApi
lazy from swarmpy.features.routes.api.listing import RoutesApi
lazy from swarmpy.features.routes.leader.part import RoutesPart
lazy from swarmpy.features.routes.plan.rules import RULES
lazy from swarmpy.features.routes.port.acme import Acme
lazy from swarmpy.features.routes.port.proxy import ProxyHost
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.plan.rules import Rules


class Routes(Feature):
    """Serves HTTP routes with the proxy of `host`, and orders their certificates through `acme`."""

    def __init__(self, host: ProxyHost, acme: Acme) -> None:
        self._host = host
        self._acme = acme

    @staticmethod
    def rules() -> Rules:
        """Return the commands on certificates, the checks of routes, and what is reported about both."""
        return RULES

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the part that issues certificates and judges the routes' health."""
        return RoutesPart(self._acme)

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that drives the proxy."""
        return RouteProxy(agent, self._host)

    async def stop_leftovers(self) -> None:
        """Stop the proxy, if there is one."""
        await stop_leftover(self._host)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for routes, their access log and the ACME settings."""
        return [CertificatesApi(api), RoutesApi(api)]
