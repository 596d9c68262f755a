"""Which deployments run an awaited job again, and what waits for that run."""

import json

import pytest
from msgspec.structs import replace

from swarmpy import compose
from swarmpy.features.stacks.plan.deploy import OptionalKeys, Stack
from swarmpy.features.stacks.plan.releases import rollback
from swarmpy.model import decoding
from swarmpy.model.commands import RemoveService, RestartService
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.admission import release_data
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.releases import data
from swarmpy.plan.volumes import last_images
from swarmpy.state.changes import Put
from tests.features.git.commits import commits
from tests.features.stacks.harness import node
from tests.features.stacks.release_harness import Releases

__all__ = ["commits"]

ONE, TWO = (f"app@sha256:{digit * 64}" for digit in "12")
FOLDER = {"volumes": ["/srv/migrations:/migrations:ro"]}


def after(*names, **keys):
    return {"depends_on": {name: {"condition": "service_completed_successfully"} | keys for name in names}}


class Shop(Releases):
    def __init__(self, folder):
        super().__init__(node("m1"))
        self.file = folder / "compose.yaml"
        self.sources = {
            "m1": {"/srv/migrations": Source(kind="directory"), "/etc/localtime": Source(kind="file")}
        }

    def preview(self, web=None, migrate=None, *, auth="", is_manual=True, **others):
        services = {
            "web": {"image": ONE} | after("migrate") | (web or {}),
            "migrate": {"image": "flyway"} | (migrate or {}),
        }
        self.file.write_text(json.dumps({"services": services | others, "volumes": {"data": {}}}))
        found = compose.convert(compose.load([str(self.file)], environ={}), "s")
        stack = Stack(
            "s",
            networks=tuple(map(json.dumps, found.networks)),
            services=tuple((json.dumps(spec), auth) for spec in found.services),
            optional=decoding.convert(found.optional, dict[str, OptionalKeys]),
            is_manual=is_manual,
        )
        return self.steps(stack)

    def begin(self, *keys, atomic=False, **others):
        self.start(self.preview(*keys, **others), source="deploy", atomic=atomic)
        self.settle(3)

    def finish(self, state=TaskState.COMPLETE):
        """End each job's task once it runs, and return the jobs' names in that order."""
        ran = []
        while tasks := [one for one in self.state.tasks if one.job and one.is_healthy]:
            ran.append(tasks[0].service_name.removeprefix("s_"))
            self.report(tasks[0], state, "" if state is TaskState.COMPLETE else "task: non-zero exit (1)")
            self.settle(3)
        self.settle(8)
        return ran

    def up(self, *keys, **others):
        self.begin(*keys, **others)
        return self.finish()

    def tasks_of(self, name):
        return {task.id for task in self.running(self.state.service_named(name).id)}


@pytest.fixture
def shop(tmp_path):
    return Shop(tmp_path)


@pytest.mark.parametrize(
    ("change", "runs"),
    [
        ({}, False),
        ({"web": {"image": TWO}}, True),
        ({"web": {"image": ONE.replace("app", "app:renamed")}}, False),
        ({"web": {"environment": {"A": "1"}}}, False),
        ({"web": {"deploy": {"replicas": 3}}}, False),
        ({"web": {"x-routes": ["shop.test,port=80"]}}, False),
        ({"migrate": {"command": "migrate"}}, True),
        ({"migrate": {"deploy": {"labels": {"team": "a"}}}}, False),
        ({"auth": "e30="}, False),
        ({"worker": {"image": TWO} | after("migrate")}, True),
        ({"worker": {"image": TWO, "depends_on": ["web"]}}, False),
    ],
)
def test_what_runs_it_again(shop, change, runs):
    assert shop.up() == ["migrate"]
    planned = {step.name: step for step in shop.preview(**change)}
    assert planned["s_migrate"].restarts == runs
    assert shop.up(**change) == (["migrate"] if runs else [])
    assert [step for step in shop.preview(**change) if step.command] == []


def test_the_update_waits_for_the_new_run(shop):
    shop.up()
    [note] = next(step.notes for step in shop.preview({"image": TWO}) if step.name == "s_migrate")
    assert note == "it runs again, because s_web gets a new image"
    shop.begin({"image": TWO})
    shop.settle()
    assert (shop.images("s_web"), shop.states[-1]) == ({ONE}, "running")
    assert (shop.finish(), shop.images("s_web"), shop.states[-1]) == (["migrate"], {TWO}, "succeeded")


def test_the_note_names_a_new_service_as_such(shop):
    shop.up()
    steps = shop.preview(worker={"image": ONE} | after("migrate"))
    assert [step.notes for step in steps if step.name == "s_migrate"] == [
        ("it runs again, because s_worker is new",)
    ]


def test_the_new_run_waits_for_its_own_dependencies(shop):
    keys = {"depends_on": {"db": {"condition": "service_healthy"}}}
    db = {"image": "db", "healthcheck": {"test": "true"}}
    shop.up({}, keys, db=db)
    assert (shop.up({"image": TWO}, keys, db=db | {"scale": 0}), shop.images("s_web")) == ([], {ONE})
    assert (shop.up({"image": TWO}, keys, db=db), shop.images("s_web")) == (["migrate"], {TWO})


def test_a_chain_runs_in_its_order_and_no_further(shop):
    others = {
        "schema": {"image": "schema"},
        "api": {"image": "api"} | after("keys"),
        "keys": {"image": "keys"},
    }
    web = {"depends_on": after("migrate")["depends_on"] | {"api": {"condition": "service_started"}}}
    shop.up(web, after("schema"), **others)
    assert shop.up(web | {"image": TWO}, after("schema"), **others) == ["schema", "migrate"]


@pytest.mark.parametrize(
    ("keys", "is_manual", "runs"),
    [
        (FOLDER, True, True),
        (FOLDER, False, False),
        ({"volumes": ["/etc/localtime:/etc/localtime:ro", "data:/data"]}, True, False),
    ],
)
def test_a_folder_of_a_node_runs_it_in_each_stack_deploy_and_restarts_nothing(shop, keys, is_manual, runs):
    web = after("migrate", restart=True)
    shop.up(web, keys)
    before = shop.tasks_of("s_web")
    assert shop.up(web, keys, is_manual=is_manual) == (["migrate"] if runs else [])
    assert shop.tasks_of("s_web") == before


def test_a_run_in_progress_is_not_cut_short_unless_the_job_changes(shop):
    shop.begin({}, FOLDER)
    first = shop.tasks_of("s_migrate")
    shop.begin({"image": TWO}, FOLDER)
    wait = hold_status(shop.now, shop.state, shop.state.service_named("s_migrate"))
    assert (shop.tasks_of("s_migrate"), wait.reason) == (first, "waiting for its earlier run to end")
    assert (shop.finish(), shop.images("s_web")) == (["migrate", "migrate"], {TWO})
    shop.begin({"image": TWO}, FOLDER)
    assert shop.up({"image": TWO}, FOLDER | {"command": "fixed"}) == ["migrate"]


def test_a_run_in_progress_is_not_cut_short_during_an_upgrade(shop):
    shop.put(
        Put(node("m2", FEATURE_LEVEL - 1)), Put(replace(shop.state.cluster, feature_level=FEATURE_LEVEL - 1))
    )
    shop.begin({}, FOLDER)
    first = shop.tasks_of("s_migrate")
    shop.begin({}, FOLDER)
    assert (shop.tasks_of("s_migrate"), shop.finish()) == (first, ["migrate"])
    assert shop.up({}, FOLDER) == ["migrate"]


def test_restarts_and_rollbacks_run_none(shop):
    shop.up({}, FOLDER)
    shop.up({"image": TWO}, FOLDER)
    shop.submit(RestartService(service=shop.state.service_named("s_web").id))
    shop.settle()
    shop.roll_back()
    assert (shop.finish(), shop.images("s_web")) == ([], {ONE})


def test_an_atomic_deployment_whose_run_fails_keeps_the_old_version(shop):
    shop.up()
    before = shop.tasks_of("s_web")
    shop.begin({"image": TWO}, atomic=True)
    assert shop.finish(TaskState.FAILED) == ["migrate"]
    assert (shop.tasks_of("s_web"), shop.states) == (before, ["succeeded", "failed", "succeeded"])
    assert (shop.up({"image": TWO}), shop.images("s_web")) == (["migrate"], {TWO})


def test_a_rollback_after_a_failed_run_does_not_take_the_good_version_away(shop):
    shop.up({}, FOLDER)
    shop.up({"image": TWO}, FOLDER)
    shop.begin({"image": TWO}, FOLDER)
    shop.finish(TaskState.FAILED)
    assert rollback.choose_target(shop.state, shop.releases[-1], None).number == 2


@pytest.mark.parametrize(("keys", "runs"), [(FOLDER, True), ({}, False)])
def test_a_snapshot_precedes_each_run_and_no_change_of_labels(shop, keys, runs):
    db = {"image": "postgres", "volumes": ["data:/var/lib/postgresql/data"]}
    shop.up({}, keys, db=db)
    keys = keys | {"deploy": {"labels": {"team": "a"}}}
    commands = [step.command for step in shop.preview({}, keys, db=db) if step.command]
    need = release_data.need(shop.state, commands)
    assert bool(need and need.required) == runs
    shop.up({}, keys, db=db)
    assert shop.state.service_named("s_migrate").view.labels["team"] == "a"
    assert data.may_change_data(shop.state, shop.releases[-1]) == runs


def test_a_bound_folder_remembers_the_image_of_a_removed_service_and_of_no_job(shop):
    keys = {"image": ONE, "volumes": ["/srv/migrations:/data"]}
    shop.up(keys, keys)
    for name in ("s_web", "s_migrate"):
        shop.submit(RemoveService(service=shop.state.service_named(name).id))
    shop.settle()
    assert [last_images.find(shop.state, name) for name in ("s_web", "s_migrate")] == [ONE, ""]


def test_a_commit_runs_it_with_a_new_image(commits):
    def push(**keys):
        services = {"web": {"image": ONE} | after("migrate") | keys, "migrate": {"image": "flyway"}}
        output = commits.push(json.dumps({"services": services}), expected="deploying")
        tasks = [task for task in commits.state.tasks if task.job and task.is_healthy]
        for task in tasks:
            commits.report(task, TaskState.COMPLETE)
        commits.settle()
        return output, len(tasks)

    push()
    output, runs = push(image=TWO)
    assert ("s_web gets a new image" in output, runs, commits.images("s_web")) == (True, 1, {TWO})
