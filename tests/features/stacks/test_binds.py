"""Where the tasks of services with bind mounts run, and which files are sent to the nodes."""

import hashlib
import json
import random
import re

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import access
from swarmpy.features.stacks.plan.deploy import Bind, Stack, StackError
from swarmpy.model.bundles import Entry
from swarmpy.model.commands import RemoveService
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import StackGrants
from swarmpy.model.status_text import MISSING_SOURCE
from swarmpy.model.streams.bind_sources import Source
from swarmpy.plan.volumes.mounts import new_volume
from swarmpy.state.changes import Put
from tests.features.stacks.harness import StackHarness, node, service
from tests.sim.selection import sample

EMPTY, DATA = Source(kind="directory", empty=True), Source(kind="directory", digest="new")
OLD_DATA, NFS = Source(kind="directory", digest="old"), Source(kind="directory", shared=True)
FILE = Source(kind="file", digest=hashlib.sha256(b"one").hexdigest())
PATH = "/app/x"
IN_PROJECT = {PATH: Bind(project_path="x")}
SHORT = {PATH: Bind(short_form=True)}


def bind(source=PATH, *, read_only=False):
    return {"Type": "bind", "Source": source, "Target": f"/t{source}", "ReadOnly": read_only}


def project_file(data=b"one", **fields):
    return {PATH: Bind(project_path="x", has_content=True, data=data, **fields)}


def cluster(*nodes, **sources):
    stage = StackHarness(*nodes)
    stage.sources = {name: {PATH: source} for name, source in sources.items()}
    return stage


def join(stage, name):
    stage.put(Put(node(name)))
    stage.settle()


def actions(steps):
    return [(step.kind, step.action) for step in steps]


DB, WEB = service("db", mounts=[bind()]), service("web", 3, mounts=[bind(read_only=True)])


def test_missing_file_is_shipped_and_a_change_rolls_the_service():
    stage = cluster(m1=FILE)
    steps = stage.deploy(WEB, binds=project_file(uid=7, mode=0o644))
    container = stage.state.service_named("web").view.task_template.container
    assert actions(steps) == [("config", "create"), ("service", "create")]
    assert [(one.path, one.target.uid, one.target.mode) for one in container.files] == [
        ("/t/app/x", "7", 0o644)
    ]
    assert (container.mounts, stage.nodes_of("web")) == ((), ["m1", "w1", "w2"])
    stage.sources = {name: {PATH: FILE} for name in ("m1", "w1", "w2")}
    assert {step.action for step in stage.deploy(WEB, binds=project_file(uid=7, mode=0o644))} == {"keep"}
    assert stage.deploy(WEB, binds=project_file(b"two", uid=7, mode=0o644))[-1].restarts == 3


def test_private_file_becomes_a_secret_even_if_only_the_client_has_it():
    assert actions(cluster().deploy(WEB, binds=project_file(mode=0o600)))[0] == ("secret", "create")


def test_file_that_every_node_has_stays_a_bind_mount_while_a_node_is_down():
    stage = cluster(m1=FILE, w1=FILE, w2=Source(kind="file", digest="other"))
    [step] = stage.deploy(WEB, binds=project_file())
    assert "on node w2 differs from the project's file" in step.warnings[0]
    assert stage.state.service_named("web").view.task_template.placement.constraints == ()
    stage.set_node("w2", state=NodeState.DOWN)
    assert actions(stage.deploy(WEB, binds=project_file())) == [("service", "keep")]


def test_file_is_shipped_once_a_node_without_it_has_joined():
    stage = cluster(node("m1"), m1=FILE)
    stage.deploy(WEB, binds=project_file())
    join(stage, "w1")
    stage.set_node("m1", availability="drain")
    stage.settle()
    assert "w1" not in stage.nodes_of("web")
    stage.deploy(WEB, binds=project_file())
    assert stage.nodes_of("web") == ["w1"] * 3


@pytest.mark.parametrize("replicas", [4, None])
def test_tasks_run_only_where_the_source_is_until_the_next_deployment_finds_more(replicas):
    stage, web = cluster(m1=DATA, w1=DATA), service("web", replicas, mounts=[bind(read_only=True)])
    assert "only on nodes m1, w1" in stage.deploy(web)[0].notes[0]
    join(stage, "w3")
    stage.set_node("w1", availability="drain")
    stage.settle()
    assert set(stage.nodes_of("web")) == {"m1"}
    stage.sources["w3"] = {PATH: DATA}
    [step] = stage.deploy(web)
    assert (step.action, step.restarts) == ("update", 0)


@pytest.mark.parametrize("replicas", [1, 2])
def test_volume_that_is_bound_to_a_folder_runs_where_that_has_data(replicas):
    driver = {"Name": "local", "Options": {"type": "none", "o": "bind", "device": PATH}}
    mount = {"Type": "volume", "Source": "vol", "Target": "/v", "VolumeOptions": {"DriverConfig": driver}}
    stage, app = cluster(w1=EMPTY, w2=DATA), service("app", replicas, mounts=[mount])
    stage.deploy(app)
    assert stage.nodes_of("app") == ["w2"] * replicas
    stage.sources["w1"] = {PATH: OLD_DATA}
    assert [step.restarts for step in stage.deploy(app)] == [0]
    assert stage.nodes_of("app") == ["w2"] * replicas


def replicas(count, affinity="auto"):
    return service("app", count, mounts=[bind()], labels={"io.swarmpy.volume-affinity": affinity})


@pytest.mark.parametrize("first", [1, 3])
@pytest.mark.parametrize("source", [EMPTY, DATA])
def test_replicas_of_a_compose_file_write_to_one_folder(source, first):
    stage = cluster(m1=source, w1=source, w2=source)
    stage.deploy(replicas(first), WEB)
    [home] = {*stage.nodes_of("app"), *stage.nodes_of("web")}
    stage.sources[home] = {PATH: OLD_DATA}
    assert {step.restarts for step in stage.deploy(replicas(4), WEB)} == {0}
    assert stage.nodes_of("app") == [home] * 4
    stage.set_node(home, state=NodeState.DOWN)
    stage.deploy(replicas(4), WEB)
    assert stage.nodes_of("app") == []


def test_replicas_keep_the_separate_folders_that_they_have_or_ask_for():
    stage = cluster(m1=DATA, w1=OLD_DATA, w2=DATA)
    with pytest.raises(StackError, match="different content"):
        stage.deploy(replicas(3))
    for affinity in ("preferred", "auto"):
        assert [step.restarts for step in stage.deploy(replicas(3, affinity))] == [0]
        assert stage.nodes_of("app") == ["m1", "w1", "w2"]


def test_empty_directory_does_not_stand_in_for_one_of_the_project():
    stage = cluster(m1=DATA, w1=EMPTY, w2=EMPTY)
    stage.deploy(WEB, binds={PATH: Bind(project_path="x", has_content=True)})
    assert stage.nodes_of("web") == ["m1"] * 3


def test_system_path_is_assumed_on_unchecked_nodes_and_pins_nothing():
    stage = cluster(node("m1"), node("w1", state=NodeState.DOWN))
    stage.sources = {"m1": {"/var/log": DATA}}
    stage.deploy(service("tool", mounts=[bind("/var/log"), bind("/var/run/docker.sock")]))
    assert stage.state.service_named("tool").view.task_template.placement.constraints == ()


@pytest.mark.parametrize(
    ("wanted", "binds", "sources", "message"),
    [
        (WEB, IN_PROJECT, {}, "correct the path"),
        (DB, {}, {}, "correct the path"),
        (DB, {PATH: Bind(project_path="x", create=False)}, {}, "correct the path"),
        (DB, {PATH: Bind(short_form=True, create=False)}, {}, "correct the path"),
        (WEB, SHORT, {}, "correct the path"),
        (DB, {PATH: Bind(project_path="x", has_content=True)}, {}, "copy it to a node"),
        (service("db", mounts=[bind("/app/x.conf")]), {"/app/x.conf": Bind(project_path="x")}, {}, "correct"),
        (
            service("db", mounts=[bind()], constraints=["node.role==worker"]),
            SHORT,
            {"m1": DATA},
            "copy it from node m1",
        ),
    ],
)
def test_missing_source_is_awaited_by_a_new_service_and_refused_for_a_running_one(
    wanted, binds, sources, message
):
    stage, name = cluster(**sources), json.loads(wanted[0])["Name"]
    for expected in ("create", "keep"):
        [step] = stage.steps(Stack("s", services=(wanted,), binds=binds))
        assert step.action == expected
        assert any(
            re.search(f"cannot start until a node has the bind source /app/x.*{message}", text)
            for text in step.warnings
        )
        if step.command:
            stage.submit(step.command)
            reject_until_running(stage, name, set(), attempts=3)
    stage = cluster(**sources)
    stage.deploy(service(name))
    with pytest.raises(StackError, match=f"exists (on no node|only on node m1).*{message}"):
        stage.deploy(wanted, binds=binds)


def reject_until_running(stage, name, having, attempts):
    """Play the Engines, of which those on the nodes `having` can start the service's tasks."""
    for _ in range(attempts):
        for task in stage.live(stage.state.service_named(name).id):
            if (
                task.desired == TaskState.RUNNING
                and TaskState.ASSIGNED <= task.status.state < TaskState.RUNNING
            ):
                if stage.state.nodes[task.node_id].hostname in having:
                    stage.report(task, TaskState.RUNNING)
                else:
                    stage.report(task, TaskState.REJECTED, f"invalid mount config: {MISSING_SOURCE}: {PATH}")
        stage.advance(6)
        stage.survey()


@pytest.mark.parametrize("mounts", [[], [{"Type": "volume", "Source": "data", "Target": "/data"}]])
@pytest.mark.parametrize("having", ["m1", "w3", "w8"])
def test_waiting_task_finds_the_node_that_gets_its_source(having, mounts):
    stage = cluster(node("m1"), *(node(f"w{number}") for number in range(1, 9)))
    stage.submit(
        stage.steps(Stack("s", services=(service("web", mounts=[bind(read_only=True), *mounts]),)))[0].command
    )
    reject_until_running(stage, "web", set(), attempts=4)
    reject_until_running(stage, "web", {having}, attempts=10)
    assert stage.nodes_of("web") == [having]


def test_a_new_source_and_target_are_not_created_in_the_place_of_data():
    stage = cluster(w1=DATA)
    stage.deploy(DB)
    with pytest.raises(StackError, match="bind source /app/y exists on no node"):
        stage.deploy(service("db", mounts=[bind("/app/y")]), binds={"/app/y": Bind(project_path="y")})


def test_unclear_data_is_refused():
    with pytest.raises(StackError, match="different content on nodes w1, w2"):
        cluster(w1=DATA, w2=OLD_DATA).deploy(DB)


def test_service_waits_with_its_data_for_a_source_that_another_node_has():
    stage = cluster(m1=DATA)
    stage.sources["w1"] = {"/other": DATA}
    wanted = service("db", mounts=[bind(), bind("/other", read_only=True)])
    [step] = stage.deploy(wanted)
    assert "until node m1 has the bind source /other: copy it from node w1" in step.warnings[0]
    with pytest.raises(StackError, match="no node has all"):
        stage.deploy(wanted)  # the harness has started its task


@pytest.mark.parametrize(("replicas", "nodes"), [(1, ["m1"]), (None, ["m1", "w1", "w2"])])
def test_short_form_creates_a_directory_outside_the_project(replicas, nodes):
    stage, wanted = cluster(), service("db", replicas, mounts=[bind()])
    *directories, _ = stage.deploy(wanted, binds=SHORT)
    assert [step.notes[0].split()[6] for step in directories] == [f"{name}," for name in nodes]
    assert stage.nodes_of("db") == nodes
    assert actions(stage.deploy(wanted, binds=SHORT)) == [("service", "keep")]


def test_short_form_creates_nothing_unless_every_node_has_answered():
    stage = cluster()
    stage.set_node("w2", state=NodeState.DOWN)
    elsewhere = service("db", mounts=[bind()], constraints=["node.hostname==m1"])
    assert actions(stage.deploy(elsewhere, binds=SHORT)) == [("service", "create")]
    with pytest.raises(StackError, match="may have data on a node that was not checked"):
        stage.deploy(service("other", mounts=[bind()]), binds=SHORT)


@pytest.mark.parametrize("path", ["/dev/disk", "/etc/timezone", "/sys/fs/bpf"])
def test_short_form_creates_no_path_of_the_system(path):
    steps = cluster().deploy(service("tool", mounts=[bind(path)]), binds={path: Bind(short_form=True)})
    assert actions(steps) == [("service", "create")]


def test_new_data_directory_is_created_once_for_all_services_that_mount_it():
    stage = cluster()
    worker = service("z", mounts=[bind()], constraints=["node.hostname==w2"])
    steps = stage.deploy(WEB, DB, worker, binds=IN_PROJECT)
    assert [(step.name, step.id) for step in steps if step.kind == "directory"] == [(PATH, "node-w2")]
    assert {*stage.nodes_of("db"), *stage.nodes_of("web")} == {"w2"}


def test_create_host_path_serves_every_node_of_a_global_service():
    stage = cluster(w1=DATA)
    steps = stage.deploy(service("agent", None, mounts=[bind()]), binds={PATH: Bind(create=True)})
    assert [step.id for step in steps if step.kind == "directory"] == ["node-m1", "node-w2"]
    assert stage.nodes_of("agent") == ["m1", "w1", "w2"]


def test_database_waits_for_the_node_with_its_data():
    stage = cluster(m1=EMPTY, w1=EMPTY, w2=DATA)
    stage.deploy(DB)
    assert stage.nodes_of("db") == ["w2"]
    stage.set_node("w2", state=NodeState.DOWN)
    assert actions(stage.deploy(DB)) == [("service", "keep")]
    assert stage.nodes_of("db") == []
    stage.submit(RemoveService(service=stage.state.service_named("db").id))
    for other in (EMPTY, OLD_DATA):
        stage.sources["w1"][PATH] = other
        with pytest.raises(StackError, match="may have data on a node that was not checked"):
            stage.deploy(DB)


def test_database_moves_only_after_its_data():
    stage, moved = (
        cluster(w1=EMPTY, w2=DATA),
        service("db", mounts=[bind()], constraints=["node.hostname==w1"]),
    )
    stage.deploy(DB)
    with pytest.raises(StackError, match="its data in /app/x is on node w2"):
        stage.deploy(moved)
    stage.sources["w1"][PATH] = DATA
    stage.deploy(moved)
    assert stage.nodes_of("db") == ["w1"]


def test_data_directory_is_not_created_again_when_it_or_the_project_has_moved():
    stage = cluster()
    stage.deploy(DB, binds=IN_PROJECT)
    elsewhere = service("db", mounts=[bind() | {"Source": "/build/2/x"}])
    with pytest.raises(StackError, match="exists on no node"):
        stage.deploy(elsewhere, binds={"/build/2/x": Bind(project_path="x")})
    stage.sources = {}
    with pytest.raises(StackError, match="is gone from node m1"):
        stage.deploy(DB, binds=IN_PROJECT)


def test_service_of_an_older_version_is_pinned_where_it_runs_without_a_restart():
    stage = cluster(m1=OLD_DATA, w1=DATA, w2=EMPTY)
    unpinned = {"io.swarmpy.volume-affinity": "none"}
    stage.deploy(service("db", mounts=[bind()], labels=unpinned))
    before = stage.running(stage.state.service_named("db").id)
    stage.deploy(DB)
    assert stage.running(before[0].service_id) == before
    assert stage.state.service_named("db").view.task_template.placement.constraints == (
        f"node.id=={before[0].node_id}",
    )


def test_network_file_system_allows_failover_but_not_to_an_empty_mount_point():
    stage = cluster(m1=EMPTY, w1=NFS, w2=NFS)
    stage.deploy(DB)
    [first] = stage.nodes_of("db")
    stage.set_node(first, state=NodeState.DOWN)
    stage.settle()
    assert {first, *stage.nodes_of("db")} == {"w1", "w2"}


@pytest.mark.parametrize("home", ["m1", "w1", "w2"])
def test_new_folder_is_created_on_the_node_of_an_imported_volume(home):
    stage, volume = cluster(), {"Type": "volume", "Source": "data", "Target": "/data"}
    node_id = next(one.id for one in stage.state.nodes if one.hostname == home)
    stage.put(Put(replace(new_volume(stage.state, "data", node_id), unclaimed=True)))
    stage.deploy(service("cron", mounts=[bind()]), service("web", mounts=[volume, bind()]), binds=IN_PROJECT)
    assert (stage.nodes_of("cron"), stage.nodes_of("web")) == ([home], [home])


def test_new_bind_mount_does_not_part_a_service_from_its_volume():
    stage, volume = cluster(), {"Type": "volume", "Source": "data", "Target": "/data"}
    stage.deploy(service("db", mounts=[volume]))
    stage.sources = {name: {PATH: DATA} for name in {"m1", "w1", "w2"} - {*stage.nodes_of("db")}}
    with pytest.raises(StackError, match="its volume data is on node"):
        stage.deploy(service("db", mounts=[volume, bind(read_only=True)]))


def test_job_does_not_run_again_because_more_nodes_have_its_source():
    stage, job = cluster(m1=DATA), service("job", mounts=[bind(read_only=True)], Mode={"ReplicatedJob": {}})
    stage.deploy(job)
    stage.report(stage.tasks()[0], TaskState.COMPLETE)
    stage.sources["w1"] = {PATH: DATA}
    assert actions(stage.deploy(job)) == [("service", "keep")]


@pytest.mark.parametrize(
    ("source", "binds", "read_only", "runs"),
    [
        (DATA, {PATH: Bind(project_path="x", has_content=True)}, True, True),
        (DATA, {PATH: Bind(project_path="x", has_content=True)}, False, True),
        (FILE, project_file(), False, True),
        (FILE, project_file(), True, False),  # sent as a config, so a change runs the job
        (DATA, {}, True, True),
    ],
)
def test_awaited_job_runs_each_time_unless_its_files_are_sent(source, binds, read_only, runs):
    stage = cluster(m1=source)
    job = service("job", mounts=[bind(read_only=read_only)], Mode={"ReplicatedJob": {}})
    web = service("web", labels={"io.swarmpy.depends-on": "job:completed"})
    stage.deploy(job, web, binds=binds, is_manual=True)
    stage.report(stage.tasks()[0], TaskState.COMPLETE)
    steps = stage.deploy(job, web, binds=binds, is_manual=True)
    assert [step.name for step in steps if step.command] == (["job"] if runs else [])


@pytest.mark.parametrize("seed", sample(range(25), *range(8)))
def test_database_never_runs_without_its_data(seed):
    """Nodes fail, join and get stale or empty copies, and the stack is removed and deployed, in any order."""
    rng, stage, home = random.Random(seed), cluster(), None
    binds = IN_PROJECT if seed % 2 else SHORT
    for _ in range(14):
        name = rng.choice(sorted(one.hostname for one in stage.state.nodes))
        match rng.choice(["deploy", "deploy", "remove", "down", "up", "drain", "join", "mkdir", "copy"]):
            case "deploy":
                try:
                    stage.deploy(service("db", mounts=[bind()], container={"User": name}), binds=binds)
                except StackError:
                    continue
            case "remove" if old := stage.state.service_named("db"):
                stage.submit(RemoveService(service=old.id))
            case "down" | "up" as event:
                state = NodeState.DOWN if event == "down" else NodeState.READY
                stage.set_node(name, state=state, availability="active")
            case "drain":
                stage.set_node(name, availability="drain")
            case "join":
                join(stage, f"w{len(stage.state.nodes)}")
            case "mkdir" | "copy" as event if home and name != home:
                stage.sources[name] = {PATH: EMPTY if event == "mkdir" or name == "m1" else OLD_DATA}
        stage.settle()
        for running in stage.nodes_of("db") if stage.state.service_named("db") else ():
            home = home or running
            assert running == home
            stage.sources[home] = {PATH: DATA}


def project_folder(data=b"one"):
    entries = (Entry(kind="directory"), Entry(path="a", data=data))
    return {PATH: Bind(project_path="x", has_content=True, entries=entries)}


def test_folder_that_no_node_has_is_shipped_and_stays_so():
    stage = cluster(w1=EMPTY)
    assert actions(stage.deploy(WEB, binds=project_folder())) == [("secret", "create"), ("service", "create")]
    assert stage.nodes_of("web") == ["m1", "w1", "w2"]
    stage.sources["m1"] = {PATH: DATA}
    assert {step.action for step in stage.deploy(WEB, binds=project_folder())} == {"keep"}
    assert stage.deploy(WEB, binds=project_folder(b"two"))[-1].restarts == 3


def test_folder_is_not_shipped_if_a_node_has_it_or_a_service_writes_it():
    for stage, services in ((cluster(m1=DATA), [WEB]), (cluster(), [WEB, DB])):
        assert {step.kind for step in stage.deploy(*services, binds=project_folder())} == {"service"}


@pytest.mark.parametrize("source", [PATH, f"{PATH}/", "/app//x"])
def test_the_grant_of_a_mount_also_covers_creating_its_source(source):
    stage = cluster()
    stack = Stack("s", services=(service("db", mounts=[bind(source)]),), binds={source: SHORT[PATH]})
    with pytest.raises(StackError, match=f"grant add s bind={PATH}$"):
        access.checked_plan(stage.state, stack, stage.steps)
    stage.put(Put(StackGrants(id="s", grants=(f"bind={PATH}",))))
    assert ("directory", "create") in actions(access.checked_plan(stage.state, stack, stage.steps))


LOGS = bind() | {"Target": "/var/log/nginx"}


@pytest.mark.parametrize("sources", [{}, {"m1": DATA}])
def test_folder_for_logs_decides_no_node(sources):
    stage = cluster(**sources)
    assert actions(stage.deploy(service("web", mounts=[LOGS]), binds=IN_PROJECT)) == [("service", "create")]
    assert not stage.state.service_named("web").view.task_template.placement.constraints


def test_service_that_reads_the_logs_stays_with_their_writer():
    stage = cluster(m1=DATA)
    stage.deploy(
        service("web", mounts=[LOGS]), service("ban", mounts=[bind(read_only=True)]), binds=IN_PROJECT
    )
    assert stage.nodes_of("web") == stage.nodes_of("ban") == ["m1"]
