"""Connects the memory guard to a node."""

from __future__ import annotations

from typing import TYPE_CHECKING

from swarmpy.node.feature import Feature

if TYPE_CHECKING:
    from swarmpy.agent.parts import AgentContext, AgentPart
    from swarmpy.features.memory.port import HostMemory
    from swarmpy.model.objects import Cluster, Node
    from swarmpy.plan.rules import Rules
    from swarmpy.ports import InitRequest


class Memory(Feature):
    """`host` is None in the simulator, whose tasks take no memory. Only the rules apply then."""

    def __init__(self, host: HostMemory | None) -> None:
        self._host = host

    @staticmethod
    def rules() -> Rules:
        """Return the admission of the setting, and the problem of a kill."""
        from swarmpy.features.memory.plan import problems, settings
        from swarmpy.plan.rules import Rules

        return Rules(amendments=(settings.GUARD.amend,), problems=(problems.kill_problems,))

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return the guard, unless the node shares a machine's memory with others, as a lab's nodes do."""
        from swarmpy.features.memory.agent import MemoryGuard

        if self._host is None or self._host.is_shared():
            return None
        return MemoryGuard(agent, self._host)

    def configure_cluster(self, cluster: Cluster, first: Node, request: InitRequest) -> Cluster:
        """Turn the guard on in a new cluster, unless its spec says otherwise."""
        from swarmpy.features.memory.plan import settings

        return settings.GUARD.for_new_cluster(cluster)
