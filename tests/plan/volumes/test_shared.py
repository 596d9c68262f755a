"""The affinity `shared`: all tasks that mount a volume see one directory, and may overlap."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.api import render
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels import dependencies
from swarmpy.model.labels.volumes import LABEL, LEAVE_LABEL
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.volumes.affinity import exclusive_volumes
from swarmpy.state.changes import Put
from tests.plan.volumes.harness import MEDIA, SharingHarness, drain, mount, other_than, web, worker


@pytest.fixture
def cluster():
    return SharingHarness()


def on(node: str) -> dict:
    return {"Placement": {"Constraints": [f"node.hostname=={node}"]}}


def is_announced(warnings) -> bool:
    return any("the replicas share volume media" in text for text in warnings)


@pytest.mark.parametrize("in_one_release", [True, False])
@pytest.mark.parametrize("texts", [(web(), worker()), (worker(), web())], ids=["web first", "worker first"])
def test_web_and_worker_share_their_volume(cluster, texts, in_one_release):
    warnings = cluster.deploy_stack(*texts) if in_one_release else sum(map(cluster.deploy, texts), ())
    [home], [old], service = cluster.where("worker"), cluster.slots("web"), cluster.service("web")
    assert (warnings, exclusive_volumes(cluster.state, service, old)) == ((), {"media"})
    shown = render.service(service, defaults=True)
    assert (shown["SharedVolumes"], shown["Spec"]["UpdateConfig"]["Order"]) == (["media"], "stop-first")
    with pytest.raises(FailedPrecondition, match="--volume-affinity shared"):
        cluster.deploy(web(3))
    assert cluster.deploy(web(3, affinity="shared")) == ()
    assert is_announced(cluster.deploy(worker(2)))
    assert cluster.where("web") + cluster.where("worker") == [home] * 5


def test_nobody_waits_for_a_stopping_task_on_a_shared_volume(cluster):
    """With a WebSocket open, a replaced task of `web` can take most of a minute to stop."""
    cluster.deploy_stack(web(affinity="shared"), worker())
    [first] = cluster.slots("web")

    def update(name, text):
        service = cluster.service(name)
        cluster.submit(c.UpdateService(service=service.id, version=service.version, spec=text))

    update("web", web(image="2", affinity="shared"))
    [second] = [task for task in cluster.slots("web") if task.id != first.id]
    cluster.report(second, TaskState.RUNNING)
    cluster.advance(6)
    first = cluster.state.tasks[first.id]
    assert (first.desired, first.status.state) == (TaskState.SHUTDOWN, TaskState.RUNNING)
    update("web", web(image="3", affinity="shared"))
    update("worker", worker(image="worker:2"))
    assert [task.node_id for task in cluster.slots("web")] == [first.node_id] * 2
    assert {task.node_id for task in cluster.slots("worker")} == {first.node_id}


def test_new_routed_service_with_replicas_shares_its_volume_for_good(cluster):
    assert is_announced(cluster.deploy(web(3)))
    [home] = set(cluster.where("web"))
    for replicas in (1, 0, 4):
        assert cluster.deploy(web(replicas)) == ()
        assert cluster.where("web") == [home] * replicas


@pytest.mark.parametrize("texts", [(web(), worker(3)), (worker(3), web()), (worker(3), web(2))])
def test_stack_with_replicated_workers_is_placed_together(cluster, texts):
    cluster.deploy_stack(*texts)
    assert len(cluster.nodes_in_use()) == 1


def test_workers_that_were_placed_but_have_not_run_are_gathered(cluster):
    cluster.submit(c.CreateService(id="worker", spec=worker(3)))
    cluster.survey()
    assert len(cluster.nodes_in_use()) == 3
    cluster.deploy(web())
    cluster.settle()
    assert (len(cluster.nodes_in_use()), len(cluster.where("worker"))) == (1, 3)
    assert len(cluster.state.volumes) == 1


def test_readers_are_gathered(cluster):
    cluster.deploy(worker(3, mounts=[MEDIA | {"ReadOnly": True}]))
    cluster.deploy(web(2, template=on("w3")))
    cluster.settle()
    assert cluster.where("worker") == ["w3"] * 3


@pytest.mark.parametrize(
    "other",
    [
        worker(mounts=[MEDIA | {"ReadOnly": True}]),
        worker(Mode={"ReplicatedJob": {}}),
        worker(affinity="none"),
        worker(image="web"),
        worker(mounts=[mount("other")]),
    ],
    ids=["reader", "job", "cache", "same program", "other volume"],
)
def test_sole_writer_stays_single_writer(cluster, other):
    assert not is_announced(cluster.deploy(web()) + cluster.deploy(other))
    assert cluster.service("web").update_order == "stop-first"
    with pytest.raises(FailedPrecondition, match="--volume-affinity shared"):
        cluster.deploy(web(3))
    [home] = cluster.where("web")
    cluster.deploy(web(3, affinity="shared"))
    assert cluster.where("web") == [home] * 3


def test_a_single_writers_gap_is_the_safe_choice_and_no_warning(cluster):
    cluster.deploy(web())
    assert not [text for text in cluster.deploy(web(image="2")) if "stops all" in text]


@pytest.mark.parametrize(
    "options",
    [
        {"mounts": [mount("media-{{.Task.Slot}}")]},
        {"mounts": [mount("media-{{.Node.Hostname}}")]},
        {"template": {"Placement": {"MaxReplicas": 1}}},
        {"template": {"Placement": {"Preferences": [{"Spread": {"SpreadDescriptor": "node.labels.z"}}]}}},
        {"affinity": "preferred"},
        {"affinity": "required"},
    ],
)
def test_replicas_that_are_meant_to_be_apart_are_not_gathered(cluster, options):
    cluster.deploy(web(3, **options))
    assert (len(set(cluster.where("web"))), cluster.service("web").shared_volumes) == (3, ())


def test_replicas_without_a_route_spread_with_a_warning(cluster):
    [warning] = cluster.deploy(worker(3))
    assert "--volume-affinity shared" in warning
    assert "{{.Task.Slot}}" in warning
    assert len(cluster.nodes_in_use()) == 3
    assert cluster.deploy(worker(3, image="2")) == ()


def test_replicas_that_are_held_on_one_node_get_no_warning(cluster):
    assert cluster.deploy(worker(3, template=on("w2"))) == ()
    cluster.deploy(worker(name="db", image="db", mounts=[mount("sockets")]))
    assert cluster.deploy(worker(2, name="app", mounts=[mount("sockets"), mount("own")])) == ()


def test_data_that_is_split_is_not_shared(cluster):
    cluster.deploy(worker(3))
    [warning] = cluster.deploy(web(2))
    assert "separate copies of volume media" in warning
    assert cluster.service("web").shared_volumes == ()


def test_constraints_without_a_common_node_mean_separate_volumes(cluster):
    cluster.deploy(worker(template=on("w1")))
    assert not is_announced(cluster.deploy(web(2, template=on("w2"))))
    assert cluster.where("web") == ["w2"] * 2


def test_drain_warns_once_of_the_volume_and_names_no_flag(cluster):
    cluster.deploy(web(3))
    [warning] = drain(cluster, cluster.where("web")[0])
    assert warning.startswith("volume media moves to another node, and web.1, web.2, web.3 stop for")
    assert "--wait" not in warning, "the command may have it already"


def test_drain_moves_all_tasks_together(cluster):
    cluster.deploy_stack(web(3), worker(2))
    for _ in range(3):
        [home] = cluster.nodes_in_use()
        tasks = {task.id for task in cluster.slots("web")}
        cluster.set_node(home, availability="drain")
        cluster.advance(3600)
        assert {task.id for task in cluster.slots("web")} == tasks
        target = cluster.finish_move()
        assert cluster.where("web") + cluster.where("worker") == [target] * 5
        cluster.set_node(home, availability="active")


def test_move_needs_no_room_for_replicas_that_were_scaled_away(cluster):
    cluster.deploy(web(4, template=on("w1")))
    large = {"Resources": {"Reservations": {"NanoCPUs": 1_500_000_000}}}
    cluster.deploy(web(1, template=large))
    cluster.submit(c.MoveVolume(id="m", name="media", node_id="node-w1", target="node-w2"))
    assert [cluster.finish_move()] == cluster.where("web") == ["w2"]


def test_all_tasks_wait_for_a_lost_node(cluster):
    cluster.deploy(web(2))
    [home] = cluster.nodes_in_use()
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.deploy(web(3))
    cluster.deploy(worker(2))
    waiting = cluster.slots("web") + cluster.slots("worker")
    assert ["which is down" in task.status.err for task in waiting] == [True] * 5
    cluster.submit(c.ForgetVolume(name="media", node_id=f"node-{home}"))
    cluster.settle()
    assert len(set(cluster.where("web") + cluster.where("worker")) - {home}) == 1


def test_canary_runs_on_the_same_directory(cluster):
    canary = {"io.swarmpy.canary": "10%:1m"}
    cluster.deploy_stack(web(2, labels=canary), worker())
    cluster.deploy(web(labels=canary))
    cluster.deploy(web(image="2", labels=canary))
    assert [task.is_canary for task in cluster.running(cluster.service("web").id)].count(True) == 1
    assert len(cluster.nodes_in_use()) == 1


def test_removing_the_label_does_not_split_the_replicas(cluster):
    cluster.deploy(worker(2, affinity="shared"))
    cluster.deploy(worker(4))
    assert len(cluster.nodes_in_use()) == 1


def test_rollback_of_the_label_returns_to_a_single_writer(cluster):
    cluster.deploy(web())
    cluster.deploy(web(3, affinity="shared"))
    cluster.roll_back("web")
    assert cluster.service("web").shared_volumes == ()


def test_rollback_to_a_spec_with_the_volume_finds_it(cluster):
    cluster.deploy(web(3))
    homes = cluster.where("web")
    cluster.deploy(web(3, mounts=[{"Type": "tmpfs", "Target": "/5"}], labels={LEAVE_LABEL: "media"}))
    assert cluster.service("web").shared_names == {"media"}
    cluster.roll_back("web")
    for _ in range(3):
        cluster.settle()
    assert cluster.where("web") == homes


def test_late_report_from_another_node_does_not_split_the_volume(cluster):
    cluster.submit(c.CreateService(id="web", spec=web(3)))
    cluster.survey()
    late = max(cluster.slots("web"), key=lambda task: task.slot)
    [first] = cluster.nodes_in_use()
    cluster.set_node(first, state=NodeState.DOWN)
    cluster.deploy(web(2))
    cluster.put(Put(replace(late, desired=TaskState.REMOVE, ran_for=1)))
    cluster.plan()
    assert cluster.state.volume_on("media", f"node-{first}").users == ()


def test_stack_does_not_take_a_renamed_service_for_another_writer(cluster):
    cluster.deploy_stack(web())
    with pytest.raises(stacks.StackError, match="add --prune"):
        cluster.deploy_stack(web(name="site", image="2"))


def test_shared_cannot_be_the_default(cluster):
    default = json.dumps({"Labels": {LABEL: "shared"}})
    with pytest.raises(InvalidArgument, match="cannot be the default"):
        cluster.submit(c.UpdateCluster(version=cluster.state.cluster.version, spec=default))


def test_label_draws_other_services_in_a_cluster_whose_default_is_preferred(cluster):
    cluster.put(Put(replace(cluster.state.cluster, volume_affinity="")))
    cluster.deploy(web(2, affinity="shared"))
    cluster.deploy(worker(3))
    [home] = cluster.nodes_in_use()
    cluster.set_node(home, availability="drain")
    assert {cluster.finish_move()} == cluster.nodes_in_use()


def test_replicas_with_separate_copies_keep_them_behind_a_route(cluster):
    cluster.deploy(worker(3, name="web"))
    cluster.deploy(web(3, image="2"))
    assert (len(cluster.nodes_in_use()), cluster.service("web").shared_volumes) == (3, ())


def test_worker_that_may_not_run_on_the_node_waits(cluster):
    cluster.deploy(web(2))
    [home] = cluster.nodes_in_use()
    [warning] = cluster.deploy(worker(template=on(other_than(home))))
    assert "waits until it can run there" in warning
    assert "swarmpy volume move media" in cluster.slots("worker")[0].status.err


PUBLISHED = {"EndpointSpec": {"Ports": [{"TargetPort": 80, "PublishedPort": 8080}]}}


def test_new_replicas_with_a_published_port_share_their_volume(cluster):
    assert is_announced(cluster.deploy(worker(2, **PUBLISHED)))
    assert len(cluster.nodes_in_use()) == 1


def test_published_databases_keep_their_own_copies(cluster):
    assert not is_announced(cluster.deploy(worker(2, image="postgres", **PUBLISHED)))
    assert len(cluster.nodes_in_use()) == 2


def test_replicas_with_a_published_port_that_happen_to_have_one_copy_go_on_sharing_it(cluster):
    cluster.deploy(worker(2, template=on("w1"), **PUBLISHED))
    tasks = cluster.slots("worker")
    cluster.put(Put(replace(cluster.service("worker"), shared_volumes=())))  # as version 0.8.0 stored it
    cluster.settle()
    assert (cluster.service("worker").shared_names, cluster.slots("worker")) == ({"media"}, tasks)


@pytest.mark.parametrize(("image", "shared"), [("app", {"media"}), ("postgres", set())])
def test_replicas_behind_a_route_share_their_volume(cluster, image, shared):
    front = web(mounts=[mount("other")], labels={dependencies.ORDER_LABEL: "worker"})
    cluster.deploy_stack(front, worker(2, image=image))
    assert cluster.service("worker").shared_names == shared
    assert len(set(cluster.where("worker"))) == 2 - len(shared)
