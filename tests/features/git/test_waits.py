"""A commit that waits says why, and the advice that it gives lets it go ahead."""

import zlib

from swarmpy.features.git.plan import status, waits
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.model import commands as c
from swarmpy.model.labels import dependencies
from swarmpy.model.lifecycle import TaskState
from tests.features.git.plan_harness import Harness
from tests.features.stacks.harness import service
from tests.features.stacks.release_harness import JOB, Releases, app

AFTER_JOB = {dependencies.LABEL: "migrate:completed"}


def migrating(version):
    return service("migrate", container={"Image": f"app:{version}"}, Mode=JOB), app(version, labels=AFTER_JOB)


def images(h):
    return {task.view.container.image for task in h.running(h.state.service_named("web").id)}


def test_removing_a_hung_job_lets_the_fix_through_and_never_starts_its_release():
    h = Releases()
    h.deploy(app(1))
    h.deploy(*migrating(2), atomic=True)
    assert "'swarmpy service rm migrate'" in waits.for_release(h.now, h.state, "s")
    assert "migrate: 0/1 completed; it is running on" in waits.unfinished(h.now, h.state, h.releases[-1])
    assert not waits.for_release(h.now + waits.RELEASE_WAIT, h.state, "s")
    h.submit(c.RemoveService(service=h.state.service_named("migrate").id))
    assert not waits.for_release(h.now, h.state, "s")
    h.settle()
    h.deploy(*migrating(3), atomic=True)
    assert images(h) == {"app:1"}
    h.report(h.running(h.state.service_named("migrate").id)[0], TaskState.COMPLETE)
    h.settle()
    assert (images(h), h.releases[-1].state) == ({"app:3"}, "succeeded")


def test_only_a_release_that_could_be_rolled_back_is_awaited():
    h = Releases()
    h.start(h.steps(stacks.Stack("s", services=(app(1),))), source="deploy", atomic=True)
    assert not waits.for_release(h.now, h.state, "s")
    h.settle()
    h.start(h.steps(stacks.Stack("s", services=(app(2, constraints=["node.labels.a==b"]),))), atomic=True)
    assert "web: 0/2 up to date; waiting for a node" in waits.for_release(h.now, h.state, "s")


def test_a_wait_is_shown_until_a_try_comes_further():
    h = Harness()
    h.poll("a")
    h.end("", reason="no worker is ready", log=zlib.compress(b"Fetching\n"))
    build = status.last_build(h.state, "shop")
    assert status.outcome(h.state, h.state.follows["shop"]) == "waiting"
    assert status.earlier_wait(build, build.log) == "no worker is ready"
    assert not status.earlier_wait(build, zlib.compress(b"Fetching\nBuilding\n"))
