"""In a stack from a Compose file, all tasks that mount one named volume see one folder."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.model import commands as c
from swarmpy.model.choices import ONE_FOLDER, SCRATCH
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.labels import compose
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import Choices
from swarmpy.plan.volume_lifecycle.divergence import divergences
from swarmpy.state.changes import Put
from tests.plan.volumes import harness
from tests.plan.volumes.harness import MEDIA, START_FIRST, SharingHarness, mount, other_than

READ_ONLY = MEDIA | {"ReadOnly": True}
JOB = {"Mode": {"ReplicatedJob": {}}}


@pytest.fixture
def cluster():
    return SharingHarness()


def worker(replicas=1, **options):
    return harness.worker(replicas, labels={compose.LABEL: "true"}, **options)


def web(replicas=1, **options):
    return harness.web(replicas, labels={compose.LABEL: "true"}, **options)


def where(*constraints):
    return {"Placement": {"Constraints": [f"node.hostname{text}" for text in constraints]}}


def update(cluster, text):
    """Submit an update, and leave the tasks as they are."""
    old = cluster.service(json.loads(text)["Name"])
    return cluster.submit(c.UpdateService(service=old.id, version=old.version, spec=text))


def scale(cluster, name, replicas):
    spec = json.loads(cluster.service(name).spec) | {"Mode": {"Replicated": {"Replicas": replicas}}}
    cluster.deploy(json.dumps(spec))


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize(
    "texts",
    [
        [worker(3)],
        [worker(name="one"), worker(name="two")],
        [worker(2, name="one"), worker(2, name="two")],
        [worker(), worker(3, name="reader", mounts=[READ_ONLY])],
        [worker(), worker(name="pinned", image="other", template=where("==w3"))],
        [worker(name="one", **JOB), worker(name="two", image="other", **JOB)],
        [worker(name="seed", **JOB), worker(3, name="reader", mounts=[READ_ONLY])],
    ],
    ids=["replicas", "twins", "replicated twins", "readers", "constraint", "jobs", "job and readers"],
)
def test_all_tasks_run_on_one_copy(cluster, texts, order):
    warnings = cluster.deploy_stack(*texts[::order])
    cluster.settle()
    for service in cluster.state.services:
        assert len(cluster.where(service.name)) == service.view.replicas
    assert len(cluster.nodes_in_use()) == len(cluster.state.volumes) == 1
    assert not [text for text in warnings if "separate copies" in text]


@pytest.mark.parametrize(
    "options",
    [
        {"mounts": [mount("media-{{.Task.Slot}}")]},
        {"template": {"Placement": {"MaxReplicas": 1}}},
        {"affinity": "preferred"},
        {"affinity": "required"},
        {"Mode": {"Global": {}}},
    ],
)
def test_the_owner_can_ask_for_separate_copies(cluster, options):
    cluster.deploy_stack(worker(name="backup", image="backup", **JOB), worker(3, **options))
    assert len(set(cluster.where("worker"))) == 3


@pytest.mark.parametrize("together", [True, False])
@pytest.mark.parametrize("order", [1, -1])
def test_constraints_with_no_node_in_common_ask_for_separate_copies(cluster, order, together):
    texts = [worker(2, template=where("!=w3")), worker(name="other", template=where("==w3"))][::order]
    for count in [2] if together else [1, 2]:
        cluster.deploy_stack(*texts[:count])
    cluster.deploy(worker(4, template=where("!=w3")))
    [home] = set(cluster.where("worker"))
    assert (cluster.where("worker"), cluster.where("other")) == ([home] * 4, ["w3"])
    assert not list(divergences(cluster.state))


def test_a_constraint_that_excludes_only_the_folders_node_gets_no_empty_copy(cluster):
    cluster.deploy(worker())
    [home] = cluster.where("worker")
    [warning] = cluster.deploy(worker(name="late", image="late", template=where(f"=={other_than(home)}")))
    assert "waits until it can run there" in warning
    assert "swarmpy volume move media" in cluster.slots("late")[0].status.err


def test_scratch_does_not_hold_replicas_on_a_lost_node(cluster):
    cluster.deploy_stack(worker(2))
    [home] = cluster.nodes_in_use()
    cluster.put(Put(Choices(id="service/worker", values={SCRATCH.name: (MEDIA["Target"],)})))
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.settle()
    assert len(set(cluster.where("worker")) - {home}) == 2


def test_separate_copies_stay_until_one_is_chosen(cluster):
    cluster.deploy(harness.worker(3))
    homes = cluster.where("worker")
    cluster.deploy_stack(worker(3, image="worker:2"))
    for _ in range(3):
        cluster.settle()
    assert (cluster.where("worker"), len(set(homes))) == (homes, 3)
    cluster.deploy(worker(3, image="worker:2", affinity="shared"))
    cluster.use(homes[0])
    assert cluster.where("worker") == homes[:1] * 3


def test_a_reader_that_its_constraints_keep_on_its_own_copy_keeps_it(cluster):
    reader = {"name": "reader", "mounts": [READ_ONLY]}
    cluster.deploy(harness.worker())
    away = other_than(*cluster.where("worker"))
    cluster.deploy(harness.worker(**reader, template=where(f"=={away}")))
    cluster.deploy_stack(worker(), worker(**reader, image="2", template=where(f"=={away}")))
    cluster.settle()
    assert cluster.where("reader") == [away]


def test_a_file_scales_a_single_writer_and_a_command_needs_the_flag(cluster):
    cluster.deploy_stack(web(), worker(2))
    with pytest.raises(FailedPrecondition, match=r"--volume-affinity shared --replicas 3 web'$"):
        scale(cluster, "web", 3)
    cluster.deploy_stack(web(3), worker(2))
    for replicas in (1, 0, 2):
        scale(cluster, "web", replicas)
    assert cluster.where("web") == cluster.where("worker")


def test_a_file_cannot_spread_a_single_writer_over_empty_copies(cluster):
    cluster.deploy_stack(worker())
    with pytest.raises(stacks.StackError, match="volume media has one writer"):
        cluster.deploy_stack(worker(3, template={"Placement": {"MaxReplicas": 1}}))


@pytest.mark.parametrize("first", [0, 1])
@pytest.mark.parametrize(
    "options",
    [
        {"image": "postgres:17"},
        {"image": "postgres:17", "affinity": "shared"},
        {"image": "own", "mounts": [MEDIA | {"Target": "/var/lib/mysql"}]},
    ],
)
def test_a_databases_second_replica_is_refused_until_its_owner_allows_it(cluster, options, first):
    if first:
        cluster.deploy_stack(worker(**options))
    with pytest.raises(stacks.StackError, match="swarmpy set worker one-folder"):
        cluster.deploy_stack(worker(2, **options))
    cluster.put(Put(Choices(id="service/worker", values={ONE_FOLDER.name: ("",)})))
    cluster.deploy_stack(worker(2, **options))
    assert (len(cluster.where("worker")), len(cluster.state.volumes)) == (2, 1)


def test_a_databases_second_replica_is_refused_on_any_bound_folder_that_it_writes(cluster):
    def bind(source, **fields):
        return {"Type": "bind", "Source": source, "Target": source, **fields}

    cluster.deploy(
        worker(2, image="redis", mounts=[bind("/srv/redis.conf"), bind("/srv/tls", ReadOnly=True)])
    )
    with pytest.raises(FailedPrecondition, match="each other's files in /srv/queues"):
        cluster.deploy(worker(2, image="redis", mounts=[bind("/srv/queues")]))


def test_databases_with_their_own_copies_are_not_refused(cluster):
    cluster.deploy(harness.worker(2, image="redis"))
    shards = worker(2, name="shards", image="redis", mounts=[mount("shard-{{.Task.Slot}}")])
    cluster.deploy_stack(worker(2, image="redis"), shards)
    assert len(set(cluster.where("worker"))) == len(set(cluster.where("shards"))) == 2


def test_only_one_of_two_equal_databases_starts(cluster):
    cluster.deploy_stack(worker(name="one", image="postgres"), worker(name="two", image="postgres"))
    assert len(cluster.where("one") + cluster.where("two")) == 1


@pytest.mark.parametrize("replicas", [1, 2])
def test_a_renamed_service_waits_until_its_predecessor_has_exited(cluster, replicas):
    cluster.deploy_stack(worker(replicas), web())
    homes = cluster.where("worker")
    cluster.remove(cluster.service("worker").id)
    cluster.submit(c.CreateService(id="new", spec=worker(replicas, name="jobs", image="other")))
    cluster.survey()
    cluster.advance(5)
    assert ["still stopping" in task.status.err for task in cluster.slots("jobs")] == [True] * replicas
    cluster.settle()
    assert cluster.where("jobs") == homes


@pytest.mark.parametrize("ran_with", [1, 3])
@pytest.mark.parametrize("order", [{}, START_FIRST])
def test_a_single_replica_waits_for_its_old_task_whoever_else_writes(cluster, order, ran_with):
    for replicas in (ran_with, 1):
        cluster.deploy_stack(web(replicas, **order), worker(name="backup"))
    [old] = cluster.slots("web")
    update(cluster, web(template={"ForceUpdate": 1}, **order))
    cluster.advance(3600)
    assert cluster.state.tasks[old.id].desired is TaskState.SHUTDOWN
    assert [task.desired for task in cluster.slots("web")] == [TaskState.READY]


@pytest.mark.parametrize(
    ("answer", "order"),
    [({"affinity": "shared"}, "start-first"), ({"UpdateConfig": {"Order": "stop-first"}}, "stop-first")],
)
def test_a_site_with_a_sidecar_is_told_of_its_gap_until_its_owner_decides(cluster, answer, order):
    sidecar = worker()
    assert not cluster.deploy_stack(web(), sidecar)
    [warning] = cluster.deploy_stack(web(image="web:2"), sidecar)
    assert "requests wait meanwhile" in warning
    assert "use volume media at once, set --volume-affinity shared" in warning
    assert not cluster.deploy_stack(web(image="web:2"), sidecar)
    assert not cluster.deploy_stack(web(image="web:3", **answer), sidecar)
    assert cluster.service("web").update_order == order


@pytest.mark.parametrize(
    ("mounts", "other"),
    [
        ([mount("own")], worker()),
        ([MEDIA, mount("own") | {"Target": "/own"}], worker()),
        ([MEDIA], worker(mounts=[READ_ONLY])),
        ([MEDIA], worker(**JOB)),
    ],
    ids=["own volume", "one of two", "reader", "job"],
)
def test_a_site_that_is_a_volumes_only_writer_is_not_advised_to_share(cluster, mounts, other):
    for image in ("web:1", "web:2"):
        assert not cluster.deploy_stack(web(image=image, mounts=mounts), other)


def test_a_site_does_not_wait_for_its_workers_exit(cluster):
    cluster.deploy_stack(web(), worker())
    update(cluster, worker(0))
    update(cluster, web(template={"ForceUpdate": 1}))
    assert [bool(task.node_id) for task in cluster.slots("web")] == [True]


def test_only_a_routed_services_second_writer_shows_that_the_files_can_be_shared(cluster):
    cluster.deploy_stack(web(), worker(), worker(name="reader", mounts=[READ_ONLY]))
    assert {one.name for one in cluster.state.services if one.jointly_written} == {"web"}
    stored = cluster.service("web")
    cluster.put(Put(replace(stored, shared_volumes=())))
    cluster.plan()
    assert cluster.service("web").shared_volumes == stored.shared_volumes
