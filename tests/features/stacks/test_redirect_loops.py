"""A task that redirects every visitor to the same URL fails its release, and is a problem."""

from msgspec.structs import replace

from swarmpy.features.routes.plan.health_problems import health_problems
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.route_probes import LOOP
from swarmpy.plan.problem_types import Facts
from swarmpy.state.changes import Put
from tests.features.stacks.site_harness import Site, app, front


class Looping(Site):
    """The tasks of `front:1` have answered their probe with a loop."""

    def report(self, task, state, err=""):
        super().report(task, state, err)
        task = self.state.tasks.get(task.id)
        if task and state is TaskState.RUNNING and task.service_name == "front":
            status = LOOP if task.view.container.image == "front:1" else 200
            self.put(Put(replace(task, status=replace(task.status, answers=(("shop.test", status),)))))

    @property
    def problems(self):
        return [one.kind for one in health_problems(Facts(self.now, 0, self.state, None, frozenset(), {}))]


def test_it_fails_until_it_is_repaired():
    site = Looping()
    assert site.latest.state == "failed"
    assert "got a redirect to the same URL" in site.latest.reason
    assert "port=443,protocol=https" in site.latest.reason
    assert site.problems == ["redirect-loop"]
    assert site.release(app(2)).state == "failed"
    assert site.release(front(2)).state == "succeeded"
    assert site.problems == []
