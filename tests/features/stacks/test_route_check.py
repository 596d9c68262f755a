"""A release is judged by its stack's routes, whichever service it changes."""

import pytest

from swarmpy.features.stacks.plan.route_check.judge import ReleaseJudge
from swarmpy.model import commands as c
from swarmpy.model.labels import BUILT_LABEL, ROUTES_LABEL
from swarmpy.plan.agent.tasks import readiness
from swarmpy.plan.orchestrator.update_failures import failure_action
from swarmpy.state import serialization
from tests.features.stacks.harness import service
from tests.features.stacks.site_harness import ROUTE, Site, action, app, db, duration, front, member
from tests.sim.selection import combinations


@pytest.mark.parametrize("atomic", [False, True])
@pytest.mark.parametrize("rate", [0, 10])
def test_errors_fail_the_release_and_roll_the_service_back(atomic, rate):
    site = Site(rate=rate)
    release = site.release(app(500), atomic=atomic)
    assert (release.state, release.failed) == ("failed", ("app",))
    assert "rolled back because GET shop.test/ got status 500 for 10 s" in release.reason
    assert site.tags("app") == {"1"}
    assert serialization.load(serialization.save(site.state)).releases == site.state.releases
    assert site.release(app(2)).state == "succeeded"
    assert site.state.releases[release.id].state == "failed"


def test_a_good_release_takes_its_monitor_period():
    release = Site(rate=10).release(app(2))
    assert (release.state, release.route_check.state) == ("succeeded", "passed")
    assert duration(release) <= 7


def test_requests_fail_a_release_that_passes_the_probe():
    site = Site(rate=10)
    assert "requests failed" in site.release(app("writes")).reason
    assert site.tags("app") == {"1"}


@pytest.mark.parametrize("broken", [0.02, 0.3])
def test_a_broken_url_on_a_busy_site_fails_no_good_release(broken):
    site = Site(rate=100, broken=broken)
    assert [site.release(app(tag)).state for tag in (2, "502x20", 3)] == ["succeeded"] * 3


@pytest.mark.parametrize(
    "changed",
    [app("502x290"), app("000x30"), app("500x8"), app("500x25", {readiness.LABEL: "30s"}), db("500x50")],
    ids=["not ready", "no answer", "errors", "label", "database"],
)
def test_a_slow_start_gets_time_although_requests_fail(changed):
    assert Site(rate=10).release(changed).state == "succeeded"


def test_a_long_allowance_is_not_used_up_once_the_site_is_as_before():
    site = Site(rate=100, broken=0.02)
    site.tick(30)
    release = site.release(app("500x20", {readiness.LABEL: "10m"}))
    assert release.state == "succeeded"
    assert duration(release) < 60


def test_errors_during_a_database_start_stay_suspected_until_they_count():
    site = Site(rate=10)
    site.tick(30)
    site.start(app("writes"), db(2))
    site.tick(15)
    for _ in range(40):
        site.tick()
        assert site.latest.awaits_verdict
        assert "requests failed" in site.latest.route_check.reason
    assert site.finish().state == "failed"


def test_a_start_that_never_ends_fails():
    assert "status 502 for 300 s" in Site().release(app(502)).reason


@pytest.mark.parametrize(("route", "state"), [(ROUTE, "succeeded"), (f"{ROUTE},health=/up", "failed")])
def test_only_a_health_path_must_not_turn_into_404(route, state):
    assert Site(front(route=route)).release(app(404)).state == state


def test_a_site_that_was_down_fails_no_release():
    site = Site(db(500))
    site.rate = 20
    assert site.release(app(2)).state == "succeeded"


@pytest.mark.parametrize(("name", "state"), [("pause", "paused"), ("continue", "completed")])
def test_an_explicit_action_applies_and_repeating_the_release_is_no_success(name, state):
    site = Site()
    assert site.release(app(500, **action(name))).state == "failed"
    assert (site.tags("app"), site.update_of("app").state) == ({"500"}, state)
    assert site.release().state == "failed"
    assert site.release(app(501, **action(name))).state == "failed"
    assert site.release(app(2)).state == "succeeded"


@pytest.mark.parametrize("atomic", [False, True])
def test_errors_that_outlast_a_rollback_are_not_held_against_the_next_release(atomic):
    site = Site(rate=20)
    site.start(app(2), atomic=atomic)
    site.broken = 0.5
    assert site.finish().state == "failed"
    site.tick(60)
    assert site.release(app(2), atomic=atomic).state == "succeeded"


@pytest.mark.parametrize(
    ("atomic", "first", "pause"), combinations([False, True], [(500, 10), (500, 30), ("writes", 0)])
)
def test_a_failed_releases_requests_excuse_no_later_one(atomic, pause, first):
    site = Site(rate=10)
    for tag in (first, "writes", "writes"):
        assert site.release(app(tag), atomic=atomic).state == "failed"
        site.tick(pause)
    assert site.release(app(2), atomic=atomic).state == "succeeded"
    assert site.release(app("writes"), atomic=atomic).state == "failed"


def test_a_rollback_skips_the_version_that_was_paused():
    site = Site()
    site.release(app(500, **action("pause")))
    site.release(app(501))
    assert site.tags("app") == {"1"}


def test_a_crash_rolls_back_only_what_is_behind_the_route():
    site = Site(member("worker", 1))
    site.release(app("crash"), member("worker", "crash"))
    assert site.tags("app") == {"1"}
    assert site.update_of("worker").state == "paused"


def test_the_site_is_repaired_after_another_service_has_failed_the_release():
    site = Site(member("worker", 1))
    assert site.release(app(500), member("worker", "crash")).failed == ("worker",)
    assert site.tags("app") == {"1"}


def test_a_service_that_is_not_declared_counts_too():
    site = Site(front(after=""))
    assert site.release(app("500x40")).state == "succeeded"
    assert site.release(app(500)).state == "failed"
    assert site.update_of("app").state == "paused"


def test_errors_count_once_a_job_has_completed():
    release = Site().release(member("migrate", 500, Mode={"ReplicatedJob": {}}))
    assert release.reason.startswith("GET shop.test/ got status 500")
    assert duration(release) >= 30


@pytest.mark.parametrize(("atomic", "fields"), combinations([False, True], [{}, action("rollback")]))
@pytest.mark.parametrize(
    "others",
    [(), (db("500.1"),), (member("backup", 1, volume="data"),)],
    ids=["major version", "minor version", "shared"],
)
def test_the_older_image_of_a_database_is_never_started(atomic, fields, others):
    site = Site(*others)
    release = site.release(db(500, **fields), atomic=atomic)
    assert release == site.latest
    assert "volume data" in release.reason
    lacks_checkpoint = bool(site.state.service_named("backup"))
    command = "service update --image postgres:1 db" if lacks_checkpoint else "stack rollback --to 1 s"
    assert f"'swarmpy {command}'" in release.reason
    assert (site.tags("db"), site.update_of("db").state) == ({"500"}, "paused")
    assert site.release(member("worker", "crash"), atomic=True).state == "failed"
    assert site.tags("db") == {"500"}


@pytest.mark.parametrize("labels", [{}, {BUILT_LABEL: "id"}], ids=["pulled", "built"])
@pytest.mark.parametrize("replicas", [1, 2])
def test_a_major_version_that_has_run_is_not_rolled_back_without_its_data(labels, replicas):
    def database(tag):
        mount = {"Type": "volume", "Source": "rows", "Target": "/data"}
        image = {"Image": f"postgres:{tag}"}
        return service("other", container=image, labels=labels, mounts=[mount], replicas=replicas)

    site = Site(database("16"))
    site.start(database("17-crash"))
    site.seconds_until(lambda: site.update_of("other"))
    # Clients send this default back.
    assert failure_action(site.state, site.state.service_named("other")) == "pause"
    site.seconds_until(lambda: site.update_of("other").state != "updating")
    assert site.update_of("other").state == "paused"


def test_a_built_database_with_routes_and_replicas_keeps_its_new_major_version():
    def database(tag):
        labels = {BUILT_LABEL: "id", ROUTES_LABEL: "db.test,port=80,tls=off"}
        mount = {"Type": "volume", "Source": "rows", "Target": "/data"}
        image = {"Image": f"influxdb:{tag}"}
        return service("other", container=image, labels=labels, mounts=[mount], replicas=2)

    site = Site(database("1"))
    site.start(database("2-crash"))
    site.seconds_until(lambda: site.update_of("other") and site.update_of("other").state != "updating")
    assert site.update_of("other").state == "paused"
    assert "'swarmpy service update --image influxdb:1 other'" in site.update_of("other").message


def test_the_rest_is_rolled_back_and_the_paused_database_does_not_block_the_fix():
    site = Site()
    assert "leaves out db" in site.release(app(500), db(2), atomic=True).reason
    assert (site.tags("app"), site.tags("db"), site.latest.state) == ({"1"}, {"2"}, "succeeded")
    assert site.release(app(2), atomic=True).state == "succeeded"
    assert (site.tags("app"), site.tags("db")) == ({"2"}, {"2"})


@pytest.mark.parametrize(("atomic", "tag"), [(False, "500"), (True, "1")])
def test_a_built_writer_is_treated_as_a_routed_one(atomic, tag):
    site = Site(app(1, volume="uploads"))
    assert site.release(app(500, volume="uploads"), atomic=atomic).state == "failed"
    assert site.tags("app") == {tag}


@pytest.mark.parametrize(
    ("is_built", "read_only", "tag"),
    [(True, False, "1"), (True, True, "1"), (False, False, "1"), (False, True, "500")],
)
def test_files_that_the_routed_service_serves_prevent_no_rollback(is_built, read_only, tag):
    labels = {BUILT_LABEL: "id"} if is_built else {}
    site = Site(front(volume="static", read_only=read_only), member("app", 1, labels, "static"))
    assert site.release(member("app", 500, labels, "static")).state == "failed"
    assert site.tags("app") == {tag}


def test_stopping_the_application_on_purpose_is_no_failure():
    assert Site().release(app(1, replicas=0)).state == "succeeded"


@pytest.mark.parametrize("seconds", [1, 6, 9])
def test_a_new_leader_comes_to_the_same_verdict(seconds):
    site = Site()
    site.start(app(500))
    site.tick(seconds)
    site.judge = ReleaseJudge()
    site.is_observable = False
    site.tick(20)
    site.is_observable = True
    assert site.finish().state == "failed"


def test_nodes_that_do_not_answer_fail_nothing():
    site = Site()
    site.start(app(2))
    site.is_observable = False
    assert site.finish().state == "succeeded"


def test_a_verdict_on_a_superseded_release_changes_nothing():
    site = Site()
    site.start(app(500))
    site.tick(3)
    late = c.JudgeRelease(id=site.latest.id, state="failed", reason="errors", service="front")
    site.start(app(2))
    site.submit(late)
    assert site.finish().state == "succeeded"


def test_a_routed_service_that_changes_alone_has_its_own_judge():
    assert Site().release(front(2)).route_check is None
