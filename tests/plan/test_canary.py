"""Canaries: what starts one, its tasks and steps, how it ends, and every other change in the meantime."""

import json
import random
from contextlib import suppress

import pytest
from msgspec.structs import replace

from swarmpy.model import commands as c
from swarmpy.model.errors import ClusterError, FailedPrecondition, InvalidArgument, OutOfSequence
from swarmpy.model.labels import ROUTES_LABEL, autoscale, canary, dependencies, volumes
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.streams.traffic import Counts, Versions
from swarmpy.model.streams.usage import Usage
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.autoscale import planner as autoscaler
from swarmpy.plan.canary import progression, status
from swarmpy.plan.dependencies.conditions import awaits_promotion
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.lookup.autoscale_policy import policy_of
from swarmpy.plan.pipeline import reconcile
from swarmpy.plan.rebalance import obstacles
from swarmpy.plan.volumes import survey
from swarmpy.sim.checkers import invariants
from swarmpy.state.changes import Put
from tests.features.stacks.harness import file, service
from tests.features.stacks.release_harness import Releases
from tests.plan.leader import admit, describe_command
from tests.sim.selection import sample

ROUTE = {ROUTES_LABEL: "shop.test,port=80,tls=off"}
DATA = {"Type": "volume", "Source": "data", "Target": "/data"}
KEY = {"Secrets": [{"SecretName": "key", "File": {"Name": "key", "UID": "0", "GID": "0"}}]}


def web(version, steps="25%", replicas=4, *, labels=None, container=None, name="web", **fields):
    labels = ({canary.LABEL: steps} if steps else {}) | (labels or {})
    container = {"Image": f"app:{version}"} | (container or {})
    return service(name, replicas, labels=labels, container=container, **fields)


def served(requests, errors=0):
    return Counts(responses=(0, requests - errors, 0, 0, errors))


class Canaries(Releases):
    """Plans incrementally, and compares each plan with one that starts from nothing."""

    def __init__(self, *nodes):
        super().__init__(*nodes)
        self.window = Versions()
        incremental = reconcile.Planner()

        def checked(now, state):
            planned = incremental.plan(now, state)
            assert planned.changes == reconcile.plan(now, state).changes
            return planned

        self.planner = checked

    def settle(self, rounds=6):
        for _ in range(rounds):
            if due := survey.next_survey(self.state):
                self.submit(replace(due, volumes={one.id: () for one in self.state.nodes}))
            super().settle(1)
            for one, running in status.with_canaries(self.state):
                if command := progression.decide(self.now, self.state, one, running, self.window):
                    self.submit(command)
            assert not invariants.check(self.state)

    @property
    def web(self):
        return self.state.service_named("web")

    def control(self, action, name="web"):
        self.submit(c.ControlUpdate(services=(self.state.service_named(name).id,), action=action))

    def edit(self, change):
        """Read, modify and write, as `docker service update` does."""
        raw = json.loads(self.web.requested.spec)
        change(raw)
        return self.change((json.dumps(raw), ""))

    def scale(self, replicas):
        self.edit(lambda raw: raw.update(Mode={"Replicated": {"Replicas": replicas}}))

    def stable(self):
        return [task for task in self.running(self.web.id) if not task.is_canary]

    def versions(self):
        """Return the image tags of the running stable tasks, and of the canary tasks."""
        tasks = sorted(self.running(self.web.id), key=lambda task: task.slot)
        return tuple(
            "".join(task.view.container.image[4:] for task in tasks if task.is_canary == side)
            for side in (False, True)
        )

    def actions(self):
        return [(item.action, item.percent) for item in self.web.canary.decisions]


@pytest.fixture
def h():
    harness = Canaries()
    harness.deploy(web(1))
    return harness


@pytest.fixture
def running(h):
    h.deploy(web(2))
    assert h.versions() == ("1111", "2")
    return h


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("", "is not a step"),
        ("10", "is not a step"),
        ("2.5%", "whole percentage"),
        ("5%:2m,", "is not a step"),
        ("5%:2", "needs a duration"),
        ("5%:0s", "needs a duration"),
        ("25%,5%", "larger share"),
        ("50%:1m,101%", "0% to 100%"),
    ],
)
def test_invalid_steps(text, problem):
    with pytest.raises(ValueError, match=problem):
        canary.parse(text)


def test_the_share_takes_effect_once_the_tasks_run(h):
    before = h.stable()
    h.change(web(2, "50%"))
    assert (h.web.canary.percent, len(h.live(h.web.id))) == (0, 6)
    h.settle()
    assert (h.web.canary.percent, h.versions(), h.stable()) == (50, ("1111", "22"), before)
    assert awaits_promotion(h.now, h.state, h.web)
    assert "a canary has 50% of the traffic" in explain(h.state, "web").summary


@pytest.mark.parametrize("event", ["crash", "drain", "down", "scale"])
def test_a_stable_task_comes_back_as_stable(running, event):
    victim = running.stable()[-1]
    name = victim.node_id.removeprefix("node-")
    if event == "crash":
        running.report(victim, TaskState.FAILED, "boom")
    elif event == "scale":
        running.scale(5)
    else:
        running.set_node(name, **{"availability": "drain"} if event == "drain" else {"state": NodeState.DOWN})
    running.settle()
    assert running.versions() == (("11111", "22") if event == "scale" else ("1111", "2"))
    assert running.actions() == [("start", 0), ("step", 25)]


def test_a_canary_task_that_loses_its_node_is_replaced(running):
    [task] = status.live_tasks(running.state, running.web)
    running.set_node(task.node_id.removeprefix("node-"), availability="drain")
    running.settle()
    assert (running.versions(), running.web.canary.state) == (("1111", "2"), "running")


def test_promotion_never_leaves_a_single_replica_without_a_task():
    h = Canaries()
    h.deploy(web(1, replicas=1))
    h.deploy(web(2, replicas=1))
    plan = h.planner

    def watching(now, state):
        assert h.running(h.web.id)
        return plan(now, state)

    h.planner = watching
    h.control("promote")
    h.settle()
    assert (h.versions(), h.web.update.state, h.states[-1]) == (("2", ""), "completed", "succeeded")
    assert not any(task.is_canary for task in h.tasks())
    h.change(web(2, replicas=1), rollback="previous")
    h.planner = plan
    h.settle()
    assert h.versions() == ("1", "")


@pytest.mark.parametrize("cause", ["starting", "restarted", "node lost"])
def test_a_canary_without_a_running_task_is_not_promoted(h, cause):
    h.change(web(2))
    if cause != "starting":
        h.settle()
        [task] = status.live_tasks(h.state, h.web)
        if cause == "restarted":
            h.submit(c.RestartService(service=h.web.id))
        else:
            h.set_node(task.node_id.removeprefix("node-"), state=NodeState.DOWN)
    with pytest.raises(FailedPrecondition, match="has no running task yet"):
        h.control("promote")
    h.settle()
    h.control("promote")
    h.settle()
    assert h.versions() == ("2222", "")


def test_promoted_tasks_give_way_to_a_replica_without_room():
    h = Canaries()
    limits = {"TaskTemplate": {"Placement": {"MaxReplicas": 1}}}

    def app(version, replicas):
        raw = json.loads(web(version, replicas=replicas)[0])
        raw["TaskTemplate"] |= limits["TaskTemplate"]
        return json.dumps(raw), ""

    h.deploy(app(1, 2))
    h.deploy(app(2, 2))
    h.scale(3)
    h.control("promote")
    h.settle(20)
    assert h.versions() == ("222", "")


@pytest.mark.parametrize("how", ["abort", "rollback", "crash"])
def test_an_abort_touches_no_stable_task(running, how):
    before = running.stable()
    if how == "crash":
        running.report(status.live_tasks(running.state, running.web)[0], TaskState.FAILED, "boom")
    elif how == "abort":
        running.control("abort")
    else:
        running.change(web(2), rollback="previous")
    running.settle()
    assert (running.stable(), running.versions()) == (before, ("1111", ""))
    assert running.web.requested.view.task_template.container.image == "app:1"
    assert running.web.update.state == "rollback_completed"
    assert sum(task.is_canary for task in running.tasks()) == 1, "it stays for its logs"
    assert running.states[1] == ("superseded" if how == "rollback" else "failed")
    with pytest.raises(FailedPrecondition, match="previous spec"):
        running.change(web(1), rollback="previous")
    with pytest.raises(FailedPrecondition, match="the last one was aborted"):
        running.control("promote")


def test_the_label_outlives_an_abort():
    h = Canaries()
    h.deploy(web(1, ""))
    h.deploy(web("2-crash"))
    h.edit(lambda raw: raw["TaskTemplate"]["ContainerSpec"].update(Image="app:3"))
    h.settle()
    assert h.versions() == ("1111", "3")


def test_a_canary_without_room_is_aborted(h):
    h.deploy(web(2, constraints=["node.labels.gpu==yes"]))
    h.settle(20)
    assert "could not be started for 60 s: no suitable node" in h.web.canary.reason


def test_steps_run_by_themselves(h):
    h.deploy(web(2, "5%:30s,50%:30s"))
    assert (h.web.canary.percent, h.versions()) == (5, ("1111", "2"))
    h.settle(10)
    assert (h.web.canary.percent, h.versions()) == (50, ("1111", "22"))
    h.settle(20)
    assert h.versions() == ("2222", "")
    assert h.actions() == [("start", 0), ("step", 5), ("step", 50), ("promote", 50)]
    assert h.states == ["succeeded", "succeeded"]


@pytest.mark.parametrize(
    ("window", "state"),
    [
        (Versions(served(9), served(1)), "running"),
        (Versions(served(9000, 9), served(1000, 1)), "promoted"),
        (Versions(served(900), served(100, 100)), "aborted"),
    ],
)
def test_the_requests_decide(window, state):
    h = Canaries()
    h.deploy(web(1, labels=ROUTE))
    assert not any("503" in text for text in h.change(web(2, "10%:5s", 1, labels=ROUTE)).warnings)
    h.window = window
    h.settle()
    assert h.web.canary.state == state
    assert h.web.canary.candidate.requests == window.canary.requests
    assert "request" in h.web.canary.reason


def test_a_decision_applies_once(h):
    h.change(web(2, "5%:9s,10%:9s,20%:9s"))
    h.run_agents()
    h.advance(10)
    command = progression.decide(h.now, h.state, h.web, h.web.canary, Versions())
    read = h.web
    h.submit(command)
    with pytest.raises(OutOfSequence):
        h.submit(command)
    h.submit(c.UpdateService(service=read.id, version=read.version, spec=read.requested.spec))
    assert (h.web.canary.step, h.web.canary.percent) == (1, 10)
    read = h.web
    h.control("abort")
    with pytest.raises(OutOfSequence):  # or a client that only scales would start it again
        h.submit(c.UpdateService(service=read.id, version=read.version, spec=read.requested.spec))


def test_pause_and_resume_of_steps(h):
    h.deploy(web(2, "0%,10%:30s"))
    h.settle(20)
    assert h.web.canary.percent == 0
    h.control("resume")
    assert h.actions()[-2:] == [("resume", 0), ("step", 10)]
    h.control("pause")
    h.settle(20)
    assert (h.web.canary.state, h.web.canary.percent) == ("paused", 10)
    h.control("resume")
    h.settle(12)
    assert h.versions() == ("2222", "")


def test_pause_holds_a_rolling_update_until_resume(h):
    h.change(web(2, ""))
    h.control("pause")
    h.settle()
    h.edit(lambda raw: raw["Labels"].update(note="x"))
    assert [step.action for step in h.deploy(web(2, "", labels={"note": "x"}))] == ["keep"]
    assert (h.versions(), h.states[-1]) == (("1111", ""), "running")
    h.control("resume")
    h.settle()
    assert (h.versions(), h.states[-1]) == (("2222", ""), "succeeded")
    for action in ("pause", "resume"):
        with pytest.raises(FailedPrecondition, match="has no"):
            h.control(action)


def test_what_a_deployment_does_to_a_running_canary(running):
    [task] = status.live_tasks(running.state, running.web)
    assert [step.action for step in running.deploy(web(2))] == ["keep"]
    running.deploy(web(2, labels={"team": "a"}))
    assert status.live_tasks(running.state, running.web) == [task]
    assert running.web.view.labels["team"] == "a"
    [step] = running.deploy(web(3))
    assert step.notes == ("the new version replaces the running canary, with the steps 25%",)
    assert running.versions() == ("1111", "3")
    assert running.actions() == [("replace", 25), ("start", 0), ("step", 25)]
    running.deploy(web(1))
    assert (running.versions(), running.web.canary.state) == (("1111", ""), "replaced")
    assert running.states[-2:] == ["superseded", "succeeded"]


def test_removing_the_label_promotes(running):
    assert "is promoted" in running.change(web(2, "")).warnings[0]
    running.settle()
    assert running.versions() == ("2222", "")


def test_a_restart_replaces_both_versions_with_themselves(running):
    before = {task.id for task in running.running(running.web.id)}
    running.submit(c.RestartService(service=running.web.id))
    running.settle()
    assert running.versions() == ("1111", "2")
    assert before.isdisjoint(task.id for task in running.running(running.web.id))
    running.control("promote")
    running.settle()
    assert running.versions() == ("2222", "")


def test_ports_and_placement_alone_start_no_canary(h):
    ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}
    h.deploy(web(1, EndpointSpec=ports, constraints=["node.role==worker"]))
    assert h.web.canary is None
    assert h.nodes_of("web") == ["w1", "w1", "w2", "w2"]


def test_secrets_of_both_versions_are_kept_and_rotated():
    h = Canaries()
    for version in (1, 2):
        h.deploy(web(version, container=KEY), files=(file("secret", "key", b"%d" % version),))

    def contents():
        tasks = sorted(h.running(h.web.id), key=lambda task: task.slot)
        return b"".join(h.state.secrets[task.view.container.files[0].id].data for task in tasks)

    assert contents() == b"11112"
    for data in (b"3", b"4"):
        latest = max(h.state.secrets, key=lambda secret: secret.revision)
        h.submit(c.ReviseFile(kind="secret", id=latest.id, new_id=f"key{data.decode()}", data=data))
        h.settle()
        assert (contents(), h.versions()) == (
            (b"33333", ("1111", "2")) if data == b"3" else (b"4444", ("1111", ""))
        )
        with suppress(FailedPrecondition):
            h.control("abort")


def test_an_atomic_release_is_rolled_back_without_canaries():
    h = Canaries()
    h.deploy(web(1), web(1, "10%:1s", name="api"), web(1, name="admin"))
    h.deploy(web(2), web(2, "10%:1s", name="api"), web(2, name="admin"), atomic=True)
    assert h.images("api") == {"app:2"}
    h.control("abort")
    h.settle(12)
    assert h.states == ["succeeded", "failed", "succeeded"]
    assert h.releases[1].reason == "service web: canary aborted: requested by a user"
    assert h.images() == h.images("api") == h.images("admin") == {"app:1"}


@pytest.mark.parametrize("action", ["promote", "abort"])
def test_a_dependent_service_waits_for_the_outcome(action):
    h, needs = Canaries(), {dependencies.LABEL: "web"}
    for version in (1, 2):
        h.deploy(web(version), web(version, "10%:1s", name="front", labels=needs))
    assert awaits_promotion(h.now, h.state, h.state.service_named("front"))
    h.control(action)
    h.settle(16)
    front = h.state.service_named("front")
    if action == "promote":
        assert (h.images("front"), front.canary.state) == ({"app:2"}, "promoted")
    else:
        assert (h.images("front"), hold_status(h.now, h.state, front).state) == ({"app:1"}, "blocked")


@pytest.mark.parametrize(
    ("fields", "reason"),
    [
        ({"Mode": {"Global": {}}}, "mode global"),
        ({"Mode": {"ReplicatedJob": {}}}, "mode replicated-job"),
        ({"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishMode": "host"}]}}, "host mode"),
        ({"networks": ["host"]}, "host network"),
        ({"replicas": 1, "mounts": [DATA]}, "volume data"),
        ({"mounts": [DATA | {"Source": "data-{{.Task.Slot}}"}]}, "volume data-1"),
        ({"mounts": [DATA | {"Source": ""}], "labels": {volumes.LABEL: "auto"}}, "volume .*data"),
    ],
)
def test_refusals(running, fields, reason):
    with pytest.raises(InvalidArgument, match=reason):
        running.submit(c.CreateService(id="new", spec=web(1, name="other", **fields)[0]))
    if "Mode" not in fields:
        with pytest.raises(InvalidArgument, match=reason):
            running.change(web(3, **fields))


def test_a_volume_cannot_become_single_writer_during_a_canary():
    h = Canaries()
    h.put(Put(replace(h.state.cluster, spec=json.dumps({"Labels": {volumes.LABEL: "none"}}))))
    h.deploy(web(1, replicas=1, mounts=[DATA]))
    h.change(web(2, replicas=1, mounts=[DATA]))
    h.put(Put(replace(h.state.cluster, spec="{}")))
    h.plan()
    assert "only one task may write" in h.web.canary.reason
    with pytest.raises(InvalidArgument, match="only one task may write"):
        h.change(web(2, replicas=1, mounts=[DATA]))


def test_a_canary_that_shares_a_volume_cannot_be_scaled_to_a_single_writer():
    h = Canaries()
    for version in (1, 2):
        h.deploy(web(version, replicas=2, mounts=[DATA]))
    with pytest.raises(InvalidArgument, match="only one task may write"):
        h.scale(1)


def test_a_shared_volume_neither_records_nor_duplicates_a_canary_task():
    h = Canaries()
    for version in (1, 2):
        h.deploy(web(version, mounts=[DATA]))
    [task] = status.live_tasks(h.state, h.web)
    assert {user.slot for volume in h.state.volumes for user in volume.users} == {1, 2, 3, 4}
    h.submit(c.HoldVolume(name="data", node_id=task.node_id, holder="export", ttl=10**9))
    assert {item.view.container.image for item in h.tasks() if item.is_canary} == {"app:2"}
    h.settle()
    assert h.versions() == ("1111", "2")


def test_a_candidate_whose_port_was_taken_is_not_promoted(h):
    ports = {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}
    h.change(web(2, "10%:5s", EndpointSpec=ports))
    h.submit(c.CreateService(id="other", spec=web(1, "", name="other", EndpointSpec=ports)[0]))
    h.settle()
    assert "it cannot be promoted: port '8080' is already in use" in h.web.canary.reason


def test_autoscaling_and_rebalancing_wait(running):
    running.edit(lambda raw: raw["Labels"].update({autoscale.LABEL: "max=9,cpu=50"}))
    one = running.web
    command, _ = autoscaler.decide(
        running.now, running.state, one, policy_of(one.view), Usage({}, {}), autoscaler.History()
    )
    assert command.reason == obstacles.busy(running.state, one) == "a canary is running"


def test_audit_lines(running):
    def phrases(command):
        changes, _ = admit(running.now, running.state, command, {})
        return [entry.phrase for entry in describe_command(running.state, command, changes, None)]

    one = running.web
    for action, phrase in {"promote": "promoted", "abort": "aborted", "pause": "paused"}.items():
        assert phrases(c.ControlUpdate(services=(one.id,), action=action)) == [f"canary {phrase}"]
    update = c.UpdateService(service=one.id, version=one.version, spec=web(3)[0])
    assert phrases(update) == ["service updated", "canary replaced", "canary started"]


@pytest.mark.parametrize("seed", sample(range(8), 0, 1))
def test_no_replica_runs_a_version_that_was_not_promoted(seed):
    rng, h, promoted, version = random.Random(seed), Canaries(), {"app:0"}, 0
    h.deploy(web(0))
    for _ in range(40):
        version, task = version + 1, rng.choice(h.live(h.web.id))
        operations = [
            lambda: h.change(web(version, rng.choice(["0%", "30%:4s", "10%:4s,60%"]))),  # noqa: B023
            lambda: h.control(rng.choice(["promote", "abort", "pause", "resume"])),
            lambda: h.scale(rng.randint(1, 6)),
            lambda: h.submit(c.RestartService(service=h.web.id)),
            lambda: h.change((h.web.requested.spec, ""), rollback="previous"),
            lambda: h.set_node(rng.choice(["w1", "w2"]), availability=rng.choice(["active", "drain"])),
            lambda: task.status.state is TaskState.RUNNING and h.report(task, TaskState.FAILED, "x"),  # noqa: B023
            lambda: h.settle(1),
        ]
        candidate = h.web.requested.view.task_template.container.image
        with suppress(ClusterError):
            rng.choice(operations)()
        if h.web.canary and h.web.canary.state == "promoted":
            promoted.add(candidate)
        assert {task.view.container.image for task in h.tasks() if not task.is_canary} <= promoted
    h.submit(c.RemoveService(service=h.web.id))
    h.settle(2)
    assert not h.tasks()
