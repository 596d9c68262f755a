"""The state that a restored cluster begins with."""

import pytest
from msgspec.structs import replace

from swarmpy.model.commands import JoinNode
from swarmpy.model.errors import ClusterError
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import RootRotation
from swarmpy.model.specs import SECOND
from swarmpy.plan.cluster import ca_rotation
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.plan.network.key_rotation import ROTATION_PERIOD_NS, rotate
from swarmpy.plan.nodes import liveness
from swarmpy.plan.orchestrator.lost_nodes import check_node
from swarmpy.plan.restore import DEFAULT_GRACE, restore
from swarmpy.sim.checkers import invariants
from swarmpy.state.changes import Put
from swarmpy.state.cluster_state import ClusterState
from swarmpy.streams import backup_file
from tests.backup.sample import PASSPHRASE, SAMPLE
from tests.features.rules import RULES

MANAGER = JoinNode(
    id="new",
    role=Role.MANAGER,
    address="192.168.2.1",
    certificate="",
    hostname="new",
    feature_level=FEATURE_LEVEL,
)


@pytest.fixture(scope="module")
def saved() -> ClusterState:
    return backup_file.read(SAMPLE.read_bytes(), PASSPHRASE).state


def restored(saved: ClusterState, age: int = 0, manager: JoinNode = MANAGER) -> ClusterState:
    return restore(saved.at + age, saved, manager, "192.168.2.1:2377", DEFAULT_GRACE, RULES)


def test_only_nodes_address_cursors_and_network_keys_change(saved: ClusterState) -> None:
    state = restored(saved, 90 * ROTATION_PERIOD_NS)
    assert not invariants.check(state)
    for table in ("services", "tasks", "secrets", "configs"):
        assert list(getattr(state, table)) == list(getattr(saved, table)) != []
    assert [(one.id, one.users) for one in state.volumes] == [(one.id, one.users) for one in saved.volumes]
    for new, old in zip(state.networks, saved.networks, strict=True):
        assert replace(new, subnets=old.subnets, version=old.version, updated_at=old.updated_at) == old
        for moved, subnet in zip(new.subnets, old.subnets, strict=True):
            assert replace(moved, cursor=subnet.cursor) == subnet != moved
    kept = {name: getattr(saved.cluster, name) for name in ("network_keys", "version", "updated_at")}
    assert replace(state.cluster, **kept) == saved.cluster
    assert state.cluster.volume_affinity == "auto"
    assert [node.id for node in state.nodes if node.manager_address or node.view.role == "manager"] == ["new"]
    deadlines = {node.hostname: liveness.down_deadline(state, node) for node in state.nodes}
    assert deadlines["w1"] == deadlines["w2"] == state.at + DEFAULT_GRACE
    assert {node.hostname for node in state.nodes if node.status.state is NodeState.DOWN} == {
        "m1",
        "m2",
        "m3",
    }


def test_age_of_the_backup_orphans_no_task(saved: ClusterState) -> None:
    down = [Put(replace(node, status=replace(node.status, state=NodeState.DOWN))) for node in saved.nodes]
    state = restored(saved.with_changes(down), 2 * liveness.ORPHAN_TIMEOUT)
    assert [check_node(state.at, state, node).changes for node in state.nodes] == [()] * 6


@pytest.mark.parametrize("rotations", [0, 1, 14])
def test_network_keys_are_those_that_the_workers_have_by_now(saved: ClusterState, rotations: int) -> None:
    ring = saved.cluster.network_keys
    assert ring.keys
    for _ in range(rotations):
        ring = rotate(ring, 0)
    state = restored(saved, rotations * ROTATION_PERIOD_NS + 60 * SECOND)
    assert state.cluster.network_keys == replace(ring, since=state.at)


def test_each_restore_uses_new_versions_and_time_never_goes_back(saved: ClusterState) -> None:
    assert saved.version + 10**6 < restored(saved).version < restored(saved, 60 * SECOND).version - 10**4
    assert restored(saved, -3600 * SECOND).at == saved.at


@pytest.mark.parametrize(
    ("change", "said"),
    [
        ({"address": "10.0.0.77"}, "the subnet of network"),
        ({"address": "fd00::1"}, "cannot mix"),
        ({"listen_port": 8080}, "publishes on every node"),
        ({"availability": "busy"}, "invalid Availability"),
    ],
)
def test_manager_is_checked_like_a_joining_one(
    saved: ClusterState, change: dict[str, object], said: str
) -> None:
    with pytest.raises(ClusterError, match=said):
        restored(saved, manager=replace(MANAGER, **change))


def test_every_node_confirms_the_phase_of_a_ca_rotation_again(saved: ClusterState) -> None:
    """Another rotation may have replaced this one after the backup, so that nodes dropped its root."""
    rotation = RootRotation(old_cert="old", new_cert="new", confirmed=tuple(node.id for node in saved.nodes))
    state = restored(saved.with_changes([Put(replace(saved.cluster, root_rotation=rotation))]))
    waiting = ca_rotation.waiting_for(state, state.cluster.root_rotation)
    assert {"w1", "w2"} <= {node.hostname for node in waiting}
