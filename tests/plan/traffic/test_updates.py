"""Judging an update by its requests. tests/bench/update_judge.py measures the error rates."""

import json
from collections import defaultdict

import pytest
from msgspec.structs import replace

from swarmpy.features.routes.agent.task_traffic import TaskHistory
from swarmpy.features.stacks.plan import deploy
from swarmpy.features.stacks.plan.releases import rollback
from swarmpy.model import commands as c
from swarmpy.model.errors import OutOfSequence
from swarmpy.model.labels import ROUTES_LABEL, dependencies
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.specs import SECOND
from swarmpy.model.streams.traffic import Outcomes, TaskTraffic
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.traffic import error_problems
from swarmpy.plan.releases import history
from swarmpy.plan.traffic.updates import UpdateJudge, due
from tests.features.rules import ADMIT_STEP
from tests.features.stacks.harness import node, service
from tests.features.stacks.release_harness import Releases
from tests.sim.selection import combinations


def web(version, replicas=1, **update):
    labels = {ROUTES_LABEL: "shop.test,port=80,tls=off"}
    fields = {"UpdateConfig": {"Parallelism": 1} | update} if update else {}
    return service("web", replicas, labels=labels, container={"Image": f"app:{version}"}, **fields)


def db(version):
    return service("db", container={"Image": f"db:{version}"})


class Site(Releases):
    """Clients ask for two pages in turn. A version named "500" fails one, and "hang" never answers one."""

    def __init__(self, *services, rate=10, nodes=()):
        super().__init__(*nodes)
        self.rate = rate
        self.broken = False
        """Whether the second page fails with any version."""
        self.long_polls = 0
        self.judges = {}
        self.answering = True
        """Whether the nodes answer the leader."""
        self._history = TaskHistory()
        self._totals = defaultdict(Outcomes)
        self._turn = 0
        self.deploy(*(services or (web(1),)))
        self.run(60)

    @property
    def web(self):
        return self.state.service_named("web")

    def begin(self, *services, atomic=False):
        self.start(self.steps(deploy.Stack("s", services=services)), source="deploy", atomic=atomic)

    def finish(self):
        """Run until no release does, and return the seconds that it took."""
        return next(seconds for seconds in range(1, 500) if self.run(1) or not history.running(self.state))

    def run(self, seconds):
        for _ in range(seconds):
            self.run_agents()
            counted = self._serve()
            self.advance(1)
            for one, check in due(self.now, self.state):
                key = (check.spec_version, check.started_at)
                judge = self.judges.setdefault(key, UpdateJudge(self.now, one, check))
                seen = counted if self.answering else {}
                if command := judge.look(self.now, self.state, one, check, seen, complete=self.answering):
                    self.submit(command)
            for release in history.running(self.state):
                self.submit(c.AdvanceRelease(id=release.id))

    def _serve(self):
        running = sorted(self.running(self.web.id), key=lambda task: task.created_at)
        serving = list({task.slot: task for task in running}.values())
        for _ in range(self.rate if serving else 0):
            self._turn += 1
            task, second = serving[self._turn // 2 % len(serving)], self._turn % 2
            image = task.view.container.image
            fails = self.broken or "500" in image
            self._totals[task.id] += Outcomes(1, second * fails, second * ("hang" in image))
        counted = {key: TaskTraffic(total) for key, total in self._totals.items()}
        for task in serving[:1]:
            counted[task.id] = TaskTraffic(self._totals[task.id], self.long_polls)
        if self._history.is_due(self.now / SECOND):
            self._history.checkpoint(self.now / SECOND, counted)
        return {key: self._history.complete(key, traffic) for key, traffic in counted.items()}

    @property
    def problems(self):
        return list(error_problems(Facts(self.now, self.now, self.state, None, frozenset(), {})))


@pytest.mark.parametrize("rate", [1, 5, 20, 500])
@pytest.mark.parametrize("version", ["500", "hang"])
def test_a_version_that_fails_one_of_two_pages_is_rolled_back(version, rate):
    h = Site(rate=rate)
    h.begin(web(version))
    assert h.finish() <= (8 if rate > 1 else 40)
    h.run(10)
    assert (h.states, h.images()) == (["succeeded", "failed"], {"app:1"})
    if rate > 1:
        assert len(h.state.tasks) == 2, "the old task has stayed on standby"
    how = "with 5xx" if version == "500" else "without an answer"
    assert "update rolled back because" in h.releases[1].reason
    assert f"{how}), against 0 of " in h.releases[1].reason


def test_an_atomic_release_takes_its_other_services_back():
    h = Site(web(1), db(1))
    h.begin(web("500"), db(2), atomic=True)
    h.finish()
    assert (h.states, h.images(), h.images("db")) == (
        ["succeeded", "failed", "succeeded"],
        {"app:1"},
        {"db:1"},
    )


def test_the_same_version_fails_again_right_after_its_rollback():
    h = Site()
    for _ in range(3):
        h.begin(web("500"))
        h.finish()
        h.run(2)
    assert h.states == ["succeeded", "failed", "failed", "failed"]


def test_the_first_new_replica_is_judged_by_itself():
    h = Site(web(1, 3))
    h.begin(web("500", 3, Delay=60 * SECOND))
    h.finish()
    assert h.states[1] == "failed"
    assert sum("500" in task.view.container.image for task in h.state.tasks) == 1


def test_a_good_version_and_a_quiet_site_wait_for_nothing():
    def duration(h):
        h.begin(web(2))
        seconds = h.finish()
        assert h.states == ["succeeded"] * 2
        return seconds

    never_visited, now_quiet = Site(rate=0), Site()
    now_quiet.rate = 0
    assert duration(never_visited) == duration(now_quiet) == duration(Site())
    assert never_visited.web.traffic_check is None


def test_a_new_leader_does_not_complete_the_update_before_it_has_seen_the_counters():
    h = Site()
    h.begin(web("500"))
    h.run(2)
    h.judges, h.answering = {}, False
    h.advance(20)
    h.run(5)
    assert h.web.awaits_verdict
    h.answering = True
    h.finish()
    assert h.states[1] == "failed"


def test_nodes_that_never_answer_do_not_block_the_update():
    h = Site()
    h.begin(web(2))
    h.run(2)
    h.answering = False
    assert h.finish() <= 10
    assert h.states[1] == "succeeded"


@pytest.mark.parametrize("rate", [5, 500])
def test_a_bad_moment_fails_nothing(rate):
    h = Site(rate=rate)
    h.begin(web(2))
    h.run(2)
    h.broken = True
    h.run(3)
    h.broken = False
    h.finish()
    h.run(60)
    assert (h.states[1], h.problems) == ("succeeded", [])


@pytest.mark.parametrize(("version", "outcome"), [(2, "succeeded"), ("500", "failed")])
def test_errors_count_only_once_the_database_has_restarted(version, outcome):
    class SlowDatabase(Site):
        def _next_state(self, task):
            found = super()._next_state(task)
            is_starting = found is TaskState.RUNNING and task.service_name == "db"
            return None if is_starting and self.now < task.created_at + 20 * SECOND else found

    h = SlowDatabase(web(1), db(1))
    h.begin(web(version), db(2))
    h.run(1)
    h.broken = True
    h.run(21)
    assert h.states[1] == "running"
    h.broken = False
    h.finish()
    assert h.states[1] == outcome


def test_a_worker_that_finishes_its_work_excuses_no_errors():
    class BusyWorker(Site):
        def _next_state(self, task):
            is_stopping = task.status.state is TaskState.RUNNING and task.desired > TaskState.RUNNING
            return None if is_stopping and task.service_name == "worker" else super()._next_state(task)

    def worker(version):
        return service("worker", container={"Image": f"app:{version}", "StopGracePeriod": 300 * SECOND})

    h = BusyWorker(web(1), worker(1))
    h.begin(web("500"), worker(2))
    assert h.finish() < 30
    assert h.states[1] == "failed"


@pytest.mark.parametrize(
    ("replicas", "version", "seconds", "outcome"),
    combinations([1, 3], [(2, 200, "succeeded"), ("500", 200, "failed"), (2, 320, "failed")]),
)
def test_an_update_is_judged_after_a_fault_of_its_databases_node(replicas, version, seconds, outcome):
    def site(version):
        labels = {ROUTES_LABEL: "shop.test,port=80,tls=off", dependencies.ORDER_LABEL: "db"}
        image = {"Image": f"app:{version}"}
        here = ["node.hostname==m1"]
        return (
            service("web", replicas, labels=labels, container=image, constraints=here),
            service("db", constraints=["node.hostname==w1"]),
        )

    h = Site(*site(1))
    h.begin(*site(version))
    h.run(1)
    h.set_node("w1", about={"problem": "disk / hangs"})
    h.broken = True
    h.run(100)
    assert h.web.traffic_check.reason.startswith("node w1 reports a problem (disk / hangs), which may be why")
    h.run(seconds - 100)
    h.set_node("w1", about={"problem": ""})
    h.broken = False
    h.finish()
    assert h.states[1] == outcome


@pytest.mark.parametrize("broken_for", [2, 15, 600])
def test_a_version_can_be_deployed_while_the_site_is_broken(broken_for):
    h = Site()
    h.run(300)
    h.broken = True
    h.run(broken_for)
    h.begin(web(2))
    h.run_agents = lambda: None  # the new task takes a few seconds to start
    h.run(3)
    del h.run_agents
    h.finish()
    assert h.states[1] == "succeeded"


def test_any_version_replaces_one_that_does_not_run():
    h = Site()
    h.report(h.running(h.web.id)[0], TaskState.FAILED, "task: non-zero exit (1)")
    h.begin(web("500"))
    h.finish()
    assert h.images() == {"app:500"}


@pytest.mark.parametrize(("version", "outcome"), [("500-again", "failed"), (2, "succeeded")])
@pytest.mark.parametrize("between", ["crash", "500"])
def test_a_failed_release_does_not_lower_the_baseline(between, version, outcome):
    config = {"Order": "stop-first", "FailureAction": "pause"}
    h = Site(web(1, **config))
    h.begin(web(between, **config))
    if between == "crash":
        while h.images() != {"app:crash"}:
            h.run(1)
        h.report(h.running(h.web.id)[0], TaskState.FAILED, "task: non-zero exit (1)")
        h.submit(c.AdvanceRelease(id=h.releases[1].id))
    else:
        h.finish()
        h.run(60)
    h.begin(web(version, **config))
    h.finish()
    assert h.states == ["succeeded", "failed", outcome]


@pytest.mark.parametrize("whole_stack", [True, False])
def test_a_rollback_is_never_rolled_back(whole_stack):
    h = Site(web("500"))
    h.begin(web(2))
    h.finish()
    h.run(30)
    if whole_stack:
        h.start(
            rollback.plan(h.now, h.state, h.releases[0], "seed", admit=ADMIT_STEP),
            source="rollback",
            restores=1,
        )
    else:
        h.change((h.web.spec, ""), rollback="previous")
    h.run(60)
    assert (h.images(), h.problems) == ({"app:500"}, [])


def test_an_explicit_pause_pauses():
    h = Site()
    h.begin(web("500", FailureAction="pause"))
    h.finish()
    assert h.web.update.message.startswith("update paused because ")
    assert h.images() == {"app:1"}, "the old task was still on standby"


@pytest.mark.parametrize("update", [{"FailureAction": "continue"}, {"MaxFailureRatio": 1}])
def test_an_update_that_may_not_fail_only_notifies(update):
    h = Site()
    h.begin(web("500", **update))
    h.finish()
    h.run(10)
    assert (h.states[1], h.images(), len(h.problems)) == ("succeeded", {"app:500"}, 1)


def test_the_failure_ratio_counts_replicas():
    h = Site(web(1, 3))
    h.begin(web("500", 3, MaxFailureRatio=0.5, Delay=60 * SECOND))
    h.finish()
    assert sum("500" in task.view.container.image for task in h.state.tasks) == 2


def test_long_polls_as_before_delay_nothing_and_new_ones_fail_nothing():
    h = Site()
    h.long_polls = 200
    h.begin(web(2))
    h.run_agents = lambda: None
    h.run(1)
    del h.run_agents
    assert h.finish() <= 6
    h.long_polls = 0
    h.begin(web(3))
    h.run(2)
    h.long_polls = 200
    h.run(10)
    assert h.web.traffic_check.reason == "200 more requests than before are waiting for an answer"
    h.finish()
    assert h.states == ["succeeded"] * 3


@pytest.mark.parametrize(("after", "problems"), [(30, 1), (540, 1), (610, 0)])
def test_a_rise_in_the_next_ten_minutes_only_notifies(after, problems):
    h = Site()
    h.begin(web(2))
    h.finish()
    raw = json.loads(h.web.spec) | {"Mode": {"Replicated": {"Replicas": 2}}}
    h.change((json.dumps(raw), ""))
    h.run(after)
    h.judges, h.broken = {}, True
    h.run(40)
    assert (h.images(), len(h.problems)) == ({"app:2"}, problems)
    for problem in h.problems:
        assert problem.label == "More errors since release 2 of stack s"
        assert problem.fix.startswith("'swarmpy stack rollback --to 1 s' undoes the release")
    h.roll_back(to=1)
    assert (h.images(), h.problems) == ({"app:1"}, [])


@pytest.mark.parametrize(("seconds", "problems"), [(20, 0), (120, 1)])
def test_a_databases_recovery_from_a_lost_node_is_not_blamed_on_the_release(seconds, problems):
    database = service("db", constraints=["node.role==worker"])
    h = Site(web(1), database, nodes=(node("m1"), node("w1"), node("w2")))
    h.begin(web(2), database)
    h.finish()
    h.run(30)
    [host] = h.tasks_per_node(h.state.service_named("db").id)
    h.set_node(host, state=NodeState.DOWN)
    h.broken = True
    h.run(seconds)
    h.broken = False
    h.run(90)
    assert len(h.problems) == problems


def test_a_verdict_on_an_earlier_update_is_refused():
    h = Site()
    h.begin(web(2))
    h.run(2)
    late = c.JudgeUpdate(service=h.web.id, check=replace(h.web.traffic_check, reason="late"), failed=True)
    h.finish()
    with pytest.raises(OutOfSequence):
        h.submit(late)
    h.begin(web(3))
    with pytest.raises(OutOfSequence):
        h.submit(late)


def test_a_verdict_puts_no_client_out_of_sequence_but_its_rollback_does():
    h = Site()
    h.begin(web("500"))
    stale = c.UpdateService(service=h.web.id, version=h.web.version, spec=web(3)[0])
    h.run(3)
    assert h.web.version > stale.version
    assert admit(h.now, h.state, stale, {})[0]
    h.finish()
    with pytest.raises(OutOfSequence):
        admit(h.now, h.state, stale, {})
