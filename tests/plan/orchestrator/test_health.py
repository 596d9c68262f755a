"""Tasks that fail their health check, with the leader's planners and nodes that act as the Engine's do."""

import json
import math
import random

import pytest
from msgspec.structs import replace

from swarmpy.cli.commands.service.waiting.stall import StallTimer
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model.commands import UpdateService
from swarmpy.model.labels import BUILT_LABEL, dependencies
from swarmpy.model.lifecycle import UNHEALTHY, TaskState
from swarmpy.model.objects import RouteFailure, RouteHealth
from swarmpy.model.status_text import slow_start_note
from swarmpy.plan.admission.tasks import apply_status
from swarmpy.plan.dependencies import conditions
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.diagnostics.unhealthy import hung_start
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.network.tables import serving_tasks
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.problems.services import assess
from swarmpy.state.changes import Put
from tests.plan.harness import SECOND, PlanHarness, make_node, spec, submit
from tests.sim.selection import combinations

INTERVAL, RETRIES = 5, 5
OUTPUT = f"{UNHEALTHY}: health check output: pw=hunter2"
VOLUME = {"Type": "volume", "Source": "data", "Target": "/data"}
ORDERS = ["start-first", "stop-first"]


def checked(name, replicas=1, *, order="stop-first", needs="", image="app:1", mounts=(), **template):
    check = {"Test": ["CMD", "check"], "Interval": INTERVAL * SECOND, "Retries": RETRIES}
    template["ContainerSpec"] = {"Image": image, "Healthcheck": check, "Mounts": list(mounts)}
    labels = {dependencies.ORDER_LABEL: needs} if needs else {}
    return spec(name, replicas, template=template, UpdateConfig={"Order": order}, Labels=labels)


class Site(PlanHarness):
    """Each container runs its check on a schedule of its own. Plans must not depend on the cache."""

    def __init__(self, history=5, **settings):
        nodes = (make_node(name, feature_level=FEATURE_LEVEL) for name in ("w1", "w2", "w3"))
        super().__init__(*nodes, history=history)
        self.configure(**{"health_grace": True, "volume_affinity": "auto"} | settings)
        self.broken = set()  # services whose check fails in any container
        self.deadlocked = set()  # tasks
        self.start_time = {}  # by service
        self.started = {}
        self.streak = {}
        self.ended = []
        self.second = 0

    def configure(self, **settings):
        self.put(Put(replace(self.state.cluster, feature_level=FEATURE_LEVEL, **settings)))

    def plan(self):
        expected = reconcile.plan(self.now, self.state)
        result = super().plan()
        assert result.changes == expected.changes
        self.planned = None if result.changes else self.state
        self.wake_at = result.wake_at or math.inf
        return result

    def deploy(self, text):
        key = self.create(text)
        self.run(20)
        return key

    def run(self, seconds, invariant=lambda: True):
        for _ in range(seconds):
            self.second += 1
            for task in list(self.state.tasks):
                if TaskState.ASSIGNED <= task.status.state <= TaskState.RUNNING:
                    self._node(task)
                elif task.status.state is TaskState.PENDING and not task.volumes_surveyed:
                    self.put(Put(replace(task, volumes_surveyed=True, binds_surveyed=True)))
            self.now += SECOND
            if self.state is not self.planned or self.now >= self.wake_at:
                self.plan()
            assert invariant(), f"after {self.second} s"

    def _node(self, task):
        assigned = build_assignment(task, self.state.services.get(task.service_id), self.state)
        if assigned.desired > TaskState.RUNNING:
            self._end(task, TaskState.SHUTDOWN)
        elif assigned.desired is TaskState.READY:
            self._set(task, state=TaskState.READY)
        elif task.id not in self.started:
            self.started[task.id] = self.second
            self._set(task, state=TaskState.STARTING)
        else:
            self._check(task)
            task = self.state.tasks[task.id]
            if self.streak.get(task.id, 0) >= RETRIES and not assigned.keeps_unhealthy:
                self._end(task, TaskState.FAILED, OUTPUT)
            elif self.streak.get(task.id, 0) >= RETRIES:
                self._set(task, unhealthy=True, err=OUTPUT)

    def _check(self, task):
        age = self.second - self.started[task.id]
        if (age + task.slot * 2) % INTERVAL:
            return
        fails = task.service_name in self.broken or task.id in self.deadlocked
        if fails or age < self.start_time.get(task.service_name, 0):
            self.streak[task.id] = self.streak.get(task.id, 0) + 1
        else:
            self.streak[task.id] = 0
            self._set(task, state=TaskState.RUNNING, unhealthy=False, err="")

    def _set(self, task, **fields):
        updated = apply_status(self.now, task, replace(task.status, **fields))
        if updated != task:
            self.put(Put(updated))

    def _end(self, task, state, err=""):
        if task.id in self.started:
            self.ended.append((task, self.second - self.started[task.id]))
        self._set(task, state=state, err=err, unhealthy=False)

    def crash(self, key):
        for task in self.running(key):
            self.report(task, TaskState.FAILED, "task: non-zero exit (137)")

    def deadlock(self, tasks):
        self.deadlocked |= {task.id for task in tasks}

    def fail_route(self, key):
        failure = RouteFailure(route="a.example", since=self.now, evidence="requests failed")
        self.put(Put(RouteHealth(id=key, failures=(failure,))))

    def serving(self, key):
        return set(serving_tasks(self.state, self.tasks(key)))

    def is_cured(self, key, replicas):
        return len(self.serving(key) - self.deadlocked) == len(self.live(key)) == replicas

    def status(self, key):
        return assess(self.now, self.state, self.state.services[key]).status

    def lifetimes(self):
        return [seconds for _, seconds in self.ended]


@pytest.mark.parametrize("mount", [VOLUME, {"Type": "bind", "Source": "/srv/db", "Target": "/data"}])
@pytest.mark.parametrize("affinity", ["auto", "preferred"])
def test_a_database_finishes_its_recovery(mount, affinity):
    site = Site(volume_affinity=affinity)
    db = site.deploy(checked("db", mounts=[mount]))
    site.start_time["db"] = 45
    site.crash(db)
    site.run(40, lambda: not site.serving(db))
    assert (site.status(db).label, "start_period" in site.status(db).detail) == ("Unhealthy", True)
    assert "'swarmpy service ps --no-trunc db' shows why" in site.status(db).detail
    site.run(25)
    assert (len(site.serving(db)), site.ended) == (1, [])


def test_a_database_finishes_its_first_start():
    site = Site()
    site.start_time["db"] = 60
    db = site.create(checked("db", mounts=[VOLUME]))
    site.run(70)
    assert (len(site.serving(db)), site.ended) == (1, [])


def test_an_upgraded_cluster_stops_unhealthy_tasks_as_before():
    site = Site(health_grace=False)
    db = site.deploy(checked("db", mounts=[VOLUME]))
    site.start_time["db"] = 45
    site.crash(db)
    site.run(120, lambda: not site.serving(db))
    assert len(site.ended) > 2
    assert not any(task.health or task.status.unhealthy for task in site.tasks())


def test_a_writer_that_hangs_in_its_start_is_stopped_after_30_minutes():
    site = Site()
    site.broken.add("db")
    site.create(checked("db", mounts=[VOLUME]))
    site.run(1850)
    assert [round(seconds / 60) for seconds in site.lifetimes()] == [30]


@pytest.mark.parametrize("history", [0, 5])
@pytest.mark.parametrize("replicas", [1, None])
def test_the_allowance_of_other_starts_doubles(history, replicas):
    site = Site(history)
    site.start_time["web"] = 80
    web = site.create(checked("web", replicas, Placement={"Constraints": ["node.hostname==w1"]}))
    site.run(200)
    first, second = site.lifetimes()
    assert (first <= INTERVAL * RETRIES + 1, abs(second - 2 * first) <= 2) == (True, True)
    assert len(site.serving(web)) == 1


@pytest.mark.parametrize("mounts", [(), (VOLUME,)])
def test_a_new_version_must_pass_its_check_in_time(mounts):
    site = Site()
    key = site.deploy(checked("app", mounts=mounts))
    site.start_time["app"] = 45
    site.update(key, checked("app", image="app:2", mounts=mounts))
    site.run(40)
    assert site.state.services[key].update.state == "paused"
    assert site.lifetimes()[-1] <= INTERVAL * RETRIES


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("replicas", [2, 3])
def test_one_sick_replica_loses_its_traffic_and_fails(order, replicas):
    site = Site()
    web = site.deploy(checked("web", replicas, order=order))
    sick = site.running(web)[0]
    site.deadlock([sick])
    site.run(INTERVAL * RETRIES)
    assert sick.id not in site.serving(web)
    site.run(30)
    assert site.is_cured(web, replicas)
    assert site.state.tasks[sick.id].status.state is TaskState.FAILED


@pytest.mark.parametrize(("outage", "replicas"), combinations([28, 40, 60, 400], [1, 2, 3]))
def test_replicas_that_fail_together_keep_serving(replicas, outage):
    site = Site()
    web = site.deploy(checked("web", replicas, order="start-first"))
    before = site.serving(web)
    site.broken.add("web")
    site.run(outage, lambda: site.serving(web) and len(site.live(web)) <= replicas + 1)
    assert site.serving(web) == before
    status = site.status(web)
    assert (status.label, "traffic continues" in status.detail) == ("Unhealthy", True)
    assert "hunter2" not in status.detail
    explanation = explain(site.state, "web", site.now)
    assert (status.detail in explanation.notes, "converged" in explanation.summary) == (True, False)
    site.broken.clear()
    site.run(60, lambda: site.serving(web))
    assert len(before - site.serving(web)) <= 1
    assert site.is_cured(web, replicas)


def test_a_trial_in_stop_first_order_costs_one_replica():
    site = Site()
    web = site.deploy(checked("web", 3))
    site.broken.add("web")
    site.run(INTERVAL * RETRIES + 1)
    site.run(900, lambda: len(site.serving(web)) >= 2)
    assert len({task.slot for task, _ in site.ended}) == 1


def test_the_only_replica_is_not_stopped_for_a_short_outage():
    site = Site()
    web = site.deploy(checked("web"))
    site.broken.add("web")
    site.run(120)
    site.broken.clear()
    site.run(120)
    assert (site.ended, site.status(web).label) == ([], "Healthy")


@pytest.mark.parametrize(("is_site_failing", "seconds"), [(True, 120), (False, 600)])
def test_the_only_replica_behind_a_working_site_gets_longer(is_site_failing, seconds):
    site = Site()
    site.create_ingress()
    api = site.deploy(checked("api"))
    labels = {dependencies.ORDER_LABEL: "api", "io.swarmpy.routes": "a.example,port=80"}
    web = site.deploy(spec("web", Labels=labels))
    site.deadlock(site.running(api))
    if is_site_failing:
        site.fail_route(web)
    site.run(seconds + 20, lambda: site.serving(api))
    site.run(30)
    assert site.is_cured(api, 1)


def test_replicas_that_all_restart_slowly_are_not_stopped():
    site = Site()
    web = site.deploy(checked("web", 3))
    site.start_time["web"] = 100
    site.crash(web)
    site.run(120)
    assert (site.ended, len(site.serving(web))) == ([], 3)


@pytest.mark.parametrize("order", ORDERS)
@pytest.mark.parametrize("replicas", [1, 2, 3, 5, None])
def test_deadlocked_replicas_are_cured(order, replicas):
    site = Site()
    web = site.deploy(checked("web", replicas, order=order))
    site.deadlock(site.running(web))
    site.run(170 if (replicas, order) == (1, "stop-first") else 110)
    assert site.is_cured(web, replicas or 3)


def test_a_deadlock_is_cured_where_the_replacement_has_no_room_beside_it():
    site = Site()
    only_w1 = {"Constraints": ["node.hostname==w1"], "MaxReplicas": 1}
    text = json.loads(checked("web", order="start-first", Placement=only_w1))
    text["Labels"] = {"io.swarmpy.routes": "a.example,port=80"}
    site.create_ingress()
    web = site.deploy(json.dumps(text))
    site.deadlock(site.running(web))
    site.fail_route(web)
    site.run(190)
    assert site.is_cured(web, 1)


def test_a_deadlock_that_outlasts_a_common_cause_is_cured():
    site = Site()
    web = site.deploy(checked("web", 3, order="start-first"))
    site.deadlock(site.running(web))
    site.broken.add("web")
    site.run(200)
    site.broken.clear()
    site.run(70)
    assert site.is_cured(web, 3)


def test_trials_back_off_if_new_tasks_fail_again():
    site = Site()
    web = site.deploy(checked("web", order="start-first"))
    for _ in range(200):
        site.deadlock(site.running(web))
        site.run(5)
    assert 3 <= len(site.ended) <= 4
    assert "'swarmpy service restart web' tries again now" in site.status(web).detail


@pytest.mark.parametrize("mounts", [(), (VOLUME,)])
def test_nothing_is_stopped_while_a_declared_service_fails(mounts):
    site = Site()
    site.deploy(checked("cache", RestartPolicy={"Condition": "none"}))
    site.deploy(spec("api", Labels={dependencies.ORDER_LABEL: "cache"}))
    web = site.deploy(checked("web", 1 if mounts else 3, needs="api", mounts=mounts))
    before = site.serving(web)
    site.broken |= {"cache", "web"}
    site.run(400)
    assert "service cache is failing too" in site.status(web).detail
    site.broken.clear()
    site.run(200)
    assert (site.ended, site.serving(web)) == ([], before)


def test_a_start_waits_for_a_declared_database_and_then_has_its_whole_allowance():
    site = Site()
    db = site.deploy(checked("db", mounts=[VOLUME]))
    web = site.deploy(checked("web", 2, needs="db"))
    site.start_time = {"db": 100, "web": 115}
    site.crash(db)
    site.crash(web)
    site.run(135)
    assert (site.ended, len(site.serving(web))) == ([], 2)


def test_a_writer_keeps_its_traffic_and_is_restarted_once():
    site = Site()
    db = site.deploy(checked("db", mounts=[VOLUME]))
    site.deadlock(site.running(db))
    site.run(140, lambda: site.serving(db))
    site.run(30)
    assert (site.is_cured(db, 1), len(site.ended)) == (True, 1)
    site.deadlock(site.running(db))
    site.run(600, lambda: site.serving(db))
    assert "swarmpy service restart db" in site.status(db).detail
    site.deadlocked.clear()
    site.run(610)
    site.deadlock(site.running(db))
    site.run(170)
    assert (site.is_cured(db, 1), len(site.ended)) == (True, 2)


@pytest.mark.parametrize(("broken", "restarts"), [({"web", "cache"}, 0), ({"web"}, 1)])
def test_the_writer_of_a_working_site_outlasts_an_unhealthy_neighbour(broken, restarts):
    site = Site()
    site.create_ingress()
    networks = [{"Target": site.create_network("back")}]
    site.deploy(checked("cache", Networks=networks, RestartPolicy={"Condition": "none"}))
    text = json.loads(checked("web", mounts=[VOLUME], Networks=networks))
    site.deploy(json.dumps(text | {"Labels": {"io.swarmpy.routes": "a.example,port=80"}}))
    site.broken = broken
    site.run(220)
    assert len(site.ended) == restarts


def test_writers_of_their_own_volumes_are_restarted_one_at_a_time():
    site = Site()
    db = site.deploy(checked("db", 3, mounts=[VOLUME | {"Source": "data{{.Task.Slot}}"}]))
    site.deadlock(site.running(db))
    site.run(220, lambda: len(site.serving(db)) >= 2)
    assert site.is_cured(db, 3)


@pytest.mark.parametrize("mounts", [(), (VOLUME,)])
def test_the_last_task_is_not_stopped_if_nothing_would_replace_it(mounts):
    site = Site()
    key = site.deploy(checked("app", mounts=mounts, RestartPolicy={"Condition": "none"}))
    site.broken.add("app")
    site.run(300, lambda: site.serving(key))


def test_a_trial_does_not_delay_a_fix():
    site = Site()
    web = site.deploy(checked("web", 3, order="start-first"))
    site.start_time["web"] = 1000
    site.run(200)
    site.start_time.clear()
    site.deadlock(site.live(web))
    site.update(web, checked("web", 3, order="start-first", image="app:2"))
    site.run(45)
    assert site.is_cured(web, 3)
    assert site.state.services[web].update.state == "completed"


@pytest.mark.parametrize("grace", [True, False])
def test_a_pause_withholds_every_stop_but_traffic_is_steered(grace):
    site = Site(health_grace=grace)
    web = site.deploy(checked("web", 3))
    db = site.deploy(checked("db", mounts=[VOLUME]))
    site.configure(repairs_paused_until=site.now + 300 * SECOND)
    sick = [site.running(web)[0], *site.running(db)]
    site.deadlock(sick)
    site.run(290)
    assert (site.ended, len(site.serving(web))) == ([], 2)
    assert all(site.state.tasks[task.id].withheld_repair for task in sick)
    site.run(40)
    assert (site.is_cured(web, 3), site.is_cured(db, 1)) == (True, True)


def test_an_unhealthy_service_does_not_meet_the_condition_healthy():
    site = Site()
    site.deploy(checked("db", mounts=[VOLUME]))
    web = site.deploy(spec("web", Labels={dependencies.LABEL: "db:healthy"}))
    assert not list(conditions.unmet(site.state, site.state.services[web]))
    site.broken.add("db")
    site.run(30)
    assert list(conditions.unmet(site.state, site.state.services[web])) == [("db", "healthy")]


@pytest.mark.parametrize("seed", range(6))
def test_any_sequence_of_faults_ends_with_healthy_replicas(seed):
    """A task gets traffic only once it has been healthy, and a service with two keeps one."""
    rng = random.Random(seed)
    site = Site(rng.choice([0, 5]))
    replicas = rng.randint(2, 4)
    web = site.deploy(checked("web", replicas, order=rng.choice(ORDERS)))

    def serves():
        serving = [site.state.tasks[key] for key in site.serving(web)]
        return serving and all(task.status.state is TaskState.RUNNING for task in serving)

    for _ in range(4):
        site.broken = {"web"} if rng.random() < 0.4 else set()
        site.deadlock(task for task in site.running(web) if rng.random() < 0.4)
        site.run(rng.randint(5, 90), serves)
    site.broken.clear()
    site.run(600, serves)
    assert site.is_cured(web, replicas)
    assert not list(site.state.unhealthy_tasks())


def test_a_command_stops_waiting_for_a_start_that_is_left_running():
    site = Site()
    site.broken.add("db")
    db = site.create(checked("db", mounts=[VOLUME]))
    site.run(40)
    status = {"job": False, "pending": "", "hung_start": hung_start(site.state, site.state.services[db])}
    timer = StallTimer()
    assert [timer.observe(status, now, count_failures=False) for now in (0, 299)] == ["", ""]
    assert "start_period; the cluster keeps trying" in timer.observe(status, 300, count_failures=False)


def begin_update(site, text, mounts=(VOLUME,)):
    """Update a service to `text`, and return its ID once the new task is starting."""
    key = site.deploy(checked("blog", mounts=mounts))
    site.start_time["blog"] = 600
    site.update(key, text)
    site.run(10)
    return key


def may_migrate(site, key):
    [task] = site.live(key)
    assert task.status.state is TaskState.STARTING
    return build_assignment(task, site.state.services[key], site.state).may_migrate


def labelled(text, labels):
    return json.dumps(json.loads(text) | {"Labels": labels})


NEW_IMAGE = checked("blog", image="app:2", mounts=[VOLUME])


@pytest.mark.parametrize(
    ("text", "mounts", "settings", "expected"),
    [
        (NEW_IMAGE, [VOLUME], {}, True),
        (checked("blog", image="app:2"), [], {}, False),
        (checked("blog", mounts=[VOLUME], ForceUpdate=1), [VOLUME], {}, False),
        (labelled(NEW_IMAGE, {BUILT_LABEL: "true"}), [VOLUME], {}, False),
        (NEW_IMAGE, [VOLUME], {"health_grace": False}, False),
    ],
    ids=["new image", "no data", "same image", "built image", "as in Swarm"],
)
def test_only_a_registrys_new_image_on_data_gets_time_to_migrate(text, mounts, settings, expected):
    site = Site(**settings)
    assert may_migrate(site, begin_update(site, text, mounts)) is expected


def test_a_further_change_does_not_end_the_time_to_migrate():
    site = Site()
    key = begin_update(site, NEW_IMAGE)
    [task] = site.live(key)
    for team in ("web", "shop"):
        text = labelled(NEW_IMAGE, {"team": team})
        submit(site, UpdateService(service=key, version=site.state.services[key].version, spec=text))
        assigned = build_assignment(task, site.state.services[key], site.state)
        assert assigned.may_migrate or assigned.keeps_unhealthy


def test_a_slow_migration_is_a_problem_that_names_the_way_back():
    site = Site()
    key = begin_update(site, NEW_IMAGE)
    assert assess(site.now + 310 * SECOND, site.state, site.state.services[key]).status.severity is None
    site._set(*site.live(key), message=f"starting: {slow_start_note('its health check fails')}")
    status = assess(site.now, site.state, site.state.services[key]).status
    assert (status.label, status.severity) == ("Slow start", "critical")
    assert "its health check fails" in status.detail
    assert "'swarmpy service rollback blog'" in status.detail
