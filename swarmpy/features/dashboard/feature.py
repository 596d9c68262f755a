"""Connects the dashboard to a node."""

from swarmpy.node.feature import Feature
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.listeners import Backend, Listener
lazy from swarmpy.features.dashboard.api.supervisor import Supervisor
lazy from swarmpy.features.dashboard.plan.sessions import COMMANDS
lazy from swarmpy.features.dashboard.port import WebServer
lazy from swarmpy.plan.rules import Rules


class Dashboard(Feature):
    """Runs `server` on a manager while the cluster has an address for the dashboard."""

    def __init__(self, server: WebServer | None) -> None:
        self._server = server

    @staticmethod
    def rules() -> Rules:
        """Return the commands on sessions."""
        return Rules(commands=COMMANDS)

    def api_listener(self, api: ApiContext, backend: Backend) -> Listener | None:
        """Return the supervisor, which only watches the cluster state until the dashboard is turned on."""
        return Supervisor(api, backend, self._server) if self._server else None
