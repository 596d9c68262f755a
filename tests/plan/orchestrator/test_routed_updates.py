"""Updates of a routed service: what its tasks must answer, standby tasks, and the default failure action."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import UpdateCluster
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Release, ReleaseData, Repository, SnapshotSettings
from swarmpy.model.route_probes import ANSWER, OPTIONAL, PASS, PREFER_PASS, SUCCEED
from swarmpy.model.specs import service_view
from swarmpy.model.specs.defaults import service_with_defaults
from swarmpy.plan.diagnostics.drain_progress import departures
from swarmpy.plan.http_routes import outages
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.orchestrator.update_failures import fail_update, return_advice
from swarmpy.plan.releases import specs
from swarmpy.state.changes import Put
from tests.plan.orchestrator.routed_site import BIND, ROUTE, VOLUME, Site

HEALTH = f"{ROUTE},health=/up"


@pytest.mark.parametrize(("answer", "demand"), [(200, PASS), (404, PASS), (500, ANSWER), (0, OPTIONAL)])
def test_a_new_version_must_answer_as_well_as_the_old_one(answer, demand):
    site = Site(answer)
    site.release("app:2")
    assert site.demand() == demand


@pytest.mark.parametrize(
    ("before", "answer", "demand"),
    [(HEALTH, 200, SUCCEED), (HEALTH, 302, SUCCEED), (HEALTH, 401, PASS), (ROUTE, 200, PASS)],
)
def test_a_health_path_must_succeed_if_it_did(before, answer, demand):
    site = Site(answer, routes=before)
    site.routes = HEALTH
    site.release("app:2")
    assert site.demand() == demand


def test_a_failed_update_does_not_lower_the_demand_on_a_health_path():
    site = Site(routes=HEALTH, Order="stop-first", FailureAction="pause")
    site.release("app:2")
    site.stop_old()
    for _ in range(8):
        site.crash(site.newest())
        site.advance(10)
    assert (site.service.update.state, site.demand()) == ("paused", SUCCEED)
    site.release("app:3")
    assert site.demand() == SUCCEED


def test_a_first_task_must_answer():
    site = Site(replicas=0)
    site.replicas = 1
    site.release("app:1")
    assert site.demand() == ANSWER


@pytest.mark.parametrize("cause", ["crash", "reboot", "drain", "scale"])
def test_an_unchanged_spec_never_has_to_pass(cause):
    site = Site()
    site.release("app:2")
    site.start(site.newest())
    site.advance(6)
    site.stop_old()
    node = site.newest().node_id.removeprefix("node-")
    if cause == "crash":
        site.crash(site.newest())
    elif cause == "reboot":
        site.set_node(node, state=NodeState.DOWN)
    elif cause == "drain":
        site.set_node(node, availability="drain")
    else:
        site.replicas = 2
        site.release("app:2")
    assert site.demand() == PREFER_PASS


def test_the_old_task_stays_on_standby_for_the_monitor_period():
    site = Site()
    site.release("app:2")
    site.start(site.newest())
    site.advance(4.9)
    assert (site.images(), site.serving()) == (["app:1", "app:2"], ["app:2"])
    assert compute_progress(site.state, site.service).running == 1
    site.advance(0.1)
    assert (site.images(), site.service.update.state) == (["app:2"], "completed")


@pytest.mark.parametrize("action", ["", "pause", "rollback"])
@pytest.mark.parametrize("failure", ["crash", "errors"])
def test_a_version_that_fails_after_it_has_started_costs_no_good_task(action, failure):
    site = Site(FailureAction=action)
    [good] = site.running("web")
    site.release("app:2")
    site.start(site.newest())
    site.advance(3)
    if failure == "crash":
        site.crash(site.newest())
    else:
        site.put(*fail_update(site.now, site.state, site.service, "because of errors").changes)
    site.advance(0)
    site.advance(60)
    assert [task.id for task in site.live("web")] == [good.id]
    assert site.serving() == ["app:1"]
    assert site.service.update.state == ("paused" if action == "pause" else "rollback_completed")


def test_the_standby_task_serves_when_the_new_ones_node_is_lost():
    site = Site()
    site.release("app:2")
    site.start(new := site.newest())
    site.set_node(new.node_id.removeprefix("node-"), state=NodeState.DISCONNECTED)
    assert site.serving() == ["app:1"]


@pytest.mark.parametrize("started", [False, True])
def test_two_bad_versions_in_a_row_roll_back_to_the_good_one(started):
    site = Site()
    site.release("app:2")
    if started:
        site.start(site.newest())
    site.release("app:3")
    site.crash(site.newest())
    site.advance(0)
    site.advance(60)
    assert site.service.view.task_template.container.image == "app:1"
    assert site.serving() == ["app:1"]


@pytest.mark.parametrize("settings", [{"routes": "", "Order": "start-first"}, {"FailureAction": "continue"}])
def test_without_a_route_or_with_continue_the_old_task_stops_at_once(settings):
    site = Site(**settings)
    site.release("app:2")
    site.start(site.newest())
    assert site.images() == ["app:2"]


def test_a_service_without_a_route_still_pauses():
    site = Site(routes="", Order="start-first")
    site.release("app:2")
    site.crash(site.newest())
    assert site.service.update.state == "paused"


@pytest.mark.parametrize(("mount", "affinity"), [(VOLUME, "auto"), (VOLUME, ""), (BIND, "auto")])
def test_a_new_image_that_has_run_on_the_only_copy_of_the_data_is_not_rolled_back(mount, affinity):
    site = Site(mount=mount, affinity=affinity)
    site.release("app:2")
    site.stop_old()
    assert site.demand() == PASS
    site.crash(site.newest())
    assert site.service.update.state == "paused"
    assert f"{mount['Source']}: if the previous" in site.service.update.message
    assert site.service.update.message.endswith("run 'swarmpy service rollback web'")
    assert site.demand() == PREFER_PASS, "nothing else serves, so the pages that work are better than none"


@pytest.mark.parametrize("case", ["same image", "never ran", "explicit"])
def test_a_single_writer_rolls_back_if_nothing_was_migrated_or_the_user_said_so(case):
    site = Site(mount=VOLUME, affinity="auto", FailureAction="rollback" if case == "explicit" else "")
    site.release("app:1" if case == "same image" else "app:2", Env=["A=1"])
    site.stop_old()
    site.report(site.newest(), TaskState.REJECTED if case == "never ran" else TaskState.FAILED, "error")
    assert site.service.update.state == "rollback_started"


@pytest.mark.parametrize(("mount", "shown"), [(None, "rollback"), (VOLUME, "pause")])
def test_inspect_shows_a_failure_action_that_is_safe_to_send_back(mount, shown):
    spec = service_with_defaults(json.loads(Site(mount=mount).service.spec))
    assert (spec["UpdateConfig"]["FailureAction"], spec["RollbackConfig"]["FailureAction"]) == (
        shown,
        "pause",
    )


def test_a_route_with_the_wrong_port_is_rolled_back_and_never_used():
    site = Site()
    site.routes = "shop.test,port=81"
    site.release("app:1")
    assert site.ports() == {"shop.test": [80]}
    site.crash(site.newest())
    site.advance(0)
    assert (site.ports(), site.service.view.routes[0].port) == ({"shop.test": [80]}, 80)


def test_a_rolled_back_task_keeps_its_port_until_it_is_replaced():
    site = Site(replicas=2)
    site.routes = "shop.test,port=81"
    site.release("app:2")
    site.advance(1)
    site.start(site.newest())
    site.advance(6)
    site.crash(site.newest())
    site.advance(0)
    assert site.ports() == {"shop.test": [80, 81]}


@pytest.mark.parametrize("started", [False, True])
def test_scaling_down_during_an_update_keeps_the_last_good_task(started):
    site = Site()
    site.replicas = 2
    site.release("app:2")
    if started:
        site.start(next(task for task in site.live("web") if task.slot == 2))
    site.replicas = 1
    site.release("app:2")
    assert site.images() == ["app:1"]


def drain(site):
    [old] = site.running("web")
    site.set_node(old.node_id.removeprefix("node-"), availability="drain")
    return old


@pytest.mark.parametrize("paused", [False, True])
def test_a_drained_task_stays_on_standby_too(paused):
    site = Site(FailureAction="pause")
    if paused:
        site.release("app:2")
        site.crash(site.newest())
    old = drain(site)
    site.start(new := site.newest())
    site.advance(4)
    assert {task.id for task in site.running("web")} == {old.id, new.id}
    site.advance(1)
    assert [task.id for task in site.running("web")] == [new.id]


def test_a_replacement_that_dies_after_its_start_leaves_the_drained_task_serving():
    site = Site()
    old = drain(site)
    site.start(site.newest())
    site.advance(2)
    site.crash(site.newest())
    site.advance(20)
    assert [task.id for task in site.live("web")] == [old.id]
    [departure] = departures(site.state, site.state.nodes[old.node_id], site.now)
    assert "its replacement failed" in departure.error
    site.advance(15)
    assert len(site.live("web")) == 2


def test_scaling_during_an_update_does_not_end_its_checks():
    site = Site()
    site.release("app:2")
    first = site.newest()
    site.replicas = 3
    site.release("app:2")
    assert site.demand() == PASS
    site.crash(first)
    assert site.service.update.state == "rollback_started"


def test_a_task_that_an_update_has_given_up_on_moves_with_its_own_spec():
    site = Site(FailureAction="continue")
    template = {"ContainerSpec": {"Image": "app:2"}, "RestartPolicy": {"Condition": "none"}}
    site.deploy("web", ROUTE, template=template, **site.config)
    site.crash(site.newest())
    site.advance(60)
    assert site.service.update.state == "completed"
    old = drain(site)
    site.advance(1)
    site.start(site.newest())
    assert (site.images(), site.running("web")[0].id != old.id) == (["app:1"], True)


def fail_a_release(site, image, failure):
    """Pause an update of a single writer, and let its task restart until the slot's history has turned over."""
    site.release(image)
    site.stop_old()
    if failure == "dies after passing":
        site.start(site.newest())
        site.advance(1)
    site.crash(site.newest())
    assert site.service.update.state == "paused"
    for _ in range(12):
        site.advance(400)
        if failure == "errors":
            site.start(site.newest(), 500)
            site.advance(60)
        site.crash(site.newest())
    site.advance(400)
    if failure == "errors":
        site.start(site.newest(), 500)
        site.advance(60)


def single_writer(history_limit=5):
    site = Site(mount=VOLUME, affinity="auto")
    spec = json.dumps({"Orchestration": {"TaskHistoryRetentionLimit": history_limit}})
    site.submit(UpdateCluster(version=site.state.cluster.version, spec=spec))
    return site


FAILURES = ["crash", "errors", "dies after passing"]


@pytest.mark.parametrize("history_limit", [0, 1, 5])
@pytest.mark.parametrize("failures", [[], *([one] for one in FAILURES), FAILURES], ids=str)
def test_failed_releases_change_neither_the_demand_nor_the_rollbacks_target(failures, history_limit):
    site = single_writer(history_limit)
    for number, failure in enumerate(failures, 2):
        fail_a_release(site, f"app:{number}", failure)
    site.release("app:9")
    site.stop_old()
    assert site.demand() == PASS
    site.crash(site.newest())
    assert site.service.update.state == "paused"
    assert service_view(site.service.previous_spec).task_template.container.image == "app:1"
    assert len(site.tasks()) <= history_limit + 6, "only a few tasks are kept beyond the limit"


def test_a_version_that_was_resumed_after_its_pause_is_the_rollbacks_target():
    site = single_writer()
    fail_a_release(site, "app:2", "crash")
    site.start(site.newest())
    site.release("app:2")
    site.release("app:3")
    assert service_view(site.service.previous_spec).task_template.container.image == "app:2"


def test_a_version_that_served_without_being_probed_ends_the_demand():
    site = Site()
    site.release("app:2")
    site.start(site.newest(), 0)
    site.advance(6)
    site.stop_old()
    site.release("app:3")
    assert site.demand() == PREFER_PASS


@pytest.mark.parametrize("history_limit", [0, 5])
def test_no_rollback_skips_a_failed_release_that_may_have_migrated_the_data(history_limit):
    site = single_writer(history_limit)
    fail_a_release(site, "app:2", "crash")
    site.release("app:typo")
    site.report(site.newest(), TaskState.REJECTED, "no such image")
    assert site.service.update.state == "paused"
    assert "may have migrated" in site.service.update.message


@pytest.mark.parametrize("change", ["none", "it passes now", "health path"])
def test_repeating_a_paused_release_does_not_make_it_good(change):
    site = single_writer()
    fail_a_release(site, "app:2", "errors")
    if change == "it passes now":
        task = site.newest()
        site.put(Put(replace(task, status=replace(task.status, answers=(("shop.test", 200),)))))
    elif change == "health path":
        site.routes += ",health=/up"
    site.release("app:2")
    assert (site.service.update and site.service.update.state) == ("paused" if change == "none" else None)


def test_the_last_good_task_is_kept_as_the_baseline_until_an_update_completes():
    site = single_writer(history_limit=1)
    [good] = site.running("web")
    fail_a_release(site, "app:2", "errors")
    site.release("app:3")
    site.stop_old()
    site.start(site.newest())
    site.advance(1)
    assert good.id in site.state.tasks
    site.advance(60)
    assert (site.service.update.state, len(site.tasks())) == ("completed", 1)


@pytest.mark.parametrize(
    ("fields", "is_named"),
    [({}, True), ({"snapshot": ""}, False), ({"lacks_data": True}, False), ({"changed": ("other",)}, False)],
)
def test_a_paused_update_names_the_snapshot_that_undoes_its_release(fields, is_named):
    site = Site(mount=BIND, affinity="auto")
    site.release("app:2")
    site.stop_old()
    raw = json.loads(site.service.spec)
    raw["Labels"][NAMESPACE_LABEL] = "shop"
    settings = SnapshotSettings(repository=Repository(location="built-in", password="p"))
    kept = specs.of_service(site.state, site.service)
    release = Release(id="r2", stack="shop", number=2, changed=("web",), snapshot="abc")
    site.put(
        Put(replace(site.service, spec=json.dumps(raw))),
        Put(replace(site.state.cluster, snapshots=settings)),
        Put(Release(id="r1", stack="shop", number=1, state="succeeded", specs=(kept.id,))),
        Put(kept),
        Put(replace(release, **fields)),
    )
    site.crash(site.newest())
    for text in (site.service.update.message, outages._advice(site.state, site.service)):
        assert ("otherwise run 'swarmpy stack rollback --data --at abc shop'" in text) is is_named


@pytest.mark.parametrize(
    ("between", "is_named"),
    [
        ({"source": "rollback"}, False),
        ({"snapshot": ""}, False),
        ({"snapshot": "def"}, True),
        ({"source": "rollback", "data": ReleaseData(volumes=(), phase="done")}, True),
    ],
    ids=["code rollback", "settings", "good code", "return"],
)
def test_a_snapshot_that_may_have_an_earlier_failures_damage_is_not_advised(between, is_named):
    site = Site(mount=BIND, affinity="auto")
    raw = json.loads(site.service.spec)
    raw["Labels"][NAMESPACE_LABEL] = "shop"
    settings = SnapshotSettings(repository=Repository(location="built-in", password="p"))
    site.put(
        Put(replace(site.service, spec=json.dumps(raw))),
        Put(replace(site.state.cluster, snapshots=settings)),
        Put(Release(id="r2", stack="shop", number=2, state="failed", snapshot="before")),
        Put(Release(id="r3", stack="shop", number=3, state="succeeded", **between)),
        Put(Release(id="r4", stack="shop", number=4, changed=("web",), snapshot="abc")),
    )
    assert ("--at abc" in return_advice(site.state, site.service)) is is_named
