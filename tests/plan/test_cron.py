"""Scheduled jobs: cron times, daylight saving time, the run planner and admission."""

import json
from datetime import datetime
from functools import reduce
from typing import Any

import pytest

from swarmpy.api import render
from swarmpy.api.resources.events import diff_events
from swarmpy.features.stacks.plan import deploy as stack
from swarmpy.model.commands import AnyCommand, CreateService, RestartService, RunJob, UpdateService
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL
from swarmpy.model.labels import cron as schedule
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Service
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.audit import describe_plan
from swarmpy.plan.cron import clock
from swarmpy.plan.cron.notes import next_run
from swarmpy.plan.cron.runs import runs_of
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.orchestrator.progress import compute_progress
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.problems.services import job_problems
from swarmpy.plan.types import Plan
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import SECOND, PlanHarness, make_node, spec
from tests.plan.problems.harness import facts_of

GLOBAL: dict[str, Any] = {"GlobalJob": {}}
MODES = pytest.mark.parametrize("mode", [None, GLOBAL], ids=["replicated", "global"])


def at(text: str) -> int:
    return int(datetime.fromisoformat(text).timestamp()) * SECOND


def job(
    cron: str | None = "*/10 * * * *",
    mode: Any = None,
    image: str = "app:1",
    template: Any = None,
    **more: str,
) -> str:
    labels = {f"{schedule.LABEL}-{name.replace('_', '-')}": value for name, value in more.items()}
    labels |= {NAMESPACE_LABEL: "s"} | ({schedule.LABEL: cron} if cron else {})
    raw = json.loads(spec("job", image=image, template=template, Labels=labels))
    return json.dumps(raw | {"Mode": mode or {"ReplicatedJob": {}}})


class Scheduled(PlanHarness):
    """One job, driven through admission. The incremental planner must agree with the full one."""

    def __init__(self, text: str) -> None:
        self.incremental, self.log = reconcile.Planner(), list[str]()
        super().__init__(
            make_node("a"),
            make_node("b"),
            planner=self.plan_both,
            history=1,
        )
        self.now += -self.now % (3600 * SECOND) + SECOND
        self.submit(CreateService(id="job", spec=text))

    def plan_both(self, now: int, state: ClusterState) -> Plan:
        result = self.incremental.plan(now, state)
        assert result == reconcile.plan(now, state)
        self.log += [entry.phrase for entry in describe_plan(state, result.changes)]
        return result

    @property
    def service(self) -> Service:
        return self.state.services["job"]

    @property
    def states(self) -> list[str]:
        return [run.state for run in self.service.runs.history]

    def submit(self, command: AnyCommand) -> None:
        self.put(*admit(self.now, self.state, command, {})[0])
        self.plan()

    def deploy(self, text: str, rollback: str = "") -> None:
        self.submit(UpdateService(service="job", version=self.service.version, spec=text, rollback=rollback))

    def wait(self, seconds: float = 600) -> None:
        self.advance(seconds)
        self.run_agents()

    def finish(self, error: str = "") -> None:
        self.run_agents()
        for task in self.running("job"):
            self.report(task, TaskState.FAILED if error else TaskState.COMPLETE, error)


@pytest.mark.parametrize(
    ("zone", "cron", "start", "expected"),
    [
        ("Europe/Berlin", "30 2 * * *", "2026-03-28T12:00Z", ["03-29 03:00+0200", "03-30 02:30+0200"]),
        ("Europe/Berlin", "0,30 2,3 * * *", "2026-03-28T12:00Z", ["03-29 03:00+0200", "03-29 03:30+0200"]),
        ("Europe/Berlin", "30 2 * * *", "2026-10-24T12:00Z", ["10-25 02:30+0200", "10-26 02:30+0100"]),
        ("Europe/Berlin", "30 2 * * *", "2026-10-25T01:10Z", ["10-26 02:30+0100"]),
        ("America/New_York", "30 2 * * *", "2026-03-07T12:00Z", ["03-08 03:00-0400", "03-09 02:30-0400"]),
        ("America/New_York", "30 1 * * *", "2026-10-31T12:00Z", ["11-01 01:30-0400", "11-02 01:30-0500"]),
        ("America/New_York", "@hourly", "2026-11-01T04:30Z", ["11-01 01:00-0400", "11-01 01:00-0500"]),
        ("America/Santiago", "@daily", "2026-09-05T12:00Z", ["09-06 01:00-0300", "09-07 00:00-0300"]),
        ("Australia/Lord_Howe", "15 2 * * *", "2026-10-03T00:00Z", ["10-04 02:30+1100", "10-05 02:15+1100"]),
        ("Australia/Lord_Howe", "45 1 * * *", "2026-04-04T00:00Z", ["04-05 01:45+1100", "04-06 01:45+1030"]),
        ("asia/kolkata", "0 9 L * *", "2026-02-01T00:00Z", ["02-28 09:00+0530"]),
    ],
)
def test_times_across_daylight_saving_shifts(zone, cron, start, expected):
    times, instant = schedule.Schedule(schedule.parse_cron(cron), schedule.parse_timezone(zone)), at(start)
    found = [instant := times.next_after(instant) for _ in expected]
    assert [times.local(item).strftime("%m-%d %H:%M%z") for item in found] == expected


@pytest.mark.parametrize("cron", ["*/20 * * * *", "30 2 * * *", "5,6 1-3 * * sun"])
def test_bisection_finds_the_latest_time(cron):
    times = schedule.Schedule(cron, "Europe/Berlin")
    first = latest = times.next_after(at("2026-10-23T00:00Z"))
    for now in range(first, first + 3 * 86400 * SECOND, 1500 * SECOND):
        while times.next_after(latest) <= now:
            latest = times.next_after(latest)
        assert times.latest(first, now) == latest


@pytest.mark.parametrize(
    ("text", "message"),
    [
        (job("0 0 30 2 *"), "would never run"),
        (job("0 0 */31 2 1#2"), "would never run"),
        (job("* 2 8-14 3 */7", timezone="America/New_York"), "do not exist in America/New_York"),
        (job("61 * * * *"), "bad minute"),
        (job("* * * * * *"), "it has 6 fields"),
        (job("@reboot"), "unknown macro"),
        (job("TZ=UTC 0 0 * * *"), "--schedule-timezone"),
        (job(timezone="../zones"), "unknown time zone"),
        (job(overlap="allow"), "skip, queue or replace"),
        (job(history="0"), "from 1 to 100"),
        (job(catch_up="1s"), "at least 10s"),
        (job(suspend="maybe"), "true or false"),
        (job(None, history="3"), "needs a schedule"),
        (job(mode={"Replicated": {}}), "use mode replicated-job or global-job"),
    ],
    ids=lambda value: "" if value.startswith("{") else value,
)
def test_bad_settings_are_refused(text, message):
    with pytest.raises(InvalidArgument, match=message):
        Scheduled(text)


@MODES
def test_one_run_per_time_and_only_the_last_ones_are_kept(mode):
    cluster = Scheduled(job(mode=mode, history="2"))
    assert cluster.plan().wake_at == cluster.service.runs.due == cluster.now + 599 * SECOND
    assert not cluster.tasks()
    for _ in range(4):
        before = cluster.state
        cluster.wait()
        assert len(cluster.running("job")) == (2 if mode else 1)
        cluster.finish()
        assert compute_progress(cluster.state, cluster.service).converged
    cluster.plan()
    assert [(run.number, run.state) for run in cluster.service.runs.history] == [
        (3, "succeeded"),
        (4, "succeeded"),
    ]
    assert len(cluster.tasks()) == (4 if mode else 2)
    assert cluster.service.runs.last_success == cluster.now
    assert cluster.log == ["job run started", "job run succeeded"] * 4
    [event] = [item for item in diff_events(before, cluster.state) if item["Action"] == "run"]
    assert event["Actor"]["Attributes"].items() >= {"run": "4", "state": "succeeded"}.items()
    cluster.put(Put(make_node("late")))
    cluster.plan()
    assert not cluster.live("job")


def test_run_lasts_until_all_completions():
    cluster = Scheduled(job(mode={"ReplicatedJob": {"MaxConcurrent": 2, "TotalCompletions": 3}}))
    for done in ([], ["succeeded"]):
        cluster.wait()
        assert len(cluster.running("job")) == 2
        cluster.finish()
        assert cluster.states == [*done, "running"]
        cluster.finish()
    assert cluster.states == ["succeeded", "succeeded"]


@MODES
@pytest.mark.parametrize(
    ("overlap", "during", "after"),
    [
        ("skip", ["running", "skipped", "skipped"], ["succeeded", "skipped", "skipped"]),
        ("queue", ["running", "queued", "skipped"], ["succeeded", "running", "skipped"]),
        ("replace", ["replaced", "replaced", "running"], ["replaced", "replaced", "succeeded"]),
    ],
)
def test_overlap(mode, overlap, during, after):
    cluster = Scheduled(job(mode=mode, overlap=overlap))
    for _ in range(3):
        cluster.advance(600)
        assert sum(task.desired == TaskState.RUNNING for task in cluster.tasks()) <= (2 if mode else 1)
        cluster.run_agents()
        assert sum(task.status.state == TaskState.RUNNING for task in cluster.tasks()) == (2 if mode else 1)
    assert cluster.states == during
    cluster.finish()
    assert cluster.states == after
    if overlap == "skip":
        assert "skipped: run 1 was still in progress" in explain(cluster.state, "job").notes[1]


@pytest.mark.parametrize(("window", "last"), [("1h", "running"), ("1m", "skipped")])
def test_outage_is_followed_by_at_most_one_run(window, last):
    cluster = Scheduled(job(catch_up=window))
    cluster.wait(30 * 86400 + 299)
    assert cluster.states == ["skipped", last]
    notes = [note for note in explain(cluster.state, "job").notes if "missed" in note]
    assert notes
    assert all("or its clock was set forward" in note for note in notes)  # the planner cannot tell which
    assert cluster.service.runs.history[-1].scheduled_at == cluster.now - 300 * SECOND
    assert cluster.service.runs.due == cluster.now + 300 * SECOND


@MODES
def test_failing_run_gives_up_and_the_next_starts_afresh(mode):
    cluster = Scheduled(job(mode=mode))
    cluster.wait()
    for _ in range(4):
        assert cluster.states == ["running"]
        cluster.wait(6)
        cluster.finish("task: non-zero exit (3)")
    assert cluster.states == ["failed"]
    assert render.schedule(cluster.service)["LastError"].endswith("non-zero exit (3)")
    assert explain(cluster.state, "job").summary.startswith("idle: last run failed, next run 20")
    cluster.wait()
    cluster.finish()
    assert cluster.states == ["failed", "succeeded"]


def test_global_run_ends_despite_lost_paused_or_missing_nodes():
    cluster = Scheduled(job(mode=GLOBAL))
    cluster.wait()
    cluster.set_node("a", availability="pause")
    cluster.set_node("b", state=NodeState.DOWN)
    cluster.finish()
    cluster.wait()
    cluster.plan()
    reasons = [run.reason for run in cluster.service.runs.history]
    assert reasons == ["1 of 2 tasks failed: it was stopped, or its node was lost", "no node was eligible"]


@MODES
def test_updates_start_no_run_and_runs_keep_the_rollback_target(mode):
    cluster = Scheduled(job(mode=mode))
    cluster.deploy(job(mode=mode, image="app:2"))
    assert not cluster.tasks()
    specs = (cluster.service.spec, cluster.service.previous_spec)
    cluster.wait()
    running = cluster.running("job")
    assert (cluster.service.spec, cluster.service.previous_spec) == specs
    cluster.deploy(cluster.service.spec, rollback="previous")
    assert cluster.running("job") == cluster.tasks() == running
    cluster.finish()
    cluster.wait()
    assert {task.view.container.image for task in cluster.running("job")} == {"app:1"}
    cluster.finish()
    cluster.deploy(job(None, mode))
    cluster.wait()
    assert not cluster.live("job")
    cluster.deploy(job(None, mode))
    cluster.run_agents()
    assert cluster.service.runs is None
    assert len(cluster.running("job")) == len(running)


def test_update_frees_a_run_that_cannot_be_placed():
    cluster = Scheduled(job(template={"Placement": {"Constraints": ["node.hostname==nowhere"]}}))
    cluster.wait()
    cluster.deploy(job())
    cluster.finish()
    assert cluster.states == ["succeeded"]


def test_suspended_times_are_not_caught_up_but_manual_runs_work():
    cluster = Scheduled(job(suspend="true"))
    cluster.wait(3600)
    cluster.submit(RunJob(service="job"))
    with pytest.raises(FailedPrecondition, match="already running"):
        cluster.submit(RunJob(service="job"))
    cluster.submit(RestartService(service="job"))
    cluster.finish()
    cluster.deploy(job())
    assert cluster.states == ["replaced", "succeeded"]
    cluster.wait()
    assert cluster.states[-1] == "running"


def test_job_without_a_schedule_runs_again_and_can_get_one():
    cluster = Scheduled(job(None))
    cluster.finish()
    cluster.submit(RunJob(service="job"))
    cluster.run_agents()
    [task] = cluster.running("job")
    assert (cluster.service.previous_spec, cluster.service.runs) == ("", None)
    cluster.deploy(job())
    assert cluster.running("job") == [task]
    cluster.finish()
    assert cluster.states == ["succeeded"]


def test_stack_plan_announces_no_restart():
    cluster = Scheduled(job())
    [step] = stack.plan(
        cluster.now,
        cluster.state,
        stack.Stack("s", services=((job(image="app:2"), ""),)),
        "x",
        admit=ADMIT_STEP,
    )
    assert (step.action, step.restarts) == ("update", 0)


def test_clock_that_is_far_behind_for_a_moment_repeats_no_run():
    cluster = Scheduled(job())
    cluster.wait()
    cluster.finish()
    for offset in (-1000 * 24 * 3600 * SECOND, 0):
        cluster.put(*clock.align(cluster.now, offset, cluster.state, cluster.state).changes)
        cluster.wait(1)
    assert cluster.states == ["succeeded"]
    cluster.wait()
    assert cluster.states == ["succeeded", "running"]


@pytest.mark.parametrize("settings", [{}, {"overlap": "queue"}, {"history": "1"}])
def test_a_run_that_holds_up_later_ones_is_a_problem_until_the_advice_ends_it(settings):
    h = Scheduled(job(**settings))
    found = []
    for _ in range(7):
        h.wait()
        found.append([problem.detail for problem in job_problems(facts_of(h))])
    assert found[:2] == [[], []]
    assert found[-1] == ["run 1 is still in progress, so the 6 after it have not started"]
    h.deploy(job(**settings | {"overlap": "replace"}))
    h.wait()
    assert not list(job_problems(facts_of(h)))


def test_a_job_that_always_outlasts_its_interval_is_no_problem():
    h = Scheduled(job())
    for _ in range(4):
        h.wait()
    h.finish()
    for _ in range(5):
        h.wait()
        assert not list(job_problems(facts_of(h)))


def with_tz(value: str, **more: str) -> str:
    return job("0 3 * * *", template={"ContainerSpec": {"Image": "app:1", "Env": [f"TZ={value}"]}}, **more)


def stored(state: ClusterState, text: str) -> ClusterState:
    old = state.service_named("job")
    command: AnyCommand = CreateService(id="job", spec=text)
    if old is not None:
        command = UpdateService(service=old.id, version=old.version, spec=text)
    return state.with_changes(ADMIT_STEP(at("2027-01-08T00:00Z"), state, command, None)[0])


def empty_cluster() -> ClusterState:
    return PlanHarness(make_node("a")).state


@pytest.mark.parametrize(
    ("text", "due", "shown"),
    [
        (with_tz("America/Los_Angeles"), "11:00", "PST"),
        (with_tz(":Europe/Berlin"), "02:00", "CET"),
        (with_tz("America/Los_Angeles", timezone="UTC"), "03:00", "UTC"),
        (with_tz("CET-1CEST"), "03:00", "UTC"),
    ],
)
@pytest.mark.parametrize("before", [[], [job(None)], [with_tz("Asia/Tokyo")]])
def test_new_schedule_without_a_zone_uses_tz(before: list[str], text: str, due: str, shown: str) -> None:
    service = reduce(stored, [*before, text], empty_cluster()).services["job"]
    assert runs_of(service).due == at(f"2027-01-08T{due}Z")
    assert next_run(service) == f"next run 2027-01-08 03:00 {shown}"


@pytest.mark.parametrize(
    ("versions", "shown"),
    [
        ([], "UTC"),
        ([with_tz("Asia/Tokyo")], "UTC"),
        ([with_tz("Asia/Tokyo", timezone="Europe/Berlin")], "CET"),
        ([with_tz("Asia/Tokyo", timezone="Europe/Berlin"), with_tz("Asia/Tokyo")], "JST"),
        ([job(None), with_tz("Asia/Tokyo")], "JST"),
    ],
)
def test_the_default_utc_lasts_until_the_job_names_a_zone(versions: list[str], shown: str) -> None:
    first = json.loads(with_tz("Asia/Tokyo"))
    first["Labels"]["io.swarmpy.default.schedule-timezone"] = "UTC"
    service = reduce(stored, [json.dumps(first), *versions], empty_cluster()).services["job"]
    assert next_run(service).endswith(f"03:00 {shown}")


def test_every_deployment_names_the_next_run_and_its_zone() -> None:
    text = with_tz("Asia/Tokyo")
    for state in (empty_cluster(), stored(empty_cluster(), text)):
        file = stack.Stack("s", services=((text, ""),))
        [step] = stack.plan(at("2027-01-08T00:00Z"), state, file, "seed", admit=ADMIT_STEP)
        assert "its schedule is in Asia/Tokyo: next run 2027-01-09 03:00 JST" in step.notes
