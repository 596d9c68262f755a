"""Autoscaling: the policy's syntax, the planner's decisions, and updates of autoscaled services."""

import json
from typing import Any

import pytest

from swarmpy.api.resources.events import diff_events
from swarmpy.features.stacks.plan import deploy as stack
from swarmpy.model.commands import AnyCommand, CreateService, UpdateService
from swarmpy.model.errors import FailedPrecondition, InvalidArgument, OutOfSequence
from swarmpy.model.labels import NAMESPACE_LABEL, autoscale
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Service
from swarmpy.model.streams.usage import Counters, Sample, Usage
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.autoscale import planner
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.state.changes import Put
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import GIB, SECOND, PlanHarness, make_node, spec

POLICY = "min=2,max=10,cpu=50,window=1m"


def web(policy: str | None = POLICY, replicas: int | None = 1, resources: Any = None, **more: Any) -> str:
    labels = {NAMESPACE_LABEL: "s"} | ({autoscale.LABEL: policy} if policy else {})
    return spec("web", replicas, template={"Resources": resources or {}}, Labels=labels, **more)


class Scaled(PlanHarness):
    """One autoscaled service, driven through admission."""

    def __init__(self, text: str = "") -> None:
        super().__init__(make_node("a", cpus=8, memory=64 * GIB))
        self.history = planner.History()
        self.events: list[dict[str, str]] = []
        self.submit(CreateService(id="web", spec=text or web()))
        self.run_agents()

    @property
    def service(self) -> Service:
        return self.state.services["web"]

    def submit(self, command: AnyCommand) -> tuple[str, ...]:
        before = self.state
        changes, result = admit(self.now, before, command, {})
        self.put(*changes)
        self.plan()
        events = diff_events(before, self.state)
        self.events += [event["Actor"]["Attributes"] for event in events if event["Action"] == "autoscale"]
        return result.warnings

    def deploy(self, text: str, version: int = 0, rollback: str = "") -> tuple[str, ...]:
        version = version or self.service.version
        return self.submit(UpdateService(service="web", version=version, spec=text, rollback=rollback))

    def load(self, *totals: float | None, memory: int = 0, agents: bool = True) -> list[int]:
        """Spread each total of cores (None: no reply) over the tasks for 10 s. Return the count after each."""
        counts = []
        for total in totals:
            self.advance(10)
            tasks, usage = planner.running_tasks(self.state, self.service), Usage({}, {"node-a": "no reply"})
            if total is not None:
                counters = Counters(at=self.now, memory_bytes=memory // max(len(tasks), 1))
                usage = Usage({task.id: Sample(counters, total / len(tasks)) for task in tasks}, {})
            policy = policy_of(self.service.view)
            command, self.history = planner.decide(
                self.now, self.state, self.service, policy, usage, self.history
            )
            if command:
                self.submit(command)
            if agents:
                self.run_agents()
            counts.append(self.service.view.replicas)
        return counts

    def notes(self) -> str:
        return "\n".join(explain(self.state, "web").notes)


def at_six(text: str = "") -> Scaled:
    scaled = Scaled(text)
    assert scaled.load(3, 3, 3) == [2, 2, 6]
    return scaled


# ---- the policy


def test_defaults_spaces_and_percent_signs() -> None:
    assert autoscale.parse("max=3, memory = 80%") == autoscale.Policy(1, 3, 0, 80, 300 * SECOND)


@pytest.mark.parametrize(
    ("text", "said"),
    [
        (web("true"), '"true" is not a setting'),
        (web("max=3,cpu=5,mem=5"), '"mem=5" is not a setting'),
        (web("cpu=70"), "max is missing"),
        (web("max=3"), "there is no target"),
        (web("max=3,cpu=5,cpu=6"), "cpu is given twice"),
        (web("min=0,max=3,cpu=70"), "min must be a whole number from 1"),
        (web("min=4,max=3,cpu=70"), r"min \(4\) is greater than max \(3\)"),
        (web("max=3,cpu=0.7"), "cpu must be a whole percentage"),
        (web("max=3,cpu=70,window=60"), "window must be a duration"),
        (web("max=3,memory=70"), "the service has neither"),
        (web("max=3,cpu=95", resources={"Limits": {"NanoCPUs": 10**9}}), "never add a replica.*at most 90"),
        (web(replicas=None), "cannot be used with mode global"),
        (web(Mode={"ReplicatedJob": {}}), "cannot be used with mode replicated-job"),
        (
            spec("web", template={"ContainerSpec": {"Image": "i", "Labels": {autoscale.LABEL: POLICY}}}),
            "service label",
        ),
    ],
    ids=lambda value: value[:20],
)
def test_policy_that_cannot_work_is_refused(text: str, said: str) -> None:
    with pytest.raises(InvalidArgument, match=said):
        Scaled(text)


@pytest.mark.parametrize(
    ("resources", "count", "said"),
    [
        ({}, 3, "one core"),
        ({"Limits": {"NanoCPUs": 750_000_000}}, 4, "the limit (0.75 CPU)"),
        (
            {"Limits": {"NanoCPUs": 10**9}, "Reservations": {"NanoCPUs": 500_000_000}},
            6,
            "the reservation (0.5 CPU)",
        ),
    ],
)
def test_percentage_is_of_the_reservation_or_limit_or_one_core(resources: Any, count: int, said: str) -> None:
    scaled = Scaled(web(resources=resources))
    assert scaled.load(1.5, 1.5, 1.5)[-1] == count
    assert f"cpu at 50% of {said}" in scaled.notes()


# ---- decisions


def test_spike_and_usage_within_the_tolerance_change_and_write_nothing() -> None:
    scaled = at_six()
    version = scaled.service.version
    assert set(scaled.load(3, 9, 9, *[3.25] * 9, *[2.75] * 9)) == {6}
    assert scaled.service.version == version


def test_steps_up_are_bounded_and_end_at_max() -> None:
    scaled = Scaled()
    assert scaled.load(*[20] * 10) == [2, 2, 6, 6, 6, 10, 10, 10, 10, 10]
    assert [(event["state"], event.get("replicas.new")) for event in scaled.events] == [
        ("active", None), ("active", "6"), ("active", "10"), ("limited", None),
    ]  # fmt: skip
    assert "the count is at max" in scaled.notes()
    assert "UTC: cpu averaged 1000% on 2 tasks (target 50%)" in scaled.notes()


def test_scales_down_to_the_peak_of_the_window_and_not_below_min() -> None:
    assert at_six().load(0, 0, 2, *[0] * 7) == [6, 6, 6, 6, 6, 6, 4, 4, 4, 2]


def test_tasks_that_do_not_start_add_no_demand() -> None:
    assert Scaled().load(*[2] * 12, agents=False)[2:] == [4] * 10


def test_the_resource_that_needs_more_replicas_decides() -> None:
    scaled = Scaled(web(POLICY + ",memory=50", resources={"Limits": {"MemoryBytes": 2 * GIB}}))
    assert scaled.load(*[1.5] * 12, memory=4 * GIB)[2:] == [4] * 10
    assert scaled.load(2.5, 2.5, 2.5, memory=4 * GIB)[-1] == 5


@pytest.mark.parametrize(("missed", "wait"), [(1, 1), (4, 6)])
def test_missing_metrics_pause_and_a_long_gap_restarts_the_window(missed: int, wait: int) -> None:
    scaled = at_six()
    assert set(scaled.load(0, 0, 0, 0, *[None] * missed)) == {6}
    assert "metrics are missing from node a" in scaled.notes()
    assert scaled.load(*[0] * (wait + 1)) == [6] * wait + [2]
    assert [event["state"] for event in scaled.events[2:]] == ["paused", "active", "active"]


def test_rollout_pauses_and_restarts_the_window() -> None:
    scaled = at_six()
    scaled.deploy(web(image="app:2"))
    assert set(scaled.load(*[20] * 5, *[0] * 9, agents=False)) == {6}
    assert "a rollout is in progress" in scaled.notes()
    scaled.run_agents()
    assert scaled.load(*[0] * 7) == [6] * 6 + [2]


# ---- updates


def test_update_keeps_the_count_within_the_new_bounds() -> None:
    scaled = at_six()
    [warning] = scaled.deploy(web(replicas=3))
    assert "runs 6 replicas instead of 3" in warning
    assert scaled.deploy(web(Mode={"Replicated": {}})) == ()
    scaled.deploy(web("max=5,cpu=50"))
    assert scaled.service.view.replicas == 5
    scaled.deploy(web(None, replicas=3))
    assert (scaled.service.view.replicas, scaled.service.autoscale, scaled.notes()) == (3, None, "")
    scaled.deploy(web(Mode={"Replicated": {}}))
    assert scaled.service.view.replicas == 3


def test_a_request_to_scale_is_refused() -> None:
    scaled = Scaled()
    read = scaled.service
    scaled.load(3, 3, 3)
    with pytest.raises(FailedPrecondition, match="autoscaled, so its replica count cannot be set to 2"):
        scaled.deploy(read.spec)
    with pytest.raises(FailedPrecondition, match="cannot be set to 9"):
        scaled.deploy(read.spec.replace('"Replicas":2', '"Replicas":9'), read.version)
    assert scaled.deploy(read.spec, read.version) == ()  # its count was the autoscaler's when it was read
    assert scaled.deploy(scaled.service.spec) == ()


def test_stack_plan_shows_no_change_of_the_count() -> None:
    scaled = at_six()

    def step(text: str) -> stack.Step:
        return stack.plan(
            scaled.now, scaled.state, stack.Stack("s", services=((text, ""),)), "seed", admit=ADMIT_STEP
        )[0]

    assert step(web()).action == "keep"
    changed = step(web(image="app:2"))
    assert ([item.new for item in changed.differences], changed.warnings) == (["app:2"], ())


def test_rollback_returns_to_the_users_previous_spec_with_the_present_count() -> None:
    scaled = Scaled()
    scaled.deploy(web(image="app:2"))
    scaled.run_agents()
    assert scaled.load(3, 3, 3)[-1] == 6
    scaled.deploy(scaled.service.spec, rollback="previous")
    assert (scaled.service.view.task_template.container.image, scaled.service.view.replicas) == ("app:1", 6)


def test_automatic_rollback_keeps_the_count() -> None:
    scaled = at_six()
    scaled.deploy(web("min=8,max=10,cpu=50", image="app:2", UpdateConfig={"FailureAction": "rollback"}))
    new = next(task for task in scaled.live("web") if task.view.container.image == "app:2")
    scaled.report(new, TaskState.FAILED)
    assert (scaled.service.view.task_template.container.image, scaled.service.view.replicas) == ("app:1", 8)


def test_only_the_autoscalers_writes_may_be_overtaken() -> None:
    scaled = Scaled()
    read = scaled.service
    scaled.load(3, 3, 3)
    for text, version in ((web(None), read.version), (web(), read.version - 1), (web(), 10**6)):
        with pytest.raises(OutOfSequence):
            scaled.deploy(text, version)
    assert scaled.deploy(json.dumps(json.loads(read.spec) | {"UpdateConfig": {}}), read.version) == ()
    assert scaled.service.view.replicas == 6
    scaled.load(5, 5, 5)
    with pytest.raises(OutOfSequence):
        scaled.deploy(web(), read.version)


def test_decision_about_an_outdated_spec_is_rejected() -> None:
    scaled = Scaled()
    policy = autoscale.parse(POLICY)
    command, _ = planner.decide(scaled.now, scaled.state, scaled.service, policy, Usage(), scaled.history)
    scaled.put(Put(scaled.service))
    with pytest.raises(OutOfSequence):
        scaled.submit(command)
