"""Once a service is stop-first, each slot keeps one running task, whatever overlap it had before."""

import pytest

from swarmpy.model.commands import UpdateService
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.rebalance import planner
from swarmpy.sim.checkers import invariants
from tests.plan.oracle import checked_planner
from tests.plan.orchestrator.routed_site import Site

STOP_FIRST = {
    "UpdateConfig": {"Order": "stop-first", "Parallelism": 1},
    "RollbackConfig": {"Order": "stop-first"},
}


def checked_site(**settings):
    site = Site(**settings)
    site.planner = checked_planner()
    return site


def release_stop_first(site, image):
    site.config = STOP_FIRST
    site.release(image)


def assert_only_runs(site, *images):
    assert site.images() == site.serving() == list(images)
    assert not invariants.check(site.state)


@pytest.mark.parametrize("image", ["app:2", "app:3"], ids=["only the order", "with an image to pull"])
def test_a_standby_task_stops(image):
    site = checked_site()
    site.release("app:2")
    site.start(site.newest())
    release_stop_first(site, image)
    assert_only_runs(site, "app:2")


def test_a_superseded_task_that_starts_later_gets_no_standby():
    """Its slot waits for its turn, behind one that pulls the image."""
    site = checked_site(replicas=2, Parallelism=2)
    site.release("app:2")
    release_stop_first(site, "app:3")
    [late] = [task for task in site.live("web") if task.view.container.image == "app:2"]
    site.start(late)
    assert_only_runs(site, "app:1", "app:2")


def test_a_standby_task_stops_although_a_third_task_is_starting():
    site = checked_site()
    site.release("app:2")
    site.start(site.newest())
    site.release("app:3")
    release_stop_first(site, "app:3")
    assert_only_runs(site, "app:2")


def test_a_rollback_keeps_the_standby_task_that_has_its_spec():
    site = checked_site(Order="stop-first")
    site.config = STOP_FIRST
    site.release("app:1")
    [good] = site.running("web")
    site.config = {}
    site.release("app:2")
    site.start(site.newest())
    assert site.images() == ["app:1", "app:2"]
    site.submit(
        UpdateService(
            service="web", version=site.service.version, spec=site.service.spec, rollback="previous"
        )
    )
    assert [task.id for task in site.live("web")] == [good.id]


def test_a_drained_task_leaves_its_standby():
    site = checked_site()
    [old] = site.running("web")
    site.set_node(old.node_id.removeprefix("node-"), availability="drain")
    site.start(new := site.newest())
    release_stop_first(site, "app:1")
    assert [task.id for task in site.running("web")] == [new.id]


def test_a_rebalance_has_a_standby_task_only_until_it_ends():
    site = checked_site(replicas=0, Order="stop-first")
    site.set_node("b", availability="pause")
    site.replicas = 2
    site.release("app:1")
    for task in site.live("web"):
        site.start(task)
    site.set_node("b", availability="active")
    site.submit(planner.as_command(planner.plan_all(site.state)))
    site.start(site.newest())
    assert len(site.running("web")) == 3
    site.replicas = 3
    site.release("app:1")
    assert site.service.rebalance.state == "cancelled"
    running = [task for task in site.live("web") if task.status.state is TaskState.RUNNING]
    assert sorted(task.slot for task in running) == [1, 2]
