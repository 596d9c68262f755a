"""The affinity `auto`: a single-writer volume is never missing, outdated or written by two tasks."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.api.render import service_status
from swarmpy.features.stacks.plan import deploy as stacks
from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.model.objects import ADOPTED_LABEL, KEPT
from swarmpy.plan.diagnostics.drain_progress import departures
from swarmpy.plan.orchestrator.slots import new_task
from swarmpy.plan.types import EMPTY_PLAN
from swarmpy.plan.volumes.copies import is_superseded
from swarmpy.state.changes import Put
from tests.features.rules import ADMIT_STEP
from tests.plan.harness import spec
from tests.plan.volumes.harness import START_FIRST, VolumeHarness, drain, mount, other_than, stateful

READ_ONLY = mount() | {"ReadOnly": True}
PER_SLOT = mount("data-{{.Task.Slot}}")


@pytest.fixture
def cluster():
    return VolumeHarness(new=True)


def on(node: str) -> dict:
    return {"Placement": {"Constraints": [f"node.hostname=={node}"]}}


def reason(cluster, name="db") -> str:
    return cluster.slots(name)[0].status.err


@pytest.mark.parametrize(
    ("replicas", "volume", "waits"),
    [
        (1, mount(), True),
        (2, PER_SLOT, True),
        (2, mount(""), True),
        (2, mount(), False),
        (1, READ_ONLY, False),
        (1, mount(type="nfs", o="addr=192.0.2.9", device=":/db"), False),
    ],
)
def test_only_a_single_writer_waits_for_its_node(cluster, replicas, volume, waits):
    cluster.deploy(stateful(replicas=replicas, mounts=[volume]))
    homes = cluster.where()
    cluster.set_node(homes[0], state=NodeState.DOWN)
    cluster.settle()
    assert len(cluster.where()) == replicas - waits
    status = service_status(cluster.state, cluster.state.service_named("db"))
    assert ["volume rm --force --node" in text for text in status.get("VolumeWaits", ())] == [True] * waits
    cluster.set_node(homes[0], state=NodeState.READY)
    cluster.settle()
    assert (cluster.where() == homes) == waits


def test_default_survives_a_client_that_sends_no_labels(cluster):
    cluster.submit(c.UpdateCluster(version=cluster.state.cluster.version, spec="{}"))
    cluster.deploy(stateful())
    cluster.set_node(cluster.where()[0], state=NodeState.DOWN)
    cluster.settle()
    assert cluster.where() == []


@pytest.mark.parametrize("replicas", [1, None])
def test_next_task_waits_however_long_the_old_one_takes(cluster, replicas):
    cluster.deploy(stateful(replicas=replicas, **START_FIRST))
    old = cluster.slots()
    cluster.update(old[0].service_id, stateful(replicas=replicas, image="app:2", **START_FIRST))
    cluster.advance(3600)
    assert [task.desired for task in cluster.slots() if task not in old] == [TaskState.READY] * len(old)
    [warning] = cluster.deploy(stateful(replicas=replicas, image="app:3", **START_FIRST))
    assert warning.startswith("the old task stops before the new one starts")


def test_overlap_ends_when_the_affinity_changes_during_an_update(cluster):
    cluster.deploy(stateful(affinity="preferred", **START_FIRST))
    key = cluster.state.service_named("db").id
    cluster.update(key, stateful(image="app:2", affinity="preferred", **START_FIRST))
    assert len(cluster.slots()) == 2
    cluster.update(key, stateful(image="app:2", **START_FIRST))
    assert [task.view.container.image for task in cluster.slots()] == ["app:2"]


def test_renamed_service_waits_for_the_old_one(cluster):
    home = cluster.start_crowded(stateful())
    cluster.deploy(stateful("postgres", image="app:2"))
    assert "swarmpy service rm db" in reason(cluster, "postgres")
    cluster.remove(cluster.state.service_named("db").id)
    assert reason(cluster, "postgres").endswith("db.1 is still stopping")
    cluster.settle()
    assert cluster.where("postgres") == [home]


def test_constraints_that_exclude_another_services_copy_ask_for_a_new_one(cluster):
    for node in ("w1", "w2"):
        cluster.deploy(stateful(node, template=on(node)))
        assert cluster.where(node) == [node]


@pytest.mark.parametrize("order", ["together", "writer first", "reader first"])
def test_readers_join_their_writer(cluster, order):
    texts = [stateful(template=on("w2")), stateful("web", 3, image="web", mounts=[READ_ONLY])]
    if order == "together":
        planner, cluster.planner = cluster.planner, lambda now, state: EMPTY_PLAN
        for text in reversed(texts):
            cluster.create(text)
        cluster.planner = planner
    else:
        for text in texts if order == "writer first" else reversed(texts):
            cluster.deploy(text)
    cluster.settle()
    assert cluster.where("web") == ["w2"] * 3
    assert (len(cluster.tasks()) == 4) == (order != "reader first")


def test_writers_with_a_common_reader_are_placed_together(cluster):
    planner, cluster.planner = cluster.planner, lambda now, state: EMPTY_PLAN
    for name in ("aaa", "bb"):
        cluster.create(stateful(name, mounts=[mount(name)]))
    cluster.create(stateful("web", mounts=[mount(name) | {"ReadOnly": True} for name in ("aaa", "bb")]))
    cluster.planner = planner
    cluster.settle()
    assert cluster.where("aaa") == cluster.where("bb") == cluster.where("web") != []


def test_task_does_not_start_with_only_some_of_its_volumes(cluster):
    for name, node in (("aaa", "w1"), ("bb", "w2")):
        cluster.deploy(stateful(name, mounts=[mount(name)], template=on(node)))
    [warning] = cluster.deploy(stateful(image="both", mounts=[mount("aaa"), mount("bb")]))
    assert "to be on one node: run 'swarmpy volume move" in warning
    assert reason(cluster).partition("; or start it even")[0] in warning


def test_drain_takes_the_volume_along_and_stops_the_task_only_for_the_hold(cluster):
    cluster.deploy(stateful())
    cluster.deploy(stateful("web", image="web", mounts=[READ_ONLY]))
    for _ in range(4):
        [home] = cluster.where()
        assert drain(cluster, home)[0].startswith("volume data moves to another node")
        cluster.advance(3600)
        assert cluster.where() == cluster.where("web") == [home]
        assert not departures(cluster.state, cluster.state.nodes[f"node-{home}"])[-1].left
        assert [cluster.finish_move()] == cluster.where() == cluster.where("web")
        assert is_superseded(cluster.state, cluster.state.volume_on("data", f"node-{home}"))
        cluster.set_node(home, availability="active")


def test_move_is_dropped_when_the_drain_is_undone(cluster):
    cluster.deploy(stateful())
    [task] = cluster.slots()
    drain(cluster, cluster.where()[0])
    cluster.set_node(cluster.where()[0], availability="active")
    assert (cluster.state.moving_volumes(), cluster.slots()) == ([], [task])


def test_failed_move_is_retried_elsewhere_while_the_task_runs(cluster):
    cluster.deploy(stateful())
    [home], targets = cluster.where(), []
    drain(cluster, home)
    for _ in range(3):
        [volume] = cluster.state.moving_volumes()
        targets.append(volume.move.target)
        cluster.submit(c.ReportMove(move=replace(volume.move, phase="failed", error="no space")))
        last = departures(cluster.state, cluster.state.nodes[f"node-{home}"])[-1]
        cluster.advance(10)
    assert (targets[0] == targets[2] != targets[1], last.error, cluster.where()) == (True, "no space", [home])


def test_drain_without_a_target_stops_the_task_and_moves_it_once_there_is_one(cluster):
    cluster.deploy(stateful(template={"Placement": {"Constraints": ["node.labels.db==yes"]}}))
    cluster.set_node("w1", labels={"db": "yes"})
    cluster.settle()
    cluster.set_node("w1", availability="drain")
    cluster.settle()
    assert "which is drained" in reason(cluster)
    cluster.set_node("w2", labels={"db": "yes"})
    assert [cluster.finish_move()] == cluster.where() == ["w2"]


def test_new_constraint_moves_the_volume(cluster):
    cluster.deploy(stateful())
    target = other_than(cluster.where()[0])
    [warning] = cluster.deploy(stateful(template=on(target)))
    assert warning.startswith("volume data moves with db.1")
    assert [cluster.finish_move()] == cluster.where() == [target]


def test_old_copy_is_used_only_on_request_and_is_precious_once_the_new_one_is_lost(cluster):
    cluster.deploy(stateful())
    [first] = cluster.where()
    drain(cluster, first)
    second = cluster.finish_move()
    cluster.set_node(first, availability="active")
    cluster.set_node(second, state=NodeState.DOWN)
    cluster.settle()
    assert f"'swarmpy volume use --node {first} data'" in reason(cluster)
    assert not is_superseded(cluster.state, cluster.state.volume_on("data", f"node-{first}"))
    before = cluster.state
    cluster.submit(c.ForgetVolume(name="data", node_id=f"node-{second}"))
    cluster.settle()
    assert cluster.where() not in ([], [first])
    assert cluster.state.volume_on("data", f"node-{first}").left_by
    cluster.state = before
    cluster.submit(c.RecordVolume(name="data", node_id=f"node-{first}"))
    cluster.settle()
    assert cluster.where() == [first]


def test_requested_move_can_be_joined_and_cancelled(cluster):
    cluster.deploy(stateful(template=on("w1")))
    cluster.deploy(stateful())
    request = c.MoveVolume(id="m", name="data", node_id="node-w1", target="node-w2")
    cluster.submit(request)
    cluster.submit(replace(request, id="again"))
    with pytest.raises(FailedPrecondition, match="is being moved to node w2"):
        cluster.submit(replace(request, target="node-w3"))
    [volume] = cluster.state.moving_volumes()
    cluster.submit(c.CancelMove(name="data"))
    with pytest.raises(FailedPrecondition, match="cancelled"):
        cluster.submit(c.ReportMove(move=volume.move))
    assert (volume.move.id, cluster.state.moving_volumes()) == ("m", [])


def test_anonymous_volume_keeps_its_name_and_restarts_nothing(cluster):
    assert cluster.deploy(stateful(replicas=2, mounts=[mount("")])) == ()
    names = {volume.name for volume in cluster.state.volumes}
    assert cluster.deploy(stateful(replicas=2, mounts=[mount("")], image="app:2")) == ()
    tasks = cluster.slots()
    cluster.deploy(
        stateful(replicas=2, mounts=[mount("")], image="app:2", template={"Placement": {"MaxReplicas": 5}})
    )
    assert (cluster.slots(), {volume.name for volume in cluster.state.volumes}, len(names)) == (
        tasks,
        names,
        2,
    )


def test_loss_of_an_anonymous_volume_is_announced_without_auto(cluster):
    assert cluster.deploy(stateful(mounts=[mount("")], affinity="preferred")) == ()
    [warning] = cluster.deploy(stateful(mounts=[mount("")], affinity="preferred", image="app:2"))
    assert "start without the data in /0" in warning


def test_loss_of_scratch_in_an_anonymous_volume_is_not_announced(cluster):
    cache = [mount("") | {"Target": "/var/cache/app"}]
    cluster.deploy(stateful(mounts=cache, affinity="preferred"))
    assert cluster.deploy(stateful(mounts=cache, affinity="preferred", image="app:2")) == ()


def test_affinity_shared_on_a_bind_mount_gets_no_warning(cluster):
    folder = {"Type": "bind", "Source": "/srv/uploads", "Target": "/uploads"}
    assert cluster.deploy(stateful(mounts=[folder], affinity="shared")) == ()


def test_scaling_that_asks_for_an_empty_volume_says_so(cluster):
    cluster.deploy(stateful())
    [warning] = cluster.deploy(stateful(replicas=2, affinity="required"))
    assert warning.startswith("volume data has one writer")


@pytest.mark.parametrize("stopped_first", [False, True])
@pytest.mark.parametrize(
    "change",
    [{"Mode": {"Replicated": {"Replicas": 2}}}, {"Labels": {"io.swarmpy.autoscale": "max=2,cpu=50"}}],
)
def test_a_database_gets_no_second_replica(cluster, change, stopped_first):
    cluster.deploy(stateful())
    cluster.deploy(stateful(replicas=0 if stopped_first else 1))
    with pytest.raises(FailedPrecondition, match=r"volume data has one writer.*--volume-affinity shared"):
        cluster.deploy(json.dumps(json.loads(stateful()) | change))


@pytest.mark.parametrize(
    "options",
    [{"mounts": [PER_SLOT]}, {"mounts": [mount("")]}, {"mounts": [READ_ONLY]}, {"affinity": "preferred"}],
)
def test_scaling_is_free_without_a_shared_single_writer_volume(cluster, options):
    cluster.deploy(stateful(**options))
    assert cluster.deploy(stateful(replicas=2, **options)) == ()


def test_scaling_down_keeps_the_first_slot(cluster):
    home = cluster.start_crowded(stateful())
    for replicas in (3, 2, 1):
        cluster.deploy(stateful(replicas=replicas), stack_rollback=True)
        cluster.deploy(spec("load", replicas, template=on(home)))
    assert cluster.where() == [home]


def test_stack_does_not_leave_a_renamed_service_on_the_volume(cluster):
    def deploy(name: str, image: str, **options) -> list[str]:
        text = json.loads(stateful(name, image=image)) | {"Labels": {"com.docker.stack.namespace": "app"}}
        steps = stacks.plan(
            cluster.now,
            cluster.state,
            stacks.Stack("app", services=((json.dumps(text), ""),), **options),
            name,
            admit=ADMIT_STEP,
        )
        for step in steps:
            cluster.submit(step.command)
        cluster.settle()
        return cluster.where(name)

    home = deploy("app_db", "postgres")
    with pytest.raises(stacks.StackError, match=r"together with service app_db, .* add --prune"):
        deploy("app_pg", "pgvector")
    assert deploy("app_pg", "pgvector", prune=True) == home != []


@pytest.mark.parametrize("source", ["removed writer", "import"])
@pytest.mark.parametrize("cause", ["down", "constraint"])
def test_reader_waits_for_the_only_copy_with_data(cluster, source, cause):
    if source == "import":
        cluster.submit(c.RecordVolume(name="data", node_id="node-w1"))
    else:
        cluster.deploy(stateful(template=on("w1")))
        cluster.remove(cluster.state.service_named("db").id)
    cluster.deploy(stateful("web", image="web", mounts=[READ_ONLY]))
    assert cluster.where("web") == ["w1"]
    if cause == "down":
        cluster.set_node("w1", state=NodeState.DOWN)
        cluster.settle()
    else:
        cluster.deploy(stateful("web", image="web", mounts=[READ_ONLY], template=on("w2")))
    assert cluster.where("web") == []
    assert "volume data on node w1" in reason(cluster, "web")


def test_more_readers_join_the_data_of_a_removed_writer(cluster):
    home = cluster.start_crowded(stateful())
    cluster.remove(cluster.state.service_named("db").id)
    cluster.deploy(stateful("web", 3, image="web", mounts=[READ_ONLY]))
    assert cluster.where("web") == [home] * 3


def test_renamed_writer_ignores_the_empty_volume_that_its_reader_got_meanwhile(cluster):
    cluster.deploy(stateful())
    cluster.deploy(stateful("web", image="web", mounts=[READ_ONLY], affinity="preferred"))
    [home] = cluster.where()
    cluster.remove(cluster.state.service_named("db").id)
    for state in (NodeState.DOWN, NodeState.READY):
        cluster.set_node(home, state=state)
        cluster.settle()
    assert cluster.where("web") != [home]
    cluster.deploy(stateful("web", image="web", mounts=[READ_ONLY]))
    cluster.deploy(stateful("postgres"))
    assert cluster.where("postgres") == cluster.where("web") == [home]


def test_kept_task_hands_over_to_a_replacement_that_was_meant_to_start_at_once(cluster):
    cluster.deploy(stateful())
    [old] = cluster.slots()
    kept = replace(old, desired=TaskState.SHUTDOWN, labels={ADOPTED_LABEL: KEPT})
    new = new_task(cluster.now, cluster.state, cluster.state.service_named("db"), 1, origin="move")
    cluster.put(Put(kept), Put(new))
    cluster.plan()
    [prepared] = cluster.slots()
    assert (prepared.desired, prepared.node_id) == (TaskState.READY, old.node_id)
    assert cluster.state.tasks[old.id].kept
    cluster.settle()
    assert cluster.where() == [old.node_id.removeprefix("node-")]


def test_scaling_up_neither_ends_a_wait_nor_puts_a_second_writer_on_the_volume(cluster):
    cluster.deploy(stateful())
    [home] = cluster.where()
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.deploy(stateful(replicas=5), stack_rollback=True)
    assert (len(cluster.where()), "which is down" in reason(cluster)) == (4, True)
    cluster.set_node(home, state=NodeState.READY)
    cluster.deploy(stateful(replicas=9))
    assert [slot for slot, node in enumerate(cluster.where(), 1) if node == home] == [1]
    cluster.deploy(stateful())
    assert cluster.where() == [home]


def test_replicas_share_a_former_single_writer_volume_only_on_request(cluster):
    cluster.deploy(stateful(template=on("w1")))
    cluster.deploy(stateful(replicas=2, template=on("w1")), stack_rollback=True)
    assert "which belongs to db.1: scale back" in cluster.slots()[1].status.err
    cluster.deploy(stateful(replicas=2, template=on("w1"), affinity="shared"))
    assert cluster.where() == ["w1", "w1"]


def test_first_slot_can_be_given_the_copy_of_a_replica_that_was_scaled_away(cluster):
    cluster.deploy(stateful(replicas=3))
    chosen = cluster.where()[2]
    cluster.deploy(stateful(replicas=0))
    cluster.submit(c.RecordVolume(name="data", node_id=f"node-{chosen}"))
    cluster.deploy(stateful())
    assert cluster.where() == [chosen]


def test_service_that_is_recreated_as_global_gets_its_former_volume(cluster):
    cluster.deploy(stateful())
    cluster.remove(cluster.state.service_named("db").id)
    cluster.deploy(stateful(replicas=None))
    assert len(cluster.where()) == 3
