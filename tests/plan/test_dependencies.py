"""Start order: holds, their release, and repairs during a hold."""

import json

import pytest

from swarmpy.api import render
from swarmpy.features.stacks.plan import deploy as stack
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import NAMESPACE_LABEL, autoscale, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.pipeline import reconcile
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import PlanHarness, make_node, spec

JOB = {"Mode": {"ReplicatedJob": {}}, "template": {"RestartPolicy": {"Condition": "none"}}}


def needs(text):
    return {"Labels": {dependencies.LABEL: text}}


class Cluster(PlanHarness):
    """Submits commands through admission, and checks the incremental planner against the full one."""

    def __init__(self):
        incremental = reconcile.Planner()

        def planner(now, state):
            result = incremental.plan(now, state)
            assert result.changes == reconcile.plan(now, state).changes
            return result

        nodes = (make_node(name) for name in "ab")
        super().__init__(*nodes, planner=planner)

    def submit(self, command):
        self.now += 1000
        changes, result = admit(self.now, self.state, command, {})
        self.put(*changes)
        self.plan()
        return result.warnings

    def deploy(self, name, *args, rollback="", **fields):
        text = spec(name, *args, **fields)
        if (old := self.state.services.get(name)) is None:
            return self.submit(c.CreateService(id=name, spec=text))
        return self.submit(c.UpdateService(service=name, version=old.version, spec=text, rollback=rollback))

    def settle(self):
        for _ in range(4):
            self.run_agents()
            self.advance(6)

    def finish(self, name, state=TaskState.COMPLETE, err=""):
        self.run_agents()
        self.report(self.live(name)[0], state, err)

    def images(self, name):
        return sorted(task.view.container.image for task in self.live(name))

    def hold(self, name):
        return hold_status(self.now, self.state, self.state.services[name])


@pytest.fixture
def cluster():
    return Cluster()


@pytest.fixture
def held(cluster):
    """Two replicas of app:1, and an update to app:2 that waits for a running job."""
    cluster.deploy("job", **JOB)
    cluster.deploy("app", 2, **needs("job:completed"))
    cluster.finish("job")
    cluster.settle()
    cluster.deploy("job", image="app:2", **JOB)
    cluster.deploy("app", 2, image="app:2", **needs("job:completed"))
    cluster.settle()
    assert cluster.images("app") == ["app:1"] * 2
    return cluster


@pytest.mark.parametrize("replicas", [2, None])
@pytest.mark.parametrize(("condition", "state"), [("", TaskState.STARTING), (":healthy", TaskState.RUNNING)])
def test_first_start_waits_for_every_replica(cluster, replicas, condition, state):
    cluster.deploy("db", 2)
    cluster.deploy("app", replicas, **needs("DB" + condition))
    first, second = cluster.live("db")
    cluster.report(first, state)
    cluster.report(second, TaskState.STARTING if condition else TaskState.READY)
    assert not cluster.tasks("app")
    assert "first start held: waiting for db to " in explain(cluster.state, "app").notes[0]
    cluster.report(second, state)
    assert len(cluster.live("app")) == 2


def test_update_waits_for_the_new_run(held):
    assert held.hold("app").reason == "waiting for job to complete: 0/1 completed"
    assert "converged" not in explain(held.state, "app").summary
    held.finish("job")
    held.settle()
    assert held.images("app") == ["app:2"] * 2
    assert "app:1" in held.state.services["app"].previous_spec


def test_repairs_run_the_released_spec(held):
    before = {task.id for task in held.live("app")}
    held.finish("app", TaskState.FAILED, "boom")
    held.set_node("a", availability="drain")
    held.deploy("app", 3, image="app:2", **needs("job:completed"))
    held.settle()
    assert held.images("app") == ["app:1"] * 3
    before |= {task.id for task in held.live("app")}
    held.submit(c.RestartService(service="app"))
    held.settle()
    assert held.images("app") == ["app:1"] * 3
    assert before.isdisjoint(task.id for task in held.live("app"))
    assert held.hold("app") is not None


def test_clients_see_the_held_spec(held):
    service = held.state.services["app"]
    shown = json.loads(render.json_response(render.service(service)).body)
    images = [shown[key]["TaskTemplate"]["ContainerSpec"]["Image"] for key in ("Spec", "PreviousSpec")]
    assert images == ["app:2", "app:1"]
    assert "HeldSince" in shown


def test_failed_job_blocks_until_it_runs_again(held):
    held.finish("job", TaskState.FAILED, "task: non-zero exit (3)")
    assert held.hold("app").state == "blocked"
    assert "exit code 3" in held.hold("app").reason
    assert held.hold("app").reason.endswith("; fix the cause, then update job")
    held.deploy("job", image="app:3", **JOB)
    held.finish("job")
    assert held.hold("app") is None


def test_rollback_discards_a_held_update_and_is_not_held(held):
    tasks = held.live("app")
    held.deploy("app", rollback="previous")
    held.finish("job")
    held.settle()
    assert held.live("app") == tasks
    held.deploy("app", 2, image="app:3", **needs("job:completed"))
    held.settle()
    held.deploy("job", **JOB)
    held.deploy("app", rollback="previous")
    held.settle()
    assert held.images("app") == ["app:1"] * 2


def test_rollback_of_the_dependency_releases_nothing(held):
    held.deploy("job", rollback="previous", **JOB)
    held.finish("job")
    held.deploy("app", 3, image="app:2", **needs("job:completed"))
    assert "it was rolled back" in held.hold("app").reason
    held.deploy("app", 3, image="app:2", **needs("job:completed"))
    assert held.hold("app") is None


@pytest.mark.parametrize("failure_action", ["", "rollback", "pause"])
def test_healthy_waits_for_the_outcome_of_an_update(cluster, failure_action):
    cluster.deploy("db")
    cluster.deploy("app", **needs("db:healthy"))
    cluster.settle()
    cluster.deploy("db", image="db:2", UpdateConfig={"FailureAction": failure_action})
    cluster.deploy("app", image="app:2", **needs("db:healthy"))
    cluster.run_agents()
    assert "its update has not finished" in cluster.hold("app").reason
    if failure_action:
        cluster.finish("db", TaskState.FAILED, "boom")
    cluster.settle()
    assert cluster.images("app") == ["app:1" if failure_action else "app:2"]


def test_removed_dependency_blocks_until_it_is_dropped(held):
    held.submit(c.RemoveService(service="job"))
    assert "no such service" in held.hold("app").reason
    held.deploy("app", 2, image="app:2")
    held.settle()
    assert held.images("app") == ["app:2"] * 2


def test_cause_is_reported_through_a_chain(cluster):
    cluster.deploy("db", 0)
    assert "sets no health check" in cluster.deploy("job", **JOB, **needs("db:healthy"))[0]
    cluster.deploy("app", **needs("job:completed"))
    assert cluster.hold("app").state == "blocked"
    assert cluster.hold("app").reason.startswith("job is waiting for db to be healthy: it has no replicas")


def test_unschedulable_dependency_stalls(cluster):
    cluster.deploy("db", template={"Placement": {"Constraints": ["node.labels.ssd==1"]}})
    cluster.deploy("app", **needs("db"))
    assert cluster.hold("app").state == "stalled"


def test_held_update_keeps_its_network_and_reports_a_taken_port(held):
    held.create_ingress()
    network = held.create_network("back")
    port = {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 80}]}}
    held.deploy("app", 2, template={"Networks": [{"Target": "back"}]}, **port, **needs("job:completed"))
    with pytest.raises(FailedPrecondition, match="in use by service app"):
        held.submit(c.RemoveNetwork(network=network))
    held.deploy("other", **port)
    held.finish("job")
    assert "port '80' is already in use" in held.hold("app").reason
    held.submit(c.RemoveService(service="other"))
    assert held.hold("app") is None


def test_secret_rotation_keeps_the_held_update(held):
    held.submit(c.CreateFile(kind="secret", id="s1", spec='{"Name":"key"}', data=b"1"))
    secret = {"SecretID": "s1", "SecretName": "key", "File": {"Name": "key", "UID": "0", "GID": "0"}}
    template = {"ContainerSpec": {"Image": "app:2", "Secrets": [secret]}}
    held.deploy("app", 2, template=template, **needs("job:completed"))
    held.submit(c.ReviseFile(kind="secret", id="s1", new_id="s2", data=b"2"))
    held.finish("job")
    container = held.state.services["app"].view.task_template.container
    assert (container.image, container.files[0].id) == ("app:2", "s2")


def test_cycle_across_commands_is_refused(cluster):
    assert "dependency b does not exist" in cluster.deploy("a", **needs("b"))[0]
    cluster.deploy("b", **needs("c"))
    with pytest.raises(InvalidArgument, match="cycle c -> a -> b -> c:"):
        cluster.deploy("c", **needs("a"))
    with pytest.raises(InvalidArgument, match="cycle b -> b:"):
        cluster.deploy("b", **needs("b"))


@pytest.mark.parametrize(
    ("label", "error"),
    [("app:completed", "only a job completes"), ("job:healthy", "it is a job"), ("app:up", "unknown condition"),
     ("", "not a service name"), ("app,App", "listed twice")],
)  # fmt: skip
def test_bad_dependencies_are_refused(held, label, error):
    with pytest.raises(InvalidArgument, match=error):
        held.deploy("new", **needs(label))


def test_scheduled_job_can_wait_but_not_be_awaited(held):
    def deploy(image, **more):
        labels = {dependencies.LABEL: "job:completed", "io.swarmpy.schedule": "@daily", **more}
        held.deploy("cron", image=image, Labels=labels, **JOB)
        return held.state.services["cron"]

    held.finish("job")
    deploy("app:1")
    held.deploy("job", **JOB)
    assert deploy("app:2").runs.due
    assert not deploy("app:2", **{"io.swarmpy.schedule-suspend": "true"}).runs.due
    held.submit(c.RunJob(service="cron"))
    assert held.images("cron") == ["app:1"]
    held.finish("cron")
    held.finish("job")
    held.submit(c.RunJob(service="cron"))
    assert held.images("cron") == ["app:2"]
    with pytest.raises(InvalidArgument, match="it is a scheduled job"):
        held.deploy("new", **needs("cron:completed"))


def test_stack_stores_dependencies_first_and_compares_with_the_held_spec(cluster):
    def steps(**labels):
        owner = {NAMESPACE_LABEL: "s"}
        specs = (
            spec(name, image=f"app:{len(labels)}", Labels=owner | (needs(text)["Labels"] if text else {}))
            for name, text in labels.items()
        )
        found = stack.plan(
            cluster.now,
            cluster.state,
            stack.Stack("s", services=tuple((s, "") for s in specs)),
            "x",
            admit=ADMIT_STEP,
        )
        for step in found:
            if step.command:
                cluster.submit(step.command)
        return [(step.name, step.action, step.stage) for step in found]

    assert steps(a="b", b="") == [("b", "create", 0), ("a", "create", 1)]
    cluster.settle()
    assert steps(a="", b="a", c="") == [("a", "update", 0), ("c", "create", 0), ("b", "update", 1)]
    assert cluster.state.service_named("b").held
    assert {action for _, action, _ in steps(a="", b="a", c="")} == {"keep"}
    with pytest.raises(stack.StackError, match="cycle a -> b -> a"):
        steps(a="b", b="a")


def test_autoscaler_leaves_the_count_of_a_held_update_that_ends_autoscaling(cluster):
    autoscaled = {dependencies.LABEL: "job:completed", autoscale.LABEL: "min=2,max=9,cpu=70"}
    cluster.deploy("job", **JOB)
    cluster.deploy("app", 2, Labels=autoscaled)
    cluster.finish("job")
    cluster.deploy("job", image="app:2", **JOB)
    cluster.deploy("app", 6, image="app:2", **needs("job:completed"))
    version = cluster.state.services["app"].version
    cluster.submit(c.AutoscaleService(service="app", version=version, replicas=2, state="active"))
    assert cluster.images("app") == ["app:1"] * 2
    cluster.finish("job")
    assert cluster.state.services["app"].view.replicas == 6
