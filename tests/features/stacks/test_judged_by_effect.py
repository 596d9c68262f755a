"""A release is judged by what it did: not by a stopping worker or a failing node, and however it was sent."""

import pytest

from swarmpy.features.git.plan import waits
from swarmpy.model.conditions import MEMORY_PRESSURE, Condition
from swarmpy.model.labels import BUILT_LABEL, ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.network.paths import BrokenPath
from swarmpy.model.specs import SECOND
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.diagnostics import release_outcome
from swarmpy.plan.releases import history
from tests.features.stacks.site_harness import ROUTE, Site, action, app, db, duration, front, member
from tests.sim.selection import combinations

LISTENERS = {"app": 1, "db": 1, "worker": 0}
JOB = {"ReplicatedJob": {}}


def worker(tag, **fields):
    return member("worker", tag, {BUILT_LABEL: "id"}, grace=300, **fields)


def tasks(site, name):
    """Return the tags of the service's containers that run, wanted or not."""
    found = site.state.tasks_of(site.state.service_named(name).id)
    return [
        one.view.container.image.partition(":")[2] for one in found if one.status.state is TaskState.RUNNING
    ]


def progress(site):
    return " ".join(
        one.text for one in release_outcome.judge_services(site.now, site.state, site.latest).values()
    )


# ------------------------------------------------------------ a worker that finishes its work


@pytest.mark.parametrize(
    "shape",
    [
        [],
        [front(after="app,worker")],
        [member("front", 1, {ROUTES_LABEL: ROUTE, dependencies.LABEL: "app,worker"})],
        [member("beat", 1, {dependencies.LABEL: "worker"})],
        [app(1, volume="media"), worker("busy", volume="media")],
    ],
    ids=["undeclared", "declared", "start condition", "dependent", "shared volume"],
)
def test_a_stopping_worker_delays_neither_the_rollback_nor_the_fix(shape):
    site = Site(worker("busy"), *shape, listeners=LISTENERS)
    volume = "media" if len(shape) == 2 else ""
    beat = [member("beat", 2, {dependencies.LABEL: "worker"})] if site.state.service_named("beat") else []
    site.start(app(500, volume=volume), worker(2, volume=volume), *beat, atomic=True)
    site.seconds_until(lambda: site.tags("app") == {"500"})
    assert site.seconds_until(lambda: site.tags("app") == {"1"}) < 40
    assert site.seconds_until(lambda: not waits.for_release(site.now, site.state, "s")) < 40
    site.start(app(2, volume=volume), worker(3, volume=volume), atomic=True)
    assert site.seconds_until(lambda: site.tags("app") == {"2"}) < 10
    assert tasks(site, "worker") == ["busy"], "it keeps its grace period, and its replacement waits"
    assert site.finish().state == "succeeded"
    assert tasks(site, "worker") == ["3"]


def test_a_start_condition_does_not_wait_for_a_worker_to_stop_but_a_job_does():
    def dependents(tag):
        labels = {dependencies.LABEL: "worker"}
        return member("beat", tag, labels), member("seed", tag, labels, Mode=JOB)

    site = Site(worker("busy"), *dependents(1))
    site.start(worker(2), *dependents(2))
    site.tick(10)
    assert site.tags("beat") == {"2"}
    assert site.state.service_named("seed").held


def test_the_commit_that_only_waited_for_a_worker_is_the_next_ones_fallback():
    site = Site(worker("busy"))
    site.start(app(2), worker(2), atomic=True)
    assert 30 <= site.seconds_until(lambda: not waits.for_release(site.now, site.state, "s")) < 35
    assert site.release(app(500), atomic=True).state == "failed"
    assert site.tags("app") == {"2"}


def test_a_commit_still_waits_for_a_migration():
    site = Site(worker("busy"))
    site.start(worker(2), atomic=True)
    site.tick(40)
    site.start(member("migrate", 1, Mode=JOB), atomic=True)
    site.tick(5)
    assert "still runs the job migrate" in waits.for_release(site.now, site.state, "s")


@pytest.mark.parametrize(
    ("old", "new", "after"),
    [
        (db("busy", grace=200), db(2), "app"),
        (db("busy", grace=200), db(2), ""),
        (app("busy", grace=200), app(2), "app"),
    ],
    ids=["database", "undeclared database", "application"],
)
def test_a_slow_stop_of_what_the_site_needs_fails_no_release(old, new, after):
    site = Site(front(after=after), old, rate=10, listeners=LISTENERS)
    site.start(new, atomic=True)
    site.outage = 500
    site.tick(190)
    assert waits.for_release(site.now, site.state, "s")
    site.tick(10)
    site.outage = 0
    assert site.finish().state == "succeeded"


# ------------------------------------------------------------ an application that listens, but does not answer


@pytest.mark.parametrize("rate", [0, 10])
@pytest.mark.parametrize("others", [(), (worker(2),), (front(2),)], ids=["alone", "worker", "front"])
def test_an_application_that_drops_every_request_gets_90_seconds(rate, others):
    site = Site(worker(1), rate=rate, listeners=LISTENERS)
    release = site.release(app(502), *others)
    assert "status 502 for 90 s" in release.reason
    assert duration(release) < 110
    assert site.tags("app") == {"1"}


def test_it_gets_four_times_what_an_earlier_version_needed():
    site = Site(listeners=LISTENERS)
    for tag in ("502x51", 2):
        assert site.release(app(tag)).state == "succeeded"
    assert site.release(app("502x150")).state == "succeeded"
    assert "for 300 s" in site.release(app(502)).reason


def test_a_slow_first_deployment_counts_as_an_earlier_version():
    site = Site(app(1, UpdateConfig={"Monitor": 50 * SECOND}), listeners=LISTENERS)
    assert site.release(app("502x150")).state == "succeeded"


@pytest.mark.parametrize(
    ("changed", "listeners"),
    [
        ([app("502x390", {readiness.LABEL: "400s"})], LISTENERS),
        ([app("502x200"), db(2)], LISTENERS),
        ([app("502x200")], {}),
        ([app("502x105"), member("migrate", 1, Mode=JOB)], LISTENERS),
    ],
    ids=["label", "database", "not seen to listen", "job"],
)
def test_a_migration_is_not_interrupted(changed, listeners):
    assert Site(listeners=listeners).release(*changed).state == "succeeded"


# ------------------------------------------------------------ faults


def spread(rate):
    """Return a site with the database on w1, and the rest on m1."""
    here = {"constraints": ["node.hostname==m1"]}
    site = Site(front(**here), app(1, **here), db(1, constraints=["node.hostname==w1"]), rate=rate)
    site.tick(30)
    return site, here


FAULTS = {
    "node w1 reports a problem (disk / hangs)": {"problem": "disk / hangs"},
    "the network path between w1 and m1": {"broken_paths": (BrokenPath("node-m1", peer_answers=True),)},
}


@pytest.mark.parametrize(("rate", "fault"), combinations([0, 10], FAULTS))
@pytest.mark.parametrize(("tag", "outcome"), [(2, "succeeded"), (500, "failed")])
def test_a_release_waits_for_the_end_of_a_fault_and_is_judged_then(rate, fault, tag, outcome):
    site, here = spread(rate)
    site.start(app(tag, **here), atomic=True)
    site.tick(2)
    site.set_node("w1", about=FAULTS[fault])
    site.outage = 500
    site.tick(150)
    assert fault in progress(site)
    site.set_node("w1", about={"problem": "", "broken_paths": ()})
    site.tick(20)  # the database recovers
    site.outage = 0
    assert site.finish().state == outcome


def test_a_fault_excuses_for_five_minutes_and_only_where_there_are_errors():
    site, here = spread(10)
    site.set_node("w1", about={"problem": "disk / hangs"})
    assert duration(site.release(app(2, **here))) < 10
    release = site.release(app(500, **here))
    assert release.state == "failed"
    assert 300 < duration(release) < 320


@pytest.mark.parametrize(
    ("name", "about"), [("w1", {"conditions": (Condition(MEMORY_PRESSURE),)}), ("w2", {"problem": "disk"})]
)
def test_overload_and_uninvolved_nodes_excuse_nothing(name, about):
    site, here = spread(10)
    site.set_node(name, about=about)
    release = site.release(app(500, **here))
    assert release.state == "failed"
    assert duration(release) < 20


# ------------------------------------------------------------ ordinary requests


@pytest.mark.parametrize(
    ("tag", "outcome", "runs"), [(2, "succeeded", "2"), (500, "failed", "1"), ("writes", "failed", "1")]
)
def test_a_service_update_is_judged_like_a_deployment(tag, outcome, runs):
    site = Site(rate=10)
    site.tick(30)
    site.update(app(tag))
    assert (site.finish().state, site.tags("app")) == (outcome, {runs})


def test_no_task_is_replaced_before_the_routes_have_been_probed():
    site = Site()
    site.update(app(500))
    site.run_agents()
    site.advance(5)
    assert tasks(site, "app") == ["1"]
    site.advance(20)
    site.run_agents()
    assert site.tags("app") == {"500"}, "a leader that takes no baseline holds nothing up for long"


def test_the_requests_of_docker_stack_deploy_are_judged_together():
    site = Site(member("worker", 1))
    for spec in (front(2), member("worker", 2), app(500)):
        site.update(spec)
        site.tick(2)
    release = site.finish()
    assert (release.state, release.changed) == ("failed", ("app", "front", "worker"))
    assert (site.tags("app"), site.tags("worker")) == ({"1"}, {"2"})


def test_an_update_of_a_site_that_is_down_is_not_undone():
    site = Site(rate=10)
    site.outage = 500
    site.tick(20)
    site.update(app(2))
    assert (site.finish().state, site.tags("app")) == ("succeeded", {"2"})


def test_repeating_a_failed_update_is_no_success():
    site = Site()
    for pid, tag in enumerate((500, 501), 1):
        site.update(app(tag, **action("pause")), pid)
        assert site.finish().state == "failed"


def test_scaling_and_rollbacks_are_not_judged():
    site = Site()
    site.release(app(2))
    site.update(app(2), 1, rollback="previous")
    assert not history.judged(site.state)
    site.finish()
    site.update(app(1, replicas=2), 2)
    assert not history.judged(site.state)
