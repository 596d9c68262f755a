"""The interface through which a feature takes part in a node. The core knows features only by it."""

from collections.abc import Iterable, Mapping, Sequence
from typing import Any

lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.api.context import ApiContext
lazy from swarmpy.api.listeners import Backend, Listener
lazy from swarmpy.api.router import Handlers
lazy from swarmpy.manager.parts import ManagerContext, ManagerPart
lazy from swarmpy.model.objects import Cluster, Node
lazy from swarmpy.plan.admission.admit import CORE
lazy from swarmpy.plan.rules import Rules
lazy from swarmpy.ports import InitRequest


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

    def configure_cluster(self, cluster: Cluster, first: Node, request: InitRequest) -> Cluster:
        """Return a cluster that is being created, with what `request` asks of it. Raises InvalidArgument."""
        return cluster

    async def check_cluster(self, cluster: Cluster) -> None:
        """Raise FailedPrecondition if this node cannot create or restore a cluster with these settings."""

    async def answer_join(self, refusal: Mapping[str, Any]) -> Mapping[str, Any]:
        """Given the data of a refused join, return the fields for a second request, if it can meet the terms.

        Raises FailedPrecondition if the terms are its own and this node cannot meet them.
        """
        return {}

    async def remove_leftovers(self) -> None:
        """Remove what the overlays ran on, once they are gone from a node without an agent. Logs failures."""


def rules_of(features: Iterable[Feature | type[Feature]]) -> Rules:
    """Return the rules of a cluster with these features."""
    return CORE.extended(filter(None, (feature.rules() for feature in features)))
