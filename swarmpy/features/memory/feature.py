"""Connects the memory guard to a node."""

from swarmpy.node.feature import Feature
lazy from swarmpy.agent.parts import AgentContext, AgentPart
lazy from swarmpy.features.memory.agent import MemoryGuard
lazy from swarmpy.features.memory.plan import problems
lazy from swarmpy.features.memory.port import HostMemory
lazy from swarmpy.plan.rules import Rules


class Memory(Feature):
    """`host` is None in the simulator, whose tasks take no memory. Only the rules apply then."""

    def __init__(self, host: HostMemory | None) -> None:
        self._host = host

    @staticmethod
    def rules() -> Rules:
        """Return the problem of a kill."""
        return Rules(problems=(problems.kill_problems,))

    def agent_part(self, agent: AgentContext) -> AgentPart | None:
        """Return the guard, unless the node shares a machine's memory with others, as a lab's nodes do."""
        if self._host is None or self._host.is_shared():
            return None
        return MemoryGuard(agent, self._host)
