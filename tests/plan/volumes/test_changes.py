"""Volume affinity and holds together with drains, updates and rollbacks."""

import pytest

from swarmpy.api.resources.events import diff_events
from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState, TaskState
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.types import EMPTY_PLAN
from swarmpy.plan.volume_lifecycle.moves import drain_moves
from swarmpy.plan.volume_lifecycle.records import MAX_REMOVED_SERVICES
from tests.plan.harness import GIB
from tests.plan.volumes.harness import VolumeHarness, mount, other_than, stateful

START_FIRST = {"UpdateConfig": {"Order": "start-first"}}


@pytest.fixture
def cluster():
    return VolumeHarness()


def reserving(gib: int) -> dict:
    return {"Resources": {"Reservations": {"MemoryBytes": gib * GIB}}}


def submit_update(cluster, text: str, name: str = "db") -> None:
    service = cluster.state.service_named(name)
    cluster.submit(c.UpdateService(service=service.id, version=service.version, spec=text))


def test_cancelled_move_does_not_take_the_slot_from_its_data(cluster):
    home = cluster.start_crowded(stateful(**START_FIRST))
    cluster.set_node(home, availability="drain")
    [replacement] = [task for task in cluster.slots() if task.replaces]
    cluster.set_node(home, availability="active")
    cluster.report(replacement, TaskState.RUNNING)  # it started before its agent heard of the cancellation
    cluster.settle()
    cluster.deploy(stateful(image="app:2"))
    assert cluster.where() == [home]


@pytest.mark.parametrize("affinity", ["preferred", "required"])
def test_start_first_falls_back_when_another_update_takes_the_room_at_home(cluster, affinity):
    def text(name: str, gib: int) -> str:
        return stateful(name, mounts=[mount(name)], affinity=affinity, template=reserving(gib), **START_FIRST)

    for node in ("w2", "w3"):
        cluster.set_node(node, availability="pause")
    for name in ("db", "cache"):
        cluster.deploy(text(name, 2))
    for node in ("w2", "w3"):
        cluster.set_node(node, availability="active")
    planner, cluster.planner = cluster.planner, lambda now, state: EMPTY_PLAN
    for name in ("db", "cache"):  # in one batch, as by `stack deploy`
        submit_update(cluster, text(name, 4), name)
    cluster.planner = planner
    for _ in range(3):
        cluster.settle()
    for name in ("db", "cache"):
        assert [task.view.resources.reservations.memory_bytes for task in cluster.slots(name)] == [4 * GIB]
        assert cluster.where(name) == ["w1"]


def test_hold_during_a_paused_update_restarts_the_version_that_works(cluster):
    cluster.deploy(stateful(**START_FIRST))
    [home] = cluster.where()
    submit_update(cluster, stateful(image="broken", **START_FIRST))
    cluster.report(next(task for task in cluster.slots() if task.replaces), TaskState.REJECTED)
    assert cluster.state.service_named("db").update.state == "paused"
    cluster.hold(home)
    cluster.settle()
    cluster.release(home)
    cluster.settle()
    assert [task.view.container.image for task in cluster.slots()] == ["app:1"]
    assert cluster.where() == [home]


@pytest.mark.parametrize("order", ["stop-first", "start-first"])
def test_required_drain_empties_the_node_and_the_task_returns(cluster, order):
    home = cluster.start_crowded(stateful(affinity="required", UpdateConfig={"Order": order}))
    cluster.set_node(home, availability="drain")
    for _ in range(3):
        cluster.settle()
    assert cluster.where() == []
    assert "which is drained" in cluster.slots()[0].status.err
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.set_node(home, state=NodeState.READY, availability="active")
    cluster.settle()
    assert (cluster.where(), explain(cluster.state, "db").notes) == ([home], ())


@pytest.mark.parametrize(
    ("affinity", "outcome"),
    [("preferred", "starts on another node without that data"), ("required", "waits until it can run there")],
)
@pytest.mark.parametrize("cause", ["constraint", "reservation", "pause", "redeploy", "scale"])
def test_service_change_that_parts_a_slot_from_its_data_warns(cluster, affinity, outcome, cause):
    cluster.deploy(stateful(affinity=affinity))
    [home], template = cluster.where(), {}
    if cause == "constraint":
        template = {"Placement": {"Constraints": [f"node.hostname=={other_than(home)}"]}}
    elif cause == "reservation":
        cluster.set_node(home, about={"memory_bytes": 2 * GIB})
        template = reserving(3)
    elif cause == "pause":
        cluster.set_node(home, availability="pause")
    else:
        if cause == "scale":
            cluster.deploy(stateful(replicas=0, affinity=affinity))
        else:
            cluster.remove(cluster.state.service_named("db").id)
            cluster.settle()
        cluster.set_node(home, state=NodeState.DOWN)
    image = "app:2" if cause == "pause" else "app:1"
    [warning] = cluster.deploy(stateful(affinity=affinity, image=image, template=template))
    assert warning.startswith(f"volume data stays on node {home}, which ")
    assert f"db.1 {outcome}" in warning
    assert bool(cluster.where()) == (affinity == "preferred")


def test_change_that_replaces_no_task_does_not_warn(cluster):
    cluster.deploy(stateful(template=reserving(5)))
    assert cluster.deploy(stateful(image="app:2", template=reserving(5))) == ()
    cluster.set_node(cluster.where()[0], availability="pause")
    assert cluster.deploy(stateful(replicas=2, image="app:2", template=reserving(5))) == ()


def test_removal_of_a_node_names_the_volume_in_an_event(cluster):
    cluster.deploy(stateful())
    [home], before = cluster.where(), cluster.state
    cluster.remove_node(home)
    cluster.settle()
    [event] = [item for item in diff_events(before, cluster.state) if item["Type"] == "volume"]
    assert (event["Action"], event["Actor"]["Attributes"]["node"]) == ("left-behind", home)


def test_scaling_down_keeps_the_required_slot_that_waits_for_its_data(cluster):
    cluster.deploy(stateful(affinity="required"))
    [home] = cluster.where()
    cluster.deploy(stateful(replicas=2, affinity="required"))
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.deploy(stateful(affinity="required"))
    cluster.set_node(home, state=NodeState.READY)
    cluster.settle()
    assert cluster.where() == [home]


def test_slots_that_were_scaled_away_do_not_block_a_move(cluster):
    for replicas in (1, 3, 1):
        cluster.deploy(stateful(replicas=replicas))
    [(names, _)] = drain_moves(cluster.state, f"node-{cluster.where()[0]}")
    assert names == ("data",)


def test_service_that_stays_with_an_abandoned_copy_is_told(cluster):
    cluster.deploy(stateful())
    cluster.deploy(stateful("backup", image="backup:1", affinity="required"))
    [home] = cluster.where()
    for state in (NodeState.DOWN, NodeState.READY):
        cluster.set_node(home, state=state)
        cluster.settle()
    assert explain(cluster.state, "backup").notes == (
        f"backup.1 uses volume data on node {home}, which db.1 has left: they no longer share that data",
    )


def test_one_off_services_do_not_grow_a_volume_record_for_ever(cluster):
    pinned = {"Placement": {"Constraints": ["node.hostname==w1"]}}
    cluster.deploy(stateful(template=pinned))
    cluster.remove(cluster.state.service_named("db").id)
    for number in range(MAX_REMOVED_SERVICES + 5):
        cluster.deploy(stateful(f"backup-{number}", template=pinned))
        cluster.remove(cluster.state.service_named(f"backup-{number}").id)
    [volume] = cluster.state.volumes
    assert len(volume.users) == MAX_REMOVED_SERVICES
    assert "db.1" in [user.name for user in volume.users]


@pytest.mark.parametrize("drain", [False, True])
def test_task_waits_out_an_engine_outage_on_the_node_with_its_data(cluster, drain):
    home = cluster.start_crowded(stateful())
    cluster.set_node(home, about={"problem": "the Engine is not responding"})
    cluster.report(cluster.slots()[0], TaskState.FAILED)
    cluster.settle()
    [waiting] = cluster.slots()
    assert not waiting.node_id
    assert "reports a problem" in waiting.status.err
    cluster.set_node(home, **({"availability": "drain"} if drain else {"about": {"problem": ""}}))
    cluster.settle()
    [node] = cluster.where()
    assert (node != home) == drain
