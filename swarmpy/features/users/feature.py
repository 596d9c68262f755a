"""Connects users and the API's TLS listener to a node."""

from collections.abc import Sequence

from swarmpy.node.feature import Feature
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.listeners import Backend, Listener
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.features.users.api.grants import GrantsApi
lazy from swarmpy.features.users.api.handlers import UsersApi
lazy from swarmpy.features.users.api.settings import ListenerSettings
lazy from swarmpy.features.users.api.supervisor import ListenerSupervisor
lazy from swarmpy.features.users.plan import admission, grants, problems
lazy from swarmpy.plan.rules import Rules


class Users(Feature):
    """Makes users and authenticates them. What they may do is checked by the core (plan/access)."""

    def __init__(self, settings: ListenerSettings | None = None) -> None:
        self._settings = settings
        self._listener: ListenerSupervisor | None = None

    @staticmethod
    def rules() -> Rules:
        """Return the commands on users and grants, and the problems of their credentials."""
        return Rules(commands=(*admission.COMMANDS, *grants.COMMANDS), problems=(problems.user_problems,))

    def api_listener(self, api: ApiContext, backend: Backend) -> Listener:
        """Return the TLS listener, which stays closed until the cluster wants one."""
        self._listener = ListenerSupervisor(api, backend, self._settings or ListenerSettings())
        return self._listener

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for users, grants and the listener's settings."""
        assert self._listener is not None
        return [UsersApi(api, self._listener), GrantsApi(api)]
