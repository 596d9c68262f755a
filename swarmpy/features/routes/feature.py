"""Connects routes and their certificates to a node."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext, AgentPart
    from swarmpy.api.context import ApiContext
    from swarmpy.api.router import Handlers
    from swarmpy.features.routes.port.acme import Acme
    from swarmpy.features.routes.port.proxy import ProxyHost
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class Routes(Feature):
    """Serves HTTP routes with the proxy of `host`, and orders their certificates through `acme`."""

    def __init__(self, host: ProxyHost, acme: Acme) -> None:
        self._host = host
        self._acme = acme

    @staticmethod
    def rules() -> Rules:
        """Return the commands on certificates, the checks of routes, and what is reported about both."""
        from swarmpy.features.routes.plan.rules import RULES

        return RULES

    def manager_part(self, manager: ManagerContext) -> ManagerPart:
        """Return the part that issues certificates and judges the routes' health."""
        from swarmpy.features.routes.leader.part import RoutesPart

        return RoutesPart(self._acme)

    def agent_part(self, agent: AgentContext) -> AgentPart:
        """Return the part that drives the proxy."""
        from swarmpy.features.routes.agent.proxy import RouteProxy

        return RouteProxy(agent, self._host)

    async def stop_leftovers(self) -> None:
        """Stop the proxy, if there is one."""
        from swarmpy.features.routes.agent.proxy import stop_leftover

        await stop_leftover(self._host)

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for routes, their access log and the ACME settings."""
        from swarmpy.features.routes.api.certificates import CertificatesApi
        from swarmpy.features.routes.api.listing import RoutesApi

        return [CertificatesApi(api), RoutesApi(api)]
