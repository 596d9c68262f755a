"""A planner harness whose nodes fall silent and return as the dispatcher reports it."""

from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.nodes.status import is_reachable
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.registry import find_problems
from swarmpy.plan.problems.services import StatusCache
from swarmpy.plan.types import run_to_completion
from tests.features.rules import RULES
from tests.plan.volumes.harness import SharingHarness


class Outages(SharingHarness):
    def __init__(self, *nodes, **options) -> None:
        super().__init__(*nodes, **options)
        self._statuses = StatusCache()

    def node(self, name):
        return self.state.nodes[f"node-{name}"]

    def lose(self, *names, answering=()) -> float:
        """Silence the nodes, and return the seconds until the first of them is down."""
        for name in names:
            self.submit(c.ObserveNode(node=f"node-{name}", state=NodeState.DISCONNECTED))
        seconds = 0.0
        while all(is_reachable(self.node(name)) for name in names):
            for name in answering:
                self.submit(c.ObserveHostAlive(node=f"node-{name}"))
            self.advance(0.5)
            seconds += 0.5
        return seconds

    def connect(self, name, **reported) -> None:
        description = replace(self.node(name).description, **reported)
        self.submit(c.ObserveNode(node=f"node-{name}", state=NodeState.READY, description=description))

    def problems(self) -> dict:
        run_to_completion(self._statuses.refresh(self.now, self.state))
        facts = Facts(self.now, self.now, self.state, None, frozenset(), self._statuses.statuses)
        return {problem.kind: problem for problem in find_problems(facts, RULES)}
