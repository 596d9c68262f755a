"""A planner harness whose tasks all run on its old nodes, after new ones have joined."""

from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node
from tests.plan.oracle import checked_planner


def cluster(*specs, old=("a",), new=("b",), history=5):
    """Run the services on the `old` nodes, then add the `new` ones. A node is a name or an object."""
    old, new = ([make_node(n) if isinstance(n, str) else n for n in nodes] for nodes in (old, new))
    stage = PlanHarness(*old, planner=checked_planner(), history=history)
    for text in specs:
        stage.create(text)
    stage.run_agents()
    stage.put(*map(Put, new))
    stage.plan()
    stage.run_agents()
    return stage
