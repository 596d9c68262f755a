"""A worker that fails the HEALTHCHECK of a web server's image is told so."""

import pytest

from swarmpy.features.history.plan import events
from swarmpy.model.lifecycle import UNHEALTHY, TaskState
from swarmpy.plan.diagnostics.explain import explain
from tests.features.stacks.release_harness import Releases, app

WORKER = {"Args": ["work"]}
ADVICE = (
    "inherits the image's HEALTHCHECK: if that is for another program, add `healthcheck: {disable: true}`"
)


class Unhealthy(Releases):
    """No task of the image app:2 becomes healthy."""

    def report(self, task, state, err=""):
        if state == TaskState.RUNNING and task.view.container.image == "app:2":
            return super().report(task, TaskState.FAILED, f"task: non-zero exit (137): {UNHEALTHY}: private")
        return super().report(task, state, err)


@pytest.mark.parametrize("is_update", [False, True])
@pytest.mark.parametrize(
    ("container", "named"),
    [(WORKER, True), ({}, False), (WORKER | {"Healthcheck": {"Test": ["CMD", "check"]}}, False)],
)
def test_the_release_and_explain_name_the_cause(container, named, is_update):
    h = Unhealthy()
    if is_update:
        h.deploy(app(1, "worker", container))
    h.deploy(app(2, "worker", container))
    h.settle()
    assert (h.states[-1], UNHEALTHY in h.releases[-1].reason) == ("failed", True)
    assert (ADVICE in h.releases[-1].reason) == named
    assert ("inherits the image" in str(explain(h.state, "worker"))) == named
    assert "private" not in str(events.of_release(h.state, h.releases[-1]))
