"""A replacement that is rejected during its restart delay is not replaced until the delay has elapsed."""

from swarmpy.model.lifecycle import TaskState
from tests.plan.harness import PlanHarness, make_node, spec


def test_an_image_that_cannot_be_pulled_is_tried_once_per_delay() -> None:
    stage = PlanHarness(make_node("w1"), make_node("w2"))
    key = stage.create(spec("web"))
    [first] = stage.live(key)
    stage.report(first, TaskState.REJECTED, "No such image: app:1")
    [second] = stage.live(key)
    stage.report(second, TaskState.REJECTED, "No such image: app:1")
    assert len(stage.tasks(key)) == 2
    assert stage.plan().wake_at == second.not_before
    stage.advance(5)
    assert len(stage.tasks(key)) == 3
