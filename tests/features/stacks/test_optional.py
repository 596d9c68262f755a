"""The Compose keys that depend on the cluster state, from the file to the running tasks."""

import json
import random

import msgspec
import pytest

from swarmpy import compose
from swarmpy.features.stacks.plan import deploy
from swarmpy.manager.dispatcher.session import build_assignment
from swarmpy.model import commands as c
from swarmpy.model.lifecycle import TaskState
from swarmpy.model.objects import User
from swarmpy.plan.admission.held_services import hold_status
from swarmpy.plan.lookup.needs import declared_behind
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, node, service

DEPLOYER = User(id="ci", name="ci", role="deployer", stacks=("s",))
NEW_IMAGE = {"image": "app:2"}
SHARED = {"networks": {"proxy": {"external": True}}}


class Stage(StackHarness):
    def __init__(self, folder, *nodes):
        super().__init__(*nodes)
        self.file = folder / "compose.json"

    def up(self, services, *, old=False, settle=True, user=None, **document):
        """Deploy the file, as 0.3.0 did if `old`. Return what the user reads."""
        services = {name: {"image": "app:1"} | body for name, body in services.items()}
        self.file.write_text(json.dumps({"services": services} | document))
        loaded = compose.convert(compose.load([str(self.file)], environ={}), "s")
        optional = {} if old else msgspec.convert(loaded.optional, dict[str, deploy.OptionalKeys])
        specs = tuple((json.dumps(spec), "") for spec in loaded.services)
        networks = tuple(map(json.dumps, loaded.networks))
        wanted = deploy.Stack("s", networks, (), specs, optional=optional, user=user)
        self.last = self.steps(wanted)
        for step in (step for step in self.last if step.command):
            self.submit(step.command)
        if settle:
            self.settle()
        return "\n".join(
            [*loaded.warnings, *(text for one in self.last for text in one.warnings + one.notes)]
        )

    def named(self, key):
        return self.state.service_named(f"s_{key}")

    def aliases(self, key):
        networks = self.named(key).view.task_template.networks
        return {self.state.networks[one.target].name: list(one.aliases) for one in networks}

    def expose(self, key, *ports):
        for task in self.running(self.named(key).id):
            status = msgspec.structs.replace(task.status, exposed_ports=ports)
            self.put(Put(msgspec.structs.replace(task, status=status)))


@pytest.fixture
def stage(tmp_path):
    return Stage(tmp_path)


@pytest.fixture
def mixed(tmp_path):
    return Stage(tmp_path, node("m1"), node("w1", architecture="aarch64"))


# ---------------------------------------------------------------- start order


@pytest.mark.parametrize("key", ["depends_on", "links"])
def test_first_start_waits_until_the_other_runs(stage, key):
    assert stage.up({"db": {}, "web": {key: ["db"]}}, settle=False) == ""
    assert [step.name for step in stage.last[1:]] == ["s_web", "s_db"]
    [task] = stage.tasks()
    assert build_assignment(task, stage.named("db"), stage.state).awaited
    stage.advance(120)  # a pull
    stage.report(task, TaskState.STARTING)
    assert hold_status(stage.now, stage.state, stage.named("web")).reason == "waiting for s_db to start"
    stage.report(task, TaskState.RUNNING)
    assert stage.tasks(stage.named("web").id)


def update_both(stage, db, *, changed_db=NEW_IMAGE):
    """The dependent service is the first in the file, and in the alphabet."""
    stage.up({"app": {"depends_on": ["db"]}, "db": db})
    stage.up({"app": NEW_IMAGE | {"depends_on": ["db"]}, "db": db | changed_db}, settle=False)


def test_an_update_waits_while_the_only_task_of_the_other_is_replaced(stage):
    update_both(stage, {})
    assert hold_status(stage.now, stage.state, stage.named("app")).reason == "waiting for s_db to start"
    stage.settle()
    stage.advance(10)
    stage.settle()
    [db], [app] = (stage.running(stage.named(key).id) for key in ("db", "app"))
    assert app.view.container.image == "app:2"
    assert app.version > db.version


@pytest.mark.parametrize(
    ("db", "changed_db"),
    [
        ({}, {}),
        ({"deploy": {"replicas": 2}}, NEW_IMAGE),
        ({"deploy": {"update_config": {"order": "start-first"}}}, NEW_IMAGE),
    ],
)
def test_an_update_does_not_wait_for_a_service_that_stays_up(stage, db, changed_db):
    update_both(stage, db, changed_db=changed_db)
    assert stage.named("app").held is None


def test_an_update_does_not_wait_for_a_service_that_is_down_anyway(stage):
    stage.up({"app": {"depends_on": ["db"]}, "db": {}})
    stage.report(stage.running(stage.named("db").id)[0], TaskState.FAILED)
    stage.up({"app": NEW_IMAGE | {"depends_on": ["db"]}, "db": {}}, settle=False)
    assert stage.named("app").held is None


def updated(stage):
    """Return the services whose update has been released."""
    return {one.name for one in stage.state.services if "app:2" in one.spec}


@pytest.mark.parametrize("link", [["db"], {"db": {"condition": "service_healthy"}}])
def test_updates_follow_a_chain(stage, link):
    services = {"app": {"depends_on": ["cache"]}, "cache": {"depends_on": link}, "db": {}}
    stage.up(services)
    stage.up({name: body | NEW_IMAGE for name, body in services.items()}, settle=False)
    assert updated(stage) == {"s_db"}
    for _ in range(3):
        stage.advance(10)
        stage.settle()
    db, cache, app = (stage.running(stage.named(key).id)[0] for key in ("db", "cache", "app"))
    assert updated(stage) == {"s_db", "s_cache", "s_app"}
    assert db.version < cache.version < app.version


def test_an_update_waits_for_a_new_dependency(stage):
    stage.up({"app": {}})
    stage.up({"app": NEW_IMAGE | {"depends_on": ["db"]}, "db": {}}, settle=False)
    [task] = stage.tasks(stage.named("db").id)
    assert build_assignment(task, stage.named("db"), stage.state).awaited
    assert not updated(stage)
    stage.report(task, TaskState.RUNNING)
    assert updated(stage) == {"s_app"}


def test_an_update_goes_on_if_the_other_does_not_return(stage):
    update_both(stage, {})
    assert stage.advance(599).wake_at <= stage.now + 10**9
    assert stage.named("app").held
    stage.advance(1)
    assert stage.named("app").held is None


@pytest.mark.parametrize(
    ("db", "reported", "seconds"),
    [
        ({"deploy": {"placement": {"constraints": ["node.hostname==absent"]}}}, None, 30),
        ({}, TaskState.STARTING, 60),
        ({}, TaskState.PREPARING, 600),
        ({}, TaskState.REJECTED, 0),
        ({"deploy": {"labels": {"io.swarmpy.depends-on": "absent"}}}, None, 0),
    ],
)
def test_no_wait_lasts_for_ever(stage, db, reported, seconds):
    stage.up({"db": db, "web": {"depends_on": ["db"]}}, settle=False)
    if reported:
        stage.report(stage.tasks()[0], reported)
    if seconds:
        assert stage.advance(seconds - 1).wake_at <= stage.now + 10**9
        assert stage.named("web").held
    stage.advance(1)
    assert stage.tasks(stage.named("web").id)


def test_cycle_in_labels_holds_nothing(stage):
    stage.up(
        {"db": {"deploy": {"labels": {"io.swarmpy.start-after": "s_web"}}}, "web": {"links": ["db"]}},
        settle=False,
    )
    stage.run_agents()
    assert stage.nodes_of("s_db")
    assert stage.nodes_of("s_web")


@pytest.mark.parametrize(
    ("db", "reason"),
    [
        ({"depends_on": ["web"]}, "that would be a cycle (web -> db -> web)"),
        ({"depends_on": {"web": {"condition": "service_started"}}}, "that would be a cycle"),
        ({"scale": 0}, "it has no replicas"),
        ({"profiles": ["debug"]}, "its profile is not selected"),
        (
            {"deploy": {"mode": "replicated-job", "labels": {"io.swarmpy.schedule": "@daily"}}},
            "it is a sched",
        ),
    ],
)
def test_impossible_order_is_skipped(stage, db, reason):
    assert f'"web" does not wait for "db": {reason}' in stage.up({"db": db, "web": {"depends_on": ["db"]}})
    assert stage.nodes_of("s_web")


def needs(name, condition, **fields):
    return {"depends_on": {name: {"condition": f"service_{condition}", **fields}}}


def test_restart_gives_new_tasks_only_when_the_dependency_gets_them(stage):
    services = {"db": {}, "web": needs("db", "started", restart=True), "other": needs("db", "started")}
    stage.up(services)
    stage.up(services | {"db": {"scale": 2}})
    assert {step.name for step in stage.last if step.command} == {"s_db"}
    assert "it restarts after s_db" in stage.up(services | {"db": {"image": "app:2"}})
    assert {step.name for step in stage.last if step.restarts} == {"s_db", "s_web"}
    stage.up(services | {"db": {"image": "app:2"}})
    assert {step.action for step in stage.last} == {"keep"}


@pytest.mark.parametrize("required", [True, False])
def test_an_optional_dependency_is_awaited_until_it_fails(stage, required):
    stage.up({"job": {}, "web": needs("job", "completed_successfully", required=required)}, settle=False)
    [task] = stage.tasks()
    stage.report(task, TaskState.RUNNING)
    assert stage.named("web").held
    stage.report(task, TaskState.FAILED, "exit 1")
    assert bool(stage.named("web").held) == required


HOOKED = {"post_start": [{"command": "seed"}]}


def test_a_dependency_has_started_once_its_hooks_have_run(stage):
    stage.up({"db": HOOKED, "web": needs("db", "started")}, settle=False)
    [task] = stage.tasks()
    stage.report(task, TaskState.STARTING)
    assert stage.named("web").held
    stage.report(task, TaskState.RUNNING)
    assert not stage.named("web").held


def test_a_hook_must_pass_in_a_deployment_but_not_after_a_crash(stage):
    def newest_must_pass():
        task = max(stage.tasks(), key=lambda one: (one.created_at, -one.status.state))
        return build_assignment(task, stage.named("db"), stage.state).hooks_must_pass

    stage.up({"db": HOOKED})
    stage.up({"db": HOOKED | {"hostname": "new"}}, settle=False)
    assert newest_must_pass()
    stage.settle()
    stage.report(stage.running(stage.named("db").id)[0], TaskState.FAILED, "exit 1")
    assert not newest_must_pass()


# ---------------------------------------------------------------- names


def test_names_go_to_the_networks_on_which_they_are_used(stage):
    db = {"container_name": "shop-db", "networks": ["back", "admin"]}
    web = {"links": ["db:database", "db"], "networks": ["back"], "container_name": "web"}
    assert stage.up({"db": db, "web": web}, networks={"back": {}, "admin": {}}) == ""
    assert stage.aliases("db") == {"s_admin": ["db", "shop-db"], "s_back": ["db", "database", "shop-db"]}
    assert stage.aliases("web") == {"s_back": ["web"]}


@pytest.mark.parametrize("claim", [{"container_name": "DB"}, {"links": ["cache:db"]}])
def test_name_of_another_service_is_not_taken(stage, claim):
    assert 'also names service "db"' in stage.up({"db": {}, "cache": {}, "web": claim})
    assert [stage.aliases(key) for key in ("cache", "web")] == [
        {"s_default": [key]} for key in ("cache", "web")
    ]


def test_link_in_another_profile_names_its_target_already(stage):
    stage.up({"db": {}, "tool": {"links": ["db:database"], "profiles": ["debug"]}})
    assert stage.aliases("db") == {"s_default": ["db", "database"]}


@pytest.mark.parametrize(
    ("name", "user", "reason"),
    [("taken", None, "already finds something else"), ("a.test", DEPLOYER, "needs the grant alias=a.test")],
)
def test_name_that_would_divert_a_neighbour_is_skipped_on_that_network(stage, name, user, reason):
    stage.create_network("proxy")
    other = {"ContainerSpec": {"Image": "i"}, "Networks": [{"Target": "proxy", "Aliases": ["taken"]}]}
    stage.submit(c.CreateService(id="other", spec=json.dumps({"Name": "other", "TaskTemplate": other})))
    stage.submit(c.CreateUser(user=DEPLOYER))
    stage.submit(c.UpdateGrants(stack="s", add=("network=proxy",)))
    services = {"web": {"container_name": name, "networks": ["default", "proxy"]}}
    assert reason in stage.up(services, user=user, **SHARED)
    assert stage.aliases("web") == {"proxy": ["web"], "s_default": ["web", name]}


# ---------------------------------------------------------------- platform


def test_platform_limits_placement(mixed):
    assert mixed.up({"web": {"platform": "linux/arm64/v8", "scale": 3}}) == ""
    assert mixed.nodes_of("s_web") == ["w1"] * 3


def test_platform_chooses_the_node_of_a_new_directory(mixed):
    mounts = [{"Type": "bind", "Source": "/x", "Target": "/x"}]
    optional = {"db": deploy.OptionalKeys(platform="linux/arm64")}
    mixed.deploy(service("db", mounts=mounts), binds={"/x": deploy.Bind(create=True)}, optional=optional)
    assert mixed.nodes_of("db") == ["w1"]


@pytest.mark.parametrize(
    "body",
    [
        {"platform": "linux/s390x"},
        {"platform": "linux/arm64", "deploy": {"placement": {"constraints": ["node.role==manager"]}}},
        {"platform": "linux/arm64", "deploy": {"replicas": 2, "placement": {"max_replicas_per_node": 1}}},
    ],
)
def test_platform_without_enough_nodes_is_skipped(mixed, body):
    assert f"platform {body['platform']} is skipped" in mixed.up({"web": body})
    assert len(mixed.nodes_of("s_web")) == mixed.named("web").view.replicas


def test_platform_does_not_part_a_service_from_its_volume(mixed):
    db = {"volumes": ["data:/data"], "deploy": {"labels": {"io.swarmpy.volume-affinity": "required"}}}
    mixed.up({"db": db}, volumes={"data": {}})
    [home] = mixed.nodes_of("s_db")
    db |= {"image": "app:2", "platform": "arm64" if home == "m1" else "amd64"}
    assert f"its data is on node {home}" in mixed.up({"db": db}, volumes={"data": {}})
    assert mixed.nodes_of("s_db") == [home]


# ---------------------------------------------------------------- routes


@pytest.mark.parametrize(
    ("body", "port"),
    [
        ({"ports": ["8080:8000", "53:53/udp"]}, 8000),
        ({"expose": [8000, "53/udp"]}, 8000),
        ({"ports": ["8000"], "expose": ["8000/tcp"]}, 8000),
        ({"ports": ["9229:9229"], "expose": [8000]}, 0),
        ({"expose": ["8000-8001"]}, 0),
    ],
)
def test_route_takes_the_only_port(stage, body, port):
    stage.up({"web": body | {"x-routes": ["a.test", "b.test,port=81", "c.test,redirect=a.test"]}})
    assert [route.port for route in stage.named("web").view.routes] == [port, 81, 0]


def test_route_that_serves_on_the_images_port_stays_there(stage):
    web = {"x-routes": "a.test", "expose": [9090]}
    stage.up({"web": web}, old=True)
    stage.expose("web", 80)
    assert "it is served on the image's port 80" in stage.up({"web": web | {"image": "app:2"}})
    assert stage.named("web").view.routes[0].port == 0


def test_published_port_of_the_proxy_is_to_be_removed(stage):
    with pytest.raises(deploy.StackError, match=r"remove it from `ports`.*route has port=8000"):
        stage.up({"web": {"x-routes": "a.test", "ports": ["80:8000"]}})


# ---------------------------------------------------------------- files that 0.3.0 deployed


def test_a_key_applies_whatever_deployed_the_service(stage):
    db = {"container_name": "pg"}
    stage.up({"db": db}, old=True)
    stage.up({"db": db})
    assert stage.aliases("db") == {"s_default": ["db", "pg"]}


def test_key_that_the_file_has_gained_applies_at_once(stage):
    stage.up({"db": {}})
    stage.up({"db": {"container_name": "pg"}})
    assert stage.aliases("db") == {"s_default": ["db", "pg"]}


def random_services(rng):
    names = ["a", "b", "c", "d"]

    def body(name):
        keys = {
            "depends_on": rng.sample([*names, "absent"], 2),
            "links": [f"{rng.choice(names)}:{rng.choice([*names, 'x', 'y.test'])}"],
            "container_name": rng.choice([*names, f"my-{name}", "x", "no name"]),
            "platform": rng.choice(["amd64", "arm64", "linux/s390x", "windows/amd64"]),
            "expose": [8000],
        }
        kind = rng.choice([{}, {"scale": 0}, {"x-routes": f"{name}.test"}, {"deploy": {"mode": "global"}}])
        return dict(rng.sample(sorted(keys.items()), 4)) | rng.choice(
            [kind, {"deploy": {"mode": "global-job"}}]
        )

    return {name: body(name) for name in names}


@pytest.mark.parametrize("seed", range(12))
def test_no_file_is_refused_held_or_restarted(mixed, seed):
    services = random_services(random.Random(seed))
    for round_number, old in enumerate([True, False] if seed % 2 else [False]):
        changed = {name: body | {"image": f"app:{round_number}"} for name, body in services.items()}
        mixed.up(changed, old=old)
        for item in mixed.state.services:
            assert item.held is None
            assert mixed.running(item.id) or not item.view.replicas
        for _ in range(2):
            mixed.up(changed, old=old, settle=False)
            assert {step.action for step in mixed.last} == {"keep"}


def test_a_new_depends_on_puts_a_service_behind_the_route_and_restarts_nothing(tmp_path):
    stage = Stage(tmp_path)
    front = {"x-routes": ["shop.test,port=80,tls=off"]}
    stage.up({"front": front, "app": {}})
    tasks = stage.tasks()
    stage.up({"front": front | {"depends_on": ["app"]}, "app": {}})
    assert declared_behind(stage.state, stage.named("front")) == [stage.named("app")]
    assert stage.tasks() == tasks
