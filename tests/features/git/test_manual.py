"""What commits and rollbacks do to an operator's changes, and which release a rollback chooses."""

import json
import random

import pytest
from msgspec.structs import replace

from swarmpy.features.git.plan import deployment, manual, status
from swarmpy.features.stacks.plan.deploy import Stack
from swarmpy.features.stacks.plan.releases import steps
from swarmpy.features.stacks.plan.settings.deployment import listed
from swarmpy.migrations.state import convert
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, Unavailable
from swarmpy.model.labels import ROUTES_LABEL, cron, dependencies
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import FollowSettings, Override, Release, StackGrants, StackSettings
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.settings import changes
from swarmpy.plan.settings.specs import SUSPEND_LABEL
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state import serialization
from swarmpy.state.changes import Delete, Put
from tests.features.git.plan_harness import REPOSITORY
from tests.features.stacks.harness import service
from tests.features.stacks.release_harness import ALICE, JOB, Releases
from tests.sim.selection import sample

ROUTE = "shop.test,tls=off,port=80"
KINDS = ("maintenance", "stopped", "suspended")


def member(name, image, replicas=1, restart="any", env=(), volume="", **fields):
    container = {"Image": image, "CapabilityDrop": ["CAP_NET_RAW"], "Env": list(env)}
    if volume:
        container["Mounts"] = [{"Type": "volume", "Source": volume, "Target": "/data"}]
    template = {"ContainerSpec": container, "RestartPolicy": {"Condition": restart}}
    return service(f"s_{name}", replicas, TaskTemplate=template, **fields)


def files(version, workers=2):
    return (
        member("web", f"app:{version}", labels={ROUTES_LABEL: ROUTE}),
        member("worker", f"app:{version}", workers),
        member("report", f"app:{version}", restart="none", Mode=JOB, labels={cron.LABEL: "0 3 1 6 *"}),
    )


class Followed(Releases):
    """Tasks of the image "migrate" complete, unless they crash. `migrations` has the image of each run."""

    def __init__(self, *nodes):
        super().__init__(*nodes)
        self.put(Put(replace(self.state.cluster, feature_level=FEATURE_LEVEL)))
        self.migrations = []
        self.put(Put(StackGrants(id="s", grants=("host=shop.test",))))
        self.follow()

    def follow(self, **fields):
        self.submit(
            c.FollowStack(stack="s", repository=REPOSITORY, settings=FollowSettings(branch="main"), **fields)
        )

    def run_agents(self):
        super().run_agents()
        for task in self.state.tasks:
            image = task.view.container.image
            if task.status.state == TaskState.RUNNING and image.startswith("migrate"):
                self.migrations.append(image)
                self.report(task, TaskState.FAILED if image.endswith("crash") else TaskState.COMPLETE)

    def push(self, *services, **options):
        self.submit(c.RecordPoll(stack="s", at=self.now, heads={"main": f"c{self.state.version}"}))
        return self.build(*services, **options)

    def build(self, *services, meanwhile=lambda: None):
        """Release the last build as the leader does, and return its log."""
        build = status.last_build(self.state, "s")
        stack = Stack("s", services=services, prune=True)
        stack = manual.with_settings(self.state, stack, build)
        planned = manual.annotated(self.state, "s", self.steps(stack))
        encoded = steps.encode(steps.from_plan(planned))
        release = Release(
            id=build.id,
            stack="s",
            source="deploy",
            commit=build.commit,
            atomic=True,
            steps=encoded,
            settings=stack.settings,
        )
        meanwhile()
        self.submit(c.UpdateBuild(id=build.id, outcome="deployed", release=release))
        self.settle()
        self.submit(c.SettleBuilds())
        return "\n".join(deployment.report("s", deployment.Request(), planned))

    def edit(self, name, replicas=None, labels=None):
        spec = json.loads(self.state.service_named(f"s_{name}").spec)
        spec["Labels"] |= labels or {}
        if replicas is not None:
            spec["Mode"] = {"Replicated": {"Replicas": replicas}}
        warnings = self.change((json.dumps(spec), "")).warnings
        self.settle(12)
        return " ".join(warnings)

    def switch(self, kind, on=True):
        if kind == "stopped":
            return self.edit("worker", 0 if on else 2)
        if kind == "maintenance":
            return self.edit("web", labels={ROUTES_LABEL: f"{ROUTE},maintenance={json.dumps(on)}"})
        return self.edit("report", labels={SUSPEND_LABEL: json.dumps(on)})

    def view(self, name):
        return self.state.service_named(f"s_{name}").view

    def in_effect(self):
        found = (
            self.view("web").routes[0].maintenance,
            self.view("worker").replicas == 0,
            self.view("report").labels.get(SUSPEND_LABEL) == "true",
        )
        return {kind for kind, is_on in zip(KINDS, found, strict=True) if is_on}


@pytest.fixture
def h():
    found = Followed()
    found.push(*files(1))
    return found


@pytest.mark.parametrize("seed", sample(range(3), 0))
def test_only_the_operator_starts_and_ends_overrides(h, seed):
    rng = random.Random(seed)
    h.set_limit(str((1, 2, 10)[seed]))
    h.push(*files(2))
    expected = set()
    for version in range(3, 28):
        event = rng.choice((*KINDS, "commit", "crash", "readme", "rollback"))
        before = h.images("s_web")
        if event in KINDS:
            expected ^= {event}
            assert "reverts" not in h.switch(event, event in expected)
        elif event == "rollback":
            h.roll_back()
        elif event == "crash":
            h.push(*files(f"{version}-crash", workers=3))
        elif event == "readme":
            assert "reverts" not in h.push(*files(min(before).removeprefix("app:")))
        else:
            assert "reverts" not in h.push(*files(version))
        assert (h.images("s_web") != before) == (event in ("commit", "rollback")), event
        assert h.in_effect() == {item.kind for item in listed(h.state, "s")} == expected, event
    assert serialization.load(serialization.save(h.state)).releases == h.state.releases


def store_as_0_8(h, route):
    """Replace the stack's settings with what 0.8.0 stored for those of the test below."""
    web = Override(service="s_web", kind="maintenance", route="shop.test")
    overrides = (
        Override(service="s_worker", kind="stopped", replicas=2),
        Override(service="s_report", kind="suspended"),
        *(web, replace(web, kind="max-requests", value="4"), replace(web, kind="deny", value="192.0.2.7/32")),
    )
    for release in h.releases:
        has_overrides = release.source == "deploy" and release.number > 1
        h.put(Put(replace(release, settings=None, overrides=overrides if has_overrides else ())))
    h.put(
        Delete("stack-setting", "s"),
        Put(replace(h.state.follows["s"], settings=FollowSettings(branch="main", routes={"web": route}))),
        Put(replace(h.state.cluster, feature_level=FEATURE_LEVEL - 1)),
    )


@pytest.mark.parametrize("commits_meanwhile", [0, 2])
def test_an_upgrade_turns_stored_routes_and_overrides_into_settings(commits_meanwhile):
    h = Followed()
    route = f"{ROUTE},allow=10.0.0.0/8"
    h.follow(stack_settings=changes.with_routes(StackSettings(id="s"), [("s_web", route)]))
    h.push(*files(1))
    for kind in ("stopped", "suspended"):
        h.switch(kind)
    h.edit("web", labels={ROUTES_LABEL: f"{ROUTE},maintenance=true,max-requests=4,deny=192.0.2.7"})
    for _ in range(commits_meanwhile):
        h.push(*files(1))
    store_as_0_8(h, route)

    before = ({one.id: one.spec for one in h.state.services}, {task.id for task in h.state.tasks})
    h.put(*convert(h.state).changes)
    assert convert(h.state).changes == ()
    assert h.releases[-1].settings.replicas == {"s_worker": 0}
    h.push(*files(1))
    assert ({one.id: one.spec for one in h.state.services}, {task.id for task in h.state.tasks}) == before
    assert h.state.stack_settings["s"].routes["shop.test"].service == "s_web"
    h.push(*files(2))
    h.roll_back()
    assert (h.images("s_web"), h.in_effect(), limits(h)) == ({"app:1"}, set(KINDS), (4, ("192.0.2.7/32",)))
    assert h.view("web").routes[0].allow == ("10.0.0.0/8",)


def test_a_rollback_skips_a_count_that_was_set_by_hand_and_keeps_it(h):
    h.push(*files(2))
    h.edit("worker", 3)
    h.roll_back()
    assert (h.images("s_worker"), h.view("worker").replicas) == ({"app:1"}, 3)
    h.push(*files(3))
    assert h.view("worker").replicas == 2


def test_a_services_automatic_rollback_keeps_a_new_protection_and_a_new_route(h):
    h.change(member("web", "app:crash", labels={ROUTES_LABEL: f"{ROUTE},allow=10.0.0.0/8"}))
    h.edit("web", labels={ROUTES_LABEL: f"{ROUTE};new.test,port=80"})
    assert h.images("s_web") == {"app:1"}
    assert [(one.host, one.allow) for one in h.view("web").routes] == [
        ("shop.test", ("10.0.0.0/8",)),
        ("new.test", ()),
    ]


@pytest.mark.parametrize("is_automatic", [True, False])
def test_a_services_tasks_match_its_routes_after_a_rollback_to_before_the_first(h, is_automatic):
    old = h.state.service_named("s_worker")
    spec = json.loads(old.spec)
    spec["Labels"][ROUTES_LABEL] = "new.test,port=80"
    if is_automatic:
        spec["TaskTemplate"]["ContainerSpec"]["Image"] = "app:crash"
    h.change((json.dumps(spec), ""))
    if not is_automatic:
        h.change((old.spec, ""), rollback="previous")
    h.settle()
    is_routed = {"Routed" in task.endpoint for task in h.running(old.id)}
    assert (is_routed, bool(h.view("worker").routes)) == ({not is_automatic}, not is_automatic)
    assert "new.test" in h.state.stack_settings["s"].routes


def test_new_variables_for_a_restored_commit_do_not_repeat_what_it_lifted():
    h = Followed()
    h.push(*limited(1, ",deny=none"))
    h.push(*limited(2, ",deny=192.0.2.7"))
    h.roll_back()
    h.follow(redeploy=False, repeat_running=True)
    h.build(*limited(1, ",deny=none"))
    assert (h.images("s_web"), limits(h)) == ({"app:1"}, (0, ("192.0.2.7/32",)))
    h.push(*limited(3, ",deny=none"))
    assert limits(h) == (0, ())


@pytest.mark.parametrize("counts", [(3,), (0, 2)])
def test_a_commit_that_changes_the_setting_takes_over(h, counts):
    h.edit("worker", 5)
    h.switch("stopped")
    assert "'swarmpy service scale s_worker=2' ends it" in h.push(*files(1))
    logs = [h.push(*files(1, count)) for count in counts]
    assert "a setting ends (s_worker scaled to 0)" in logs[0]
    assert (h.view("worker").replicas, listed(h.state, "s")) == (counts[-1], [])


@pytest.mark.parametrize(("volume", "replicas"), [("s_imported", 1), ("s_new", 0), ("s_uploads", 0)])
def test_a_service_that_was_stopped_for_an_import_starts_with_that_volume(h, volume, replicas):
    uploads = member("uploads", "app:1", volume="s_uploads")
    h.push(*files(1), uploads, member("db", "db:1"))
    assert h.state.volumes_named("s_uploads")
    for kind in KINDS:
        h.switch(kind)
    h.edit("db", 0)
    h.put(Put(new_volume(h.state, "s_imported", "node-m1")))
    database = member("db", "db:1", volume=volume)
    h.push(*files(1), uploads, database, member("extra", "app:crash"))
    assert (h.view("db").replicas, h.view("db").task_template.container.mounts) == (0, ())
    log = h.push(*files(1), uploads, database)
    assert (h.view("db").replicas, h.in_effect()) == (replicas, set(KINDS))
    assert ("a setting ends (s_db scaled to 0)" in log) == bool(replicas)
    h.edit("db", 0)
    h.push(*files(2), uploads, database)
    assert h.view("db").replicas == 0


def test_an_override_after_the_plan_is_not_lost(h):
    with pytest.raises(Unavailable, match="changed meanwhile"):
        h.push(*files(2), meanwhile=lambda: h.switch("stopped"))
    h.build(*files(2))
    assert (h.in_effect(), h.images("s_web")) == ({"stopped"}, {"app:2"})


def test_other_changes_warn_and_are_named_even_after_a_failed_commit(h):
    assert "next commit reverts" in h.edit("worker", 5)
    extra = c.CreateService(id="extra", spec=member("extra", "app:1")[0])
    for command in (extra, c.RemoveService(service=h.state.service_named("s_report").id)):
        assert "next commit reverts" in h.submit(command, ALICE).warnings[-1]
    h.settle()
    for version in ("2-crash", 3):
        log = h.push(*files(version))
        assert "s_worker: this commit reverts the manual change of deploy.replicas (by alice@m1)" in log
        assert "s_extra: this commit reverts its manual creation" in log
        assert "s_report: this commit reverts its manual removal" in log
    assert "reverts" not in h.push(*files(4))


def test_commits_that_change_nothing_neither_count_nor_are_returned_to(h):
    h.set_limit("3")
    h.push(*files(1))
    with pytest.raises(FailedPrecondition, match="already runs the services of release 1"):
        h.roll_back()
    for version in (2, 3, 3, 3, 3, 3):
        h.push(*files(version))
    assert [item.number for item in h.releases] == [1, 2, 3, 4, 8]
    h.edit("web", labels={ROUTES_LABEL: "shop.test,port=80,maintenance=true"})
    h.roll_back()
    assert (h.images("s_web"), h.in_effect()) == ({"app:2"}, {"maintenance"})


def test_a_commit_that_changes_nothing_is_not_blamed_for_an_outage():
    h = Followed()
    server = member("server", "app:1", restart="none")
    h.push(server)
    [task] = h.running(h.state.service_named("s_server").id)
    h.report(task, TaskState.FAILED)
    for _ in range(3):
        h.push(server)
    assert h.states == ["succeeded", "succeeded"]


def with_migration(version, **fields):
    return member("server", f"app:{version}", restart="none"), member(
        "migrate", f"migrate:{version}", **fields
    )


@pytest.mark.parametrize("fields", [{"restart": "none"}, {"restart": "on-failure"}, {"Mode": JOB}])
def test_neither_a_rollback_nor_new_variables_repeat_a_migration(fields):
    h = Followed()
    fields = fields | {"UpdateConfig": None if "Mode" in fields else {"FailureAction": "continue"}}
    for version in (1, 2):
        h.push(*with_migration(version, **fields))
    assert not status.rollback_holds(h.state, h.state.follows["s"])
    h.roll_back()
    for value in "12":
        assert status.rollback_holds(h.state, h.state.follows["s"])
        h.follow(redeploy=False, repeat_running=True)
        assert status.last_build(h.state, "s").commit == h.releases[0].commit
        h.build(*with_migration(1, env=[f"A={value}"], **fields))
    assert (h.images("s_server"), h.migrations) == ({"app:1"}, ["migrate:1", "migrate:2"])
    h.roll_back(1, run_jobs=True)
    assert h.migrations[2:] == ["migrate:1"]


@pytest.mark.parametrize("returned", [1, 3], ids=["one service", "all services"])
def test_new_variables_do_not_undo_a_services_return_to_its_earlier_image(h, returned):
    h.push(*files(2))
    for text in files(1)[:returned]:
        h.change(text)
    h.settle()
    assert status.outcome(h.state, h.state.follows["s"]) == "rolled back"
    assert status.rollback_holds(h.state, h.state.follows["s"])
    h.follow(redeploy=False, repeat_running=True)
    started = [build.commit for build in status.builds_of(h.state, "s")[2:]]
    assert started == ([h.releases[0].commit] if returned == 3 else [])
    h.push(*files(3))
    assert not status.rollback_holds(h.state, h.state.follows["s"])


def test_a_new_image_set_by_hand_is_no_rollback(h):
    h.push(*files(2))
    for version in (9, 2):
        h.change(files(version)[0])
        assert not status.rollback_holds(h.state, h.state.follows["s"])


def test_a_failed_or_removed_migration_is_not_repeated_but_a_crashed_server_returns():
    h = Followed()
    for version in (1, "2-crash", "3-crash"):
        h.push(*with_migration(version, restart="none"))
        assert (h.images("s_server"), h.states[-1]) == ({"app:1"}, "succeeded")
    h.push(member("other", "app:4"))
    h.roll_back(1)
    assert h.images("s_server") == {"app:1"}
    assert h.migrations == ["migrate:1", "migrate:2-crash", "migrate:3-crash"]


def limited(version, options=""):
    return (member("web", f"app:{version}", labels={ROUTES_LABEL: ROUTE + options}),)


def limits(cluster):
    (route,) = cluster.state.service_named("s_web").view.routes
    return route.max_requests, route.deny


def test_max_requests_and_deny_outlast_commits_and_rollbacks_until_they_are_taken_back():
    cluster = Followed()
    cluster.push(*limited(1))
    assert not cluster.edit("web", labels={ROUTES_LABEL: f"{ROUTE},max-requests=4,deny=192.0.2.7"})
    for version in (2, 3):
        log = cluster.push(*limited(version))
        assert limits(cluster) == (4, ("192.0.2.7/32",))
        assert "--route-add shop.test,max-requests=none s_web' ends it" in log
        assert "reverts" not in log
    cluster.roll_back()
    assert cluster.state.service_named("s_web").view.task_template.container.image == "app:2"
    assert limits(cluster) == (4, ("192.0.2.7/32",))
    warning = cluster.edit("web", labels={ROUTES_LABEL: f"{ROUTE},max-requests=2,deny=none"})
    assert warning == "route shop.test is less protected: deny is dropped"
    cluster.push(*limited(4))
    assert limits(cluster) == (2, ())
    assert "max-requests is dropped" in cluster.edit("web", labels={ROUTES_LABEL: ROUTE})
    cluster.push(*limited(5))
    assert (limits(cluster), listed(cluster.state, "s")) == ((0, ()), [])


def test_a_commit_replaces_a_manual_max_requests_and_adds_to_a_manual_deny():
    cluster = Followed()
    cluster.push(*limited(1, ",max-requests=8"))
    cluster.edit("web", labels={ROUTES_LABEL: f"{ROUTE},deny=192.0.2.7"})
    cluster.push(*limited(2, ",max-requests=8"))
    assert limits(cluster) == (0, ("192.0.2.7/32",))
    log = cluster.push(*limited(3, ",max-requests=9,deny=192.0.2.8"))
    assert "a setting ends (shop.test with max-requests=none)" in log
    assert limits(cluster) == (9, ("192.0.2.8/32", "192.0.2.7/32"))


def test_new_settings_do_not_retry_a_commit_whose_migration_has_run():
    h = Followed()
    h.push(*with_migration(1, Mode=JOB))
    h.push(member("server", "app:crash"), member("migrate", "migrate:2", Mode=JOB))
    assert status.last_build(h.state, "s").state == "failed"
    for value in "12":
        assert status.rollback_holds(h.state, h.state.follows["s"])
        h.follow(redeploy=False, repeat_running=True)
        assert status.last_build(h.state, "s").commit == h.releases[0].commit
        h.build(*with_migration(1, env=[f"A={value}"], Mode=JOB))
    assert h.migrations == ["migrate:1", "migrate:2"]


def test_new_variables_after_a_rollback_to_a_failed_commit_do_not_start_what_its_job_held():
    def commit(version, job, env=()):
        waits = {dependencies.LABEL: "s_migrate:completed"}
        return member("web", f"app:{version}", env=env, labels=waits), member(
            "migrate", f"migrate:{job}", restart="none", Mode=JOB
        )

    h = Followed()
    for version, job in ((1, 1), (2, "crash"), (3, 3)):
        h.push(*commit(version, job))
    h.roll_back(2)
    h.follow(redeploy=False, repeat_running=True)
    assert status.last_build(h.state, "s").commit == h.releases[1].commit
    h.build(*commit(2, "crash", env=["A=1"]))
    assert h.images("s_web") == {"app:1"}
