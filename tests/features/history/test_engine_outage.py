"""An Engine that hangs or stops is in the timeline, although its node stays up."""

from swarmpy.features.history.plan import events
from swarmpy.plan.nodes.status import MESSAGE_SHUTTING_DOWN
from tests.plan.harness import PlanHarness, make_node


def test_an_outage_is_told_once_with_its_end_and_a_shutdown_is_none():
    cluster = PlanHarness(make_node("a"))
    told = []
    for problem in ("the Engine hangs", "the Engine refuses", "", MESSAGE_SHUTTING_DOWN):
        before = cluster.state
        cluster.set_node("a", about={"problem": problem})
        told += [(event.text, event.failed) for event in events.between(before, cluster.state)]
    assert told == [("the Engine hangs", True), ("recovered: the Docker Engine answers", False)]
