"""One-off tasks among the core's planners."""

import pytest
from msgspec.structs import replace

from swarmpy.features.oneoff.plan import cleanup
from swarmpy.features.oneoff.plan.progress import progress
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import ONE_OFF_LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.streams.volumes import LocalVolume
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.volumes.mounts import task_volumes
from swarmpy.state.changes import Delete, Put
from tests.plan.harness import spec
from tests.plan.volumes.harness import SharingHarness, mount, stateful, web, worker

ID = "o" * 25


class Harness(SharingHarness):
    def __init__(self):
        super().__init__()
        self.describe_nodes(feature_level=4)

    def describe_nodes(self, **fields):
        self.put(
            *(Put(replace(one, description=replace(one.description, **fields))) for one in self.state.nodes)
        )

    @property
    def task(self):
        return self.state.tasks[ID]

    def prepare(self, name="db", **options):
        self.submit(c.CreateOneOff(service=self.service(name).id, **{"id": ID, "args": ("sh",)} | options))
        self.settle()

    def step(self, step):
        self.submit(c.AdvanceOneOff(id=ID, service=self.task.source_id, step=step))

    def run(self, name="db", **options):
        self.prepare(name, **options)
        for _ in range(2):
            self.step("start")
            self.settle()
        assert progress(self.state, self.task).state == "running"

    def clean_up(self, elected_at=0):
        for command in list(cleanup.due(self.now, self.state, elected_at)):
            self.submit(command)


@pytest.fixture
def cluster():
    return Harness()


def test_it_has_the_services_settings_and_nothing_that_attracts_traffic(cluster):
    network = cluster.create_network("back")
    template = {
        "ContainerSpec": {"Image": "a", "Env": ["A=1", "B=2"], "Labels": {"traefik.enable": "true"}},
        "Networks": [{"Target": network, "Aliases": ["www"]}],
        "Resources": {"Limits": {"MemoryBytes": 1 << 26}},
    }
    cluster.deploy(spec("web", 1, template=template, EndpointSpec={"Ports": [{"TargetPort": 80}]}))
    cluster.run("web", env=("B=3",), user="app", entrypoint=())
    container = cluster.task.view.container
    assert (container.env, container.user, container.command) == (("A=1", "B=3"), "app", ("sh",))
    assert container.labels == {ONE_OFF_LABEL: ""}
    assert cluster.task.view.resources.limits.memory_bytes == 1 << 26
    assert [(one.network_id, one.aliases) for one in cluster.task.networks] == [(network, ())]
    assert len(cluster.slots("web")) == 1
    assert explain(cluster.state, ID)


@pytest.mark.parametrize("replicas", [1, None])
@pytest.mark.parametrize("affinity", ["", "preferred", "none"])
def test_a_second_writer_is_refused(cluster, affinity, replicas):
    cluster.deploy(stateful(replicas=replicas, affinity=affinity))
    with pytest.raises(FailedPrecondition, match=r"swarmpy exec db .* --hold, .* --no-volumes"):
        cluster.prepare()
    cluster.run(no_volumes=True)
    assert not cluster.task.view.container.mounts
    assert not cluster.state.held_volumes()


@pytest.mark.parametrize("end", [TaskState.COMPLETE, TaskState.FAILED])
def test_hold_takes_turns_with_the_service_through_a_deployment(cluster, end):
    home = cluster.start_crowded(stateful())
    cluster.prepare(hold=True)
    assert (cluster.where(), cluster.task.node_id) == ([home], f"node-{home}")
    cluster.step("start")
    cluster.step("start")
    assert cluster.task.desired == TaskState.READY
    cluster.settle()
    cluster.step("start")
    cluster.deploy(stateful(image="app:2"))
    assert (cluster.where(), cluster.task.status.state) == ([], TaskState.RUNNING)
    with pytest.raises(FailedPrecondition, match="held for the one-off command"):
        cluster.prepare(id="second", hold=True)
    cluster.report(cluster.task, end)
    cluster.clean_up()
    cluster.step("start")
    cluster.settle()
    assert cluster.where() == [home]
    assert [task.status.state for task in cluster.state.one_off_tasks()] == [end]


def test_a_service_that_starts_during_the_pull_is_not_stopped_unasked(cluster):
    cluster.deploy(stateful())
    cluster.deploy(stateful(replicas=0))
    cluster.prepare()
    cluster.deploy(stateful())
    with pytest.raises(FailedPrecondition, match="only one task"):
        cluster.step("start")
    assert cluster.where()


def test_a_service_that_never_ran_waits_and_then_follows_the_data(cluster):
    cluster.disks["w3"] = [LocalVolume(name="data")]
    cluster.deploy(stateful(replicas=0))
    cluster.run()
    cluster.deploy(stateful())
    assert (cluster.task.node_id, cluster.where()) == ("node-w3", [])
    cluster.report(cluster.task, TaskState.COMPLETE)
    cluster.clean_up()
    cluster.settle()
    assert cluster.where() == ["w3"]


def test_shared_volumes_need_no_hold(cluster):
    cluster.deploy_stack(web(affinity="shared"), worker(affinity="shared"))
    before = cluster.state.volumes.rows
    cluster.run("web")
    assert [cluster.task.node_id] == [f"node-{name}" for name in cluster.where("web")]
    assert cluster.state.volumes.rows == before


def test_only_the_named_slot_is_held(cluster):
    cluster.deploy(stateful(replicas=2, mounts=[mount("data-{{.Task.Slot}}")]))
    first, second = cluster.where()
    cluster.run(slot="2", hold=True)
    assert list(task_volumes(cluster.state, cluster.task, "")) == ["data-2"]
    assert (cluster.where(), cluster.task.node_id) == ([first], f"node-{second}")


def test_the_hold_outlasts_the_lease_until_the_command_has_stopped(cluster):
    cluster.deploy(stateful())
    cluster.run(hold=True)
    cluster.advance(7200)
    cluster.clean_up(elected_at=cluster.now)
    cluster.step("renew")
    cluster.clean_up()
    assert cluster.task.desired == TaskState.RUNNING
    cluster.advance(60)
    cluster.clean_up()
    cluster.clean_up()
    assert cluster.task.desired == TaskState.REMOVE
    assert cluster.state.held_volumes()
    cluster.settle()
    cluster.clean_up()
    cluster.settle()
    assert cluster.where()
    assert not cleanup.has_work(cluster.state)


@pytest.mark.parametrize("fault", [{"state": NodeState.DOWN}, {"availability": "drain"}])
def test_it_ends_with_its_node(cluster, fault):
    home = cluster.start_crowded(stateful())
    cluster.run(hold=True)
    cluster.set_node(home, **fault)
    cluster.clean_up()
    assert progress(cluster.state, cluster.task).state == "failed"
    cluster.settle()
    cluster.clean_up()
    assert not cluster.state.held_volumes()
    with pytest.raises(FailedPrecondition, match="down or drained"):
        cluster.prepare(id="second", hold=True)


def test_a_sick_node_is_named_and_gets_no_further_command(cluster):
    home = cluster.start_crowded(stateful())
    cluster.prepare(hold=True)
    cluster.set_node(home, about={"problem": "it hangs"})
    assert "it hangs" in progress(cluster.state, cluster.task).message
    with pytest.raises(FailedPrecondition, match="it hangs"):
        cluster.prepare(id="second", hold=True)


def test_it_ends_with_its_service(cluster):
    cluster.deploy(spec("db", 1))
    cluster.run()
    cluster.remove(cluster.service("db").id)
    cluster.clean_up()
    cluster.settle()
    assert not cluster.state.tasks.rows


def test_a_restored_cluster_does_not_adopt_it_as_a_replica(cluster):
    cluster.deploy(spec("db", 1))
    cluster.run()
    task = replace(cluster.task, one_off=None)
    cluster.put(Delete("task", ID))
    cluster.describe_nodes(unconfirmed=True)
    cluster.submit(c.AdoptTask(node=task.node_id, task=task))
    assert ID not in cluster.state.tasks


@pytest.mark.parametrize(
    "options",
    [
        {"args": (), "entrypoint": ()},
        {"args": ("a\0",)},
        {"args": ("a" * 2_000_000,)},
        {"env": ("=1",)},
        {"workdir": "tmp"},
        {"slot": "2"},
        {"hold": True, "no_volumes": True},
    ],
)
def test_bad_input(cluster, options):
    cluster.deploy(spec("db", 1))
    with pytest.raises(InvalidArgument):
        cluster.prepare(**options)
