"""The interface through which a feature takes part in a node. The core knows features only by it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext, AgentPart
    from swarmpy.api.context import ApiContext
    from swarmpy.api.listeners import Backend, Listener
    from swarmpy.api.router import Handlers
    from swarmpy.manager.parts import ManagerContext, ManagerPart
    from swarmpy.plan.rules import Rules


class Feature:
    """One node's instance of a feature, which holds the feature's ports. It overrides what it needs.

    Each method imports its own code, so that a node loads only the roles that it has.
    """

    @staticmethod
    def rules() -> Rules | None:
        """Return its commands and other pure decisions. Called on managers."""
        return None

    def manager_part(self, manager: ManagerContext) -> ManagerPart | None:
        """Return its part of a manager that is being created."""
        return None

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return its part of an agent that is being created."""
        return None

    def api_listener(self, api: ApiContext, backend: Backend) -> Listener | None:
        """Return its own way for clients to reach `backend`."""
        return None

    async def stop_leftovers(self) -> None:
        """Stop its processes in the networks that a node without an agent is about to remove."""

    def api_handlers(self, api: ApiContext) -> Sequence[Handlers]:
        """Return its handlers. Called at the first request that the core has no route for."""
        return ()


def rules_of(features: Iterable[Feature | type[Feature]]) -> Rules:
    """Return the rules of a cluster with these features."""
    from swarmpy.plan.admission.admit import CORE

    return CORE.extended(filter(None, (feature.rules() for feature in features)))
