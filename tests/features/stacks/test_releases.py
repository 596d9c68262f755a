"""Releases: what is recorded, how one ends, what it keeps alive, and going back."""

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stack
from swarmpy.features.stacks.plan.releases import execution, rollback
from swarmpy.features.stacks.plan.releases.problems import release_problems
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import ROUTES_LABEL, autoscale, checkpoints, dependencies, volumes
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import Image
from swarmpy.plan import images
from swarmpy.plan.http_routes.outages import find_outage
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.problems.services import assess
from swarmpy.plan.volumes.mounts import task_volumes
from swarmpy.state import serialization
from tests.features.rules import ADMIT_STEP
from tests.features.stacks.harness import file, network, service
from tests.features.stacks.release_harness import ALICE, JOB, Releases, app

ANONYMOUS = {"Type": "volume", "Target": "/data"}


@pytest.fixture
def h():
    return Releases()


@pytest.mark.parametrize("action", ["pause", "rollback", "continue"])
def test_rollback_skips_the_release_that_crashed(h, action):
    for version in (2, "3-crash", 4):
        h.deploy(app(version, UpdateConfig={"FailureAction": action, "Parallelism": 1}))
    assert h.states == ["succeeded", "failed", "succeeded"]
    assert h.releases[1].failed == ("web",)
    h.roll_back()
    assert h.images() == {"app:2"}
    last = h.releases[-1]
    assert (last.number, last.state, last.restores, last.author) == (4, "succeeded", 1, "alice@m1")
    assert last.specs == h.releases[0].specs
    assert serialization.load(serialization.save(h.state)).releases == h.state.releases


def test_atomic_release_returns_every_service(h):
    h.deploy(app(1), app(1, "worker"), app(1, "old"))
    h.deploy(app("2-crash"), app(2, "worker"), app(2, "new"), atomic=True, prune=True)
    assert h.states == ["succeeded", "failed", "succeeded"]
    assert {one.name: h.images(one.name) for one in h.state.services} == {
        name: {"app:1"} for name in ("web", "worker", "old")
    }


@pytest.mark.parametrize("atomic", [True, False])
def test_only_a_release_that_stays_advises_a_rollback(atomic):
    h = Releases()
    mounts = [{"Type": "volume", "Source": "data", "Target": "/data"}]
    for version in (1, "2-crash"):
        container = {"Image": f"app:{version}", "Mounts": mounts}
        labels = {ROUTES_LABEL: "shop.test,port=80,tls=off", checkpoints.LABEL: "false"}
        h.deploy(service("web", 1, container=container, labels=labels), atomic=atomic)
    assert "update paused" in h.releases[1].reason
    assert ("run 'swarmpy stack rollback s'" in h.releases[1].reason) is not atomic
    assert h.images() == ({"app:1"} if atomic else set())


def test_a_failed_rollback_advises_no_further_rollback():
    h = Releases()
    mounts = [{"Type": "volume", "Source": "data", "Target": "/data"}]
    labels = {ROUTES_LABEL: "shop.test,port=80,tls=off", checkpoints.LABEL: "false"}
    for version in ("1-crash", 2):
        h.deploy(service("web", mounts=mounts, container={"Image": f"app:{version}"}, labels=labels))
    h.roll_back(to=1)
    assert "update paused" in h.releases[-1].reason
    assert "stack rollback" not in h.releases[-1].reason
    assert "swarmpy service logs web" in find_outage(h.state, h.state.service_named("web")).advice


def test_the_problem_of_a_failed_rollback_advises_a_deployment(h):
    for version in ("1-crash", 2):
        h.deploy(app(version))
    h.roll_back(to=1)
    problems = release_problems(Facts(h.now, h.now, h.state, None, frozenset(), {}))
    [fix] = (problem.fix for problem in problems if problem.subject == h.releases[-1].id)
    assert fix.endswith("deploy a version that works")


def test_a_scripts_rollback_after_a_failed_atomic_deployment_keeps_the_good_version(h):
    for version in (1, 2, "3-crash"):
        h.deploy(app(version), atomic=True)
    assert rollback.choose_target(h.state, h.releases[-1], None).number == 2


def test_atomic_first_release_says_that_nothing_was_rolled_back(h):
    h.deploy(app("crash"), atomic=True)
    assert h.states == ["failed"]
    assert "it was not rolled back: no release" in h.releases[0].reason


def test_crash_loop_without_a_restart_delay_fails_the_release(h):
    template = {"ContainerSpec": {"Image": "app:crash"}, "RestartPolicy": {"Delay": 0}}
    h.deploy(service("web", TaskTemplate=template))
    assert "its tasks keep failing" in h.releases[0].reason


def test_a_failed_release_whose_services_have_recovered_counts_as_successful(h):
    h.deploy(app("crash"), app(1, "worker"))
    h.deploy(app(1, constraints=["node.labels.ssd==1"]), app(1, "worker"))
    assert h.states[-1] == "failed"
    h.set_node("w1", labels={"ssd": "1"})
    h.settle()
    h.deploy(app(2), app(1, "worker"))
    assert h.states == ["failed", "succeeded", "succeeded"]


def test_a_release_that_was_rolled_back_stays_failed_after_a_restart(h):
    h.deploy(app(1))
    h.deploy(app("2-crash", UpdateConfig={"FailureAction": "rollback"}))
    h.submit(c.RestartService(service=h.state.service_named("web").id))
    h.settle()
    h.deploy(app(3))
    assert h.states == ["succeeded", "failed", "succeeded"]
    assert h.releases[1].failed == ("web",)


def test_warnings_for_specs_that_failed(h):
    h.deploy(app(2))
    h.deploy(app("3-crash", UpdateConfig={"FailureAction": "rollback"}))
    for again in (app("3-crash"), app("3-crash", container={"Env": ["A=1"]})):
        (step,) = h.steps(stack.Stack("s", services=(again,)))
        assert "that failed in release 2" in step.warnings[0]
    assert h.deploy(app("3-crash"))[0].warnings
    assert not h.deploy(app(4))[0].warnings
    (warning,) = h.change(app(4), rollback="previous").warnings
    assert "never ran successfully: 'swarmpy stack rollback s --to 1'" in warning


def test_requests_of_one_process_form_one_release(h):
    h.deploy(app(1), app(1, "worker"))
    h.change(app(2))
    h.change(app(2, "worker"))
    h.change(app(2, "worker"))  # no change
    assert [(one.source, one.changed) for one in h.releases[1:]] == [("api", ("web", "worker"))]
    h.change(app(3))
    h.change(app(3, "worker"), replace(ALICE, pid=8))
    h.settle()
    assert h.states == ["succeeded", "superseded", "superseded", "succeeded"]
    used = {key for release in h.releases for key in release.specs}
    assert h.state.release_specs.rows.keys() == used
    assert len(used) == 6


def test_requests_of_an_unknown_process_are_grouped_only_briefly(h):
    h.deploy(app(1, "a"), app(1, "b"), app(1, "c"))
    for name, pause in (("a", 1), ("b", 10), ("c", 0)):
        h.change(app(2, name), replace(ALICE, pid=0))
        h.advance(pause)
    assert [one.changed for one in h.releases[1:]] == [("a", "b"), ("c",)]


def test_autoscaling_and_restarts_are_no_releases(h):
    limits = {"ContainerSpec": {"Image": "app:1"}, "Resources": {"Reservations": {"NanoCPUs": 10**7}}}
    labels = {autoscale.LABEL: "min=1,max=5,cpu=50%"}
    h.deploy(service("web", 2, labels=labels, TaskTemplate=limits))
    web = h.state.service_named("web")
    h.submit(c.AutoscaleService(service=web.id, version=web.version, replicas=4, state="active"))
    h.submit(c.RestartService(service=web.id))
    h.settle()
    assert h.states == ["succeeded"]
    assert [
        step.action for step in rollback.plan(h.now, h.state, h.releases[0], "seed", admit=ADMIT_STEP)
    ] == ["keep"]


def test_limit_keeps_the_last_success_and_removal_ends_the_history(h):
    h.set_limit("2")
    h.deploy(app(1))
    for number in range(4):
        h.deploy(app(f"{number}-crash"))
    assert [release.number for release in h.releases] == [1, 4, 5]
    assert len(h.state.release_specs) == 3
    h.submit(c.RemoveService(service=h.state.service_named("web").id))
    assert len(h.state.releases) == len(h.state.release_specs) == 0
    for value in ("0", "101", "ten", ""):
        with pytest.raises(InvalidArgument, match="use a number from 1 to 100"):
            h.set_limit(value)


def test_images_and_secrets_survive_pruning_until_their_release_expires(h):
    h.set_limit("4")
    h.submit(c.RecordImage(image=Image(id="a" * 64, os="linux", architecture="amd64"), name="app:1"))
    secret = {"Secrets": [{"SecretName": "key", "File": {"Name": "key", "UID": "0", "GID": "0"}}]}
    for version in (1, 2, 3):
        h.deploy(app(version, container=secret), files=(file("secret", "key", b"v%d" % version),))
    assert "stays for a rollback to release 3" in h.deploy(app(4), prune_files=True)[-1].notes[0]
    assert not images.unused(h.state)
    h.roll_back(1)
    (reference,) = h.state.service_named("web").view.task_template.container.files
    assert h.state.secrets[reference.id].data == b"v1"
    assert h.images() == {f"app:1@sha256:{'a' * 64}"}
    for version in range(5, 9):
        h.deploy(app(version))
    assert [item.data for item in h.state.secrets] == [b"v3"]
    assert len(images.unused(h.state)) == 1


def test_rollback_without_its_secret_changes_nothing(h):
    secret = {"Secrets": [{"SecretName": "key", "File": {"Name": "key", "UID": "0", "GID": "0"}}]}
    h.deploy(app(1, container=secret), files=(file("secret", "key"),))
    h.deploy(app(2))
    h.submit(c.RemoveFile(kind="secret", id=next(iter(h.state.secrets)).id))
    with pytest.raises(stack.StackError, match="its secret key was removed"):
        h.roll_back()


def test_rollback_neither_runs_nor_awaits_a_migration_unless_asked(h):
    def deploy(version, job):
        template = {"ContainerSpec": {"Image": f"job:{job}"}, "RestartPolicy": {"Condition": "none"}}
        waits = {dependencies.LABEL: "migrate:completed"}
        h.start(
            h.steps(
                stack.Stack(
                    "s",
                    services=(
                        service("migrate", Mode=JOB, TaskTemplate=template),
                        app(version, labels=waits),
                    ),
                )
            )
        )
        h.run_agents()
        for task in h.running(h.state.service_named("migrate").id) if job != "crash" else ():
            h.report(task, TaskState.COMPLETE)
        h.settle()

    for version, job in ((1, 1), (2, 2), (3, "crash")):
        deploy(version, job)
    assert h.states == ["succeeded", "succeeded", "failed"]
    migrate = h.state.service_named("migrate")
    assert assess(h.now, h.state, migrate).status.severity == "critical"
    h.roll_back(1)
    status = assess(h.now, h.state, migrate).status
    assert (status.label, status.severity) == ("Rolled back", None)
    assert (h.images(), h.states[-1]) == ({"app:1"}, "succeeded")
    assert h.state.service_named("migrate") == migrate
    h.roll_back(1, run_jobs=True)
    assert h.images("migrate") == {"job:1"}
    deploy(4, "crash")
    assert assess(h.now, h.state, h.state.service_named("migrate")).status.severity == "critical"


def test_rollback_keeps_anonymous_volumes_and_restores_networks(h):
    h.deploy(app(1, networks=["back"]), networks=(network("back"),))
    h.deploy(app(2), app(2, "db", mounts=[ANONYMOUS], labels={volumes.LABEL: volumes.PREFERRED}))
    h.submit(c.RemoveNetwork(network=h.state.network_named("back").id))
    actions = {step.name: step.action for step in h.roll_back()}
    assert actions == {"db": "leave", "back": "create", "web": "update"}
    assert (h.images(), h.images("db"), h.states[-1]) == ({"app:1"}, {"app:2"}, "succeeded")


def test_rollback_removes_a_service_whose_anonymous_volume_outlives_it(h):
    def volumes_in_use():
        tasks = h.running(h.state.service_named("db").id)
        return {(name, task.node_id) for task in tasks for name in task_volumes(h.state, task, task.node_id)}

    h.deploy(app(1))
    h.deploy(app(2), app(2, "db", mounts=[ANONYMOUS]))
    before = volumes_in_use()
    assert {step.name: step.action for step in h.roll_back()} == {"db": "remove", "web": "update"}
    assert {(volume.name, volume.node_id) for volume in h.state.volumes} == before
    h.deploy(app(3), app(3, "db", mounts=[ANONYMOUS]))
    assert (volumes_in_use(), len(before)) == (before, 2)


def test_recreation_continues_from_the_stored_state(h):
    h.deploy(app(1, networks=["back"]), networks=(network("back"),))
    changed = (network("back", Internal=True),)
    h.start(h.steps(stack.Stack("s", changed, services=(app(2, networks=["back"]),), recreate=True)))
    assert h.releases[-1].steps
    assert not h.state.services
    with pytest.raises(FailedPrecondition, match="release 2 of stack s is still being applied"):
        h.start([])
    h.state = serialization.load(serialization.save(h.state))
    h.settle()
    assert (h.images(), h.states) == ({"app:2"}, ["succeeded", "succeeded"])
    assert h.state.network_named("back").view.internal


def test_rejected_later_step_fails_the_release(h, monkeypatch):
    monkeypatch.setattr(execution, "MAX_STEPS", 1)
    h.deploy(app(1))
    h.start(h.steps(stack.Stack("s", services=(app(2), app(2, "new")))), atomic=True)
    h.submit(c.CreateService(id="other", spec=app(1, "new", Labels={})[0]))
    h.settle()
    assert h.states == ["succeeded", "failed", "succeeded"]
    assert h.releases[1].reason.startswith("service new: name conflicts")
    assert h.images() == {"app:1"}
