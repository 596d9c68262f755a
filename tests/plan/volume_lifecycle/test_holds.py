"""Holds, moves, imports and removals of volumes."""

import pytest

from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.volume_lifecycle.moves import check_move, drain_moves
from swarmpy.plan.volumes.mounts import is_quiesced
from tests.plan.harness import GIB, spec
from tests.plan.volumes.harness import VolumeHarness, mount, other_than, stateful


@pytest.fixture
def cluster():
    return VolumeHarness()


@pytest.mark.parametrize("affinity", ["preferred", "none"])
def test_hold_stops_the_task_and_expiry_restarts_it_in_place(cluster, affinity):
    never = {"RestartPolicy": {"Condition": "none"}}
    home = cluster.start_crowded(stateful(affinity=affinity, template=never))
    cluster.hold(home, reason="an export")
    assert not is_quiesced(cluster.state, "data", f"node-{home}")
    cluster.settle()
    assert is_quiesced(cluster.state, "data", f"node-{home}")
    assert cluster.slots()[0].status.err.endswith(f"on node {home}, which is held for an export")
    with pytest.raises(FailedPrecondition, match="is held for an export"):
        cluster.hold(home, holder="other")
    cluster.advance(30)
    cluster.settle()
    assert cluster.where() == [home]
    with pytest.raises(FailedPrecondition, match="expired"):
        cluster.hold(home, renew=True)
    with pytest.raises(FailedPrecondition, match="expired"):
        cluster.release(home, to=other_than(home))


def test_hold_stops_a_global_task_on_that_node_only(cluster):
    cluster.deploy(stateful(replicas=None))
    cluster.hold("w1")
    cluster.settle()
    assert sorted(cluster.where()) == ["w2", "w3"]
    assert drain_moves(cluster.state, "node-w1") == []
    cluster.release("w1")
    cluster.settle()
    assert len(cluster.where()) == 3


def test_move_takes_all_volumes_of_a_task_and_lasts(cluster):
    mounts = [mount(), mount("wal")]
    cluster.deploy(stateful(mounts=mounts, affinity="required"))
    [home] = cluster.where()
    target = other_than(home)
    cluster.hold(home)
    cluster.hold(home, "wal")
    with pytest.raises(FailedPrecondition, match="has not stopped"):
        cluster.release(home, "data", "wal", to=target)
    cluster.settle()
    with pytest.raises(FailedPrecondition, match="cannot move without wal"):
        cluster.release(home, to=target)
    cluster.release(home, "data", "wal", to=target)
    cluster.settle()
    cluster.deploy(stateful(mounts=mounts, image="app:2"))
    assert (cluster.where(), explain(cluster.state, "db").notes) == ([target], ())
    with pytest.raises(FailedPrecondition, match=r"in use by task db\.1"):
        cluster.submit(c.ForgetVolume(name="data", node_id=f"node-{target}"))
    cluster.submit(c.ForgetVolume(name="data", node_id=f"node-{home}"))
    assert [volume.node_name for volume in cluster.state.volumes_named("data")] == [target]


def test_move_is_refused_where_the_user_cannot_run(cluster):
    cluster.deploy(stateful(template={"Placement": {"Constraints": ["node.hostname==w1"]}}))
    with pytest.raises(FailedPrecondition, match=r"db\.1 could not run there \(the node does not satisfy"):
        check_move(cluster.state, "data", "node-w1", "node-w2")
    with pytest.raises(FailedPrecondition, match="no node can take volume data"):
        drain_moves(cluster.state, "node-w1")


def test_drain_moves_count_earlier_moves(cluster):
    cluster.set_node("w2", availability="pause", about={"memory_bytes": 4 * GIB})
    cluster.set_node("w3", availability="pause", about={"memory_bytes": 4 * GIB})
    for name in ("one", "two"):
        large = {"Resources": {"Reservations": {"MemoryBytes": 3 * GIB}}}
        cluster.deploy(stateful(name, mounts=[mount(name)], template=large))
    cluster.set_node("w2", availability="active")
    cluster.set_node("w3", availability="active")
    assert drain_moves(cluster.state, "node-w1") == [(("one",), "node-w2"), (("two",), "node-w3")]


def test_cache_that_every_node_has_does_not_block_a_drain(cluster):
    cluster.deploy(stateful("web", 3, mounts=[mount("cache")], affinity="none"))
    cluster.deploy(stateful(affinity="none"))
    [home] = cluster.where()
    assert [names for names, _ in drain_moves(cluster.state, f"node-{home}")] == [("data",)]
    cluster.deploy(stateful("web", 3, mounts=[mount("cache")], affinity="preferred"))
    with pytest.raises(FailedPrecondition, match="no node can take volume cache"):
        drain_moves(cluster.state, f"node-{home}")


def test_drain_refuses_a_bound_directory_before_any_move(cluster):
    cluster.deploy(stateful(mounts=[mount(type="none", o="bind", device="/srv/db")]))
    [home] = cluster.where()
    with pytest.raises(FailedPrecondition, match="volume data has a device option"):
        drain_moves(cluster.state, f"node-{home}")


def test_first_user_waits_for_an_import_and_then_prefers_its_node(cluster):
    cluster.deploy(spec("load", 3, template={"Placement": {"Constraints": ["node.hostname==w2"]}}))
    cluster.hold("w2")
    cluster.deploy(stateful())
    assert cluster.where() == []
    cluster.submit(c.RecordVolume(name="data", node_id="node-w2"))
    cluster.release("w2")
    cluster.settle()
    assert cluster.where() == ["w2"]


def test_import_frees_a_task_whose_node_is_lost(cluster):
    cluster.deploy(stateful(affinity="required"))
    [home] = cluster.where()
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.submit(c.RecordVolume(name="data", node_id=f"node-{other_than(home)}"))
    cluster.settle()
    assert cluster.where() == [other_than(home)]
    cluster.set_node(home, state=NodeState.READY)
    cluster.settle()
    old = cluster.state.volume_on("data", f"node-{home}")
    assert (old.moved_to, old.users, [user.name for user in old.left_by]) == ("", (), ["db.1"])
    [note] = explain(cluster.state, "db").notes
    assert note.startswith(f"db.1 left volume data behind on node {home}")
    assert "older copy" not in note


def test_hold_of_an_unknown_volume_leaves_no_record(cluster):
    cluster.hold("w1")
    cluster.release("w1")
    assert len(cluster.state.volumes) == 0


def test_hold_during_a_pull_keeps_the_slot_with_its_volume(cluster):
    text = stateful(affinity="none")
    home = cluster.start_crowded(text)
    key = cluster.slots()[0].service_id
    cluster.update(key, text.replace("app:1", "app:2"))
    assert any(task.only_pulls for task in cluster.live(key))
    cluster.hold(home)
    assert [task.after_hold for task in cluster.live(key)] == [True]
