"""Connects users and the API's TLS listener to a node."""

from collections.abc import Sequence
from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.api.context import ApiContext
    from swarmpy.api.listeners import Backend, Listener
    from swarmpy.api.router import Handlers
    from swarmpy.features.users.api.settings import ListenerSettings
    from swarmpy.features.users.api.supervisor import ListenerSupervisor
    from swarmpy.plan.rules import Rules


class Users(Feature):
    """Makes users and authenticates them. What they may do is checked by the core (plan/access)."""

    def __init__(self, settings: ListenerSettings | None = None) -> None:
        self._settings = settings
        self._listener: ListenerSupervisor | None = None

    @staticmethod
    def rules() -> Rules:
        """Return the commands on users and grants, and the problems of their credentials."""
        from swarmpy.features.users.plan import admission, grants, problems
        from swarmpy.plan.rules import Rules

        return Rules(commands=(*admission.COMMANDS, *grants.COMMANDS), problems=(problems.user_problems,))

    def api_listener(self, api: ApiContext, backend: Backend) -> Listener:
        """Return the TLS listener, which stays closed until the cluster wants one."""
        from swarmpy.features.users.api.settings import ListenerSettings
        from swarmpy.features.users.api.supervisor import ListenerSupervisor

        self._listener = ListenerSupervisor(api, backend, self._settings or ListenerSettings())
        return self._listener

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return the handlers for users, grants and the listener's settings."""
        from swarmpy.features.users.api.grants import GrantsApi
        from swarmpy.features.users.api.handlers import UsersApi

        assert self._listener is not None
        return [UsersApi(api, self._listener), GrantsApi(api)]
