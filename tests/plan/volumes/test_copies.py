"""What users are told about the old copies of a volume."""

import pytest

from swarmpy.model import commands as c
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.diagnostics.explain import explain
from swarmpy.plan.volume_lifecycle.moves import check_move, services_needing
from swarmpy.plan.volumes.copies import is_replaceable, is_superseded
from tests.plan.volumes.harness import VolumeHarness, mount, other_than, stateful


@pytest.fixture
def cluster():
    cluster = VolumeHarness()
    cluster.set_node("w3", availability="drain")
    return cluster


def leave_behind(cluster, affinity: str = "") -> str:
    """Restore a backup while the node with the data is down, bring that node back, and return it."""
    cluster.deploy(stateful(affinity=affinity))
    [home] = cluster.where()
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.submit(c.RecordVolume(name="data", node_id=f"node-{other_than(home)}"))
    cluster.settle()
    cluster.set_node(home, state=NodeState.READY)
    cluster.settle()
    return home


def test_data_that_was_left_behind_may_be_replaced_but_has_unique_writes(cluster):
    home = leave_behind(cluster)
    state = cluster.state
    assert is_replaceable(state, "data", f"node-{home}")
    assert not is_superseded(state, state.volume_on("data", f"node-{home}"))
    assert not is_replaceable(state, "data", f"node-{other_than(home)}")


def test_source_of_an_earlier_move_is_not_reused(cluster):
    cluster.deploy(stateful())
    [first] = cluster.where()
    cluster.hold(first)
    cluster.settle()
    cluster.release(first, to=other_than(first))
    cluster.settle()
    node = cluster.state.nodes[f"node-{other_than(first)}"]
    [warning] = cluster.submit(
        c.UpdateNode(node=node.id, version=node.version, spec='{"Availability":"drain"}')
    )
    assert warning.endswith("starts on another node without that data")
    cluster.settle()
    assert f"node {first} has only an outdated copy: accept it with" in cluster.slots()[0].status.err
    cluster.deploy(stateful(affinity="none"))
    assert cluster.where() == [first]


@pytest.mark.parametrize("affinity", ["preferred", "required"])
def test_constraint_returns_a_slot_to_the_volume_that_it_left(cluster, affinity):
    home = leave_behind(cluster, affinity)
    pinned = {"Placement": {"Constraints": [f"node.hostname=={home}"]}}
    [warning] = cluster.deploy(stateful(affinity="preferred", template=pinned))
    assert warning.endswith(f"older copy on node {home}")
    cluster.deploy(stateful(affinity=affinity))
    assert cluster.where() == [home]


def test_only_current_data_of_an_existing_mount_is_needed(cluster):
    old = leave_behind(cluster)
    current = f"node-{other_than(old)}"
    cluster.deploy(stateful(replicas=0))
    assert services_needing(cluster.state, "data", current) == ["db"]
    assert services_needing(cluster.state, "data", f"node-{old}") == []
    cluster.deploy(stateful(replicas=0, mounts=[mount("other") | {"ReadOnly": True}]))
    assert services_needing(cluster.state, "data", current) == []
    cluster.deploy(stateful(replicas=0))
    cluster.remove(cluster.state.service_named("db").id)
    assert services_needing(cluster.state, "data", current) == []


def test_explain_states_the_remedy_once(cluster):
    cluster.deploy(stateful(affinity="required"))
    cluster.set_node(cluster.where()[0], state=NodeState.DOWN)
    cluster.settle()
    for reference in ("db", cluster.slots()[0].id):
        found = explain(cluster.state, reference)
        assert "import a backup on another node" in found.smallest_change
        assert "import a backup" not in str((found.summary, found.nodes, [t.waits for t in found.tasks]))


def test_refused_move_says_what_is_drained(cluster):
    cluster.deploy(stateful())
    with pytest.raises(FailedPrecondition, match=r"could not run there \(the node is drained\)"):
        check_move(cluster.state, "data", f"node-{cluster.where()[0]}", "node-w3")
