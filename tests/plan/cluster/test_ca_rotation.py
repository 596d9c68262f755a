"""The phases of a root CA rotation, who is waited for, and what is refused."""

import pytest
from msgspec.structs import replace

from swarmpy.model import codec
from swarmpy.model.commands import AnyCommand, ConfirmRotation, JoinNode, LeaveCluster, UpdateCluster
from swarmpy.model.errors import FailedPrecondition
from swarmpy.model.lifecycle import NodeState, Role
from swarmpy.model.objects import Cluster, RootRotation
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.cluster import ca_rotation
from swarmpy.plan.levels import FEATURE_LEVEL
from swarmpy.state.changes import Put
from tests.plan.harness import PlanHarness, make_node

ROTATION = RootRotation(
    old_cert="OLD\n",
    new_cert="NEW\n",
    new_key="new key",
    worker_token="new worker",
    manager_token="new manager",
    network_seed="ab" * 32,
)


class Harness(PlanHarness):
    def __init__(self) -> None:
        super().__init__(*(make_node(name, features=("encryption",)) for name in ("w1", "w2")))
        self.put(Put(replace(self.cluster, root_cert="OLD\n", root_key="old key", worker_token="old worker")))

    @property
    def cluster(self) -> Cluster:
        assert self.state.cluster is not None
        return self.state.cluster

    @property
    def rotation(self) -> RootRotation:
        assert self.cluster.root_rotation is not None
        return self.cluster.root_rotation

    def submit(self, command: AnyCommand) -> None:
        self.put(*admit(self.now, self.state, command, {})[0])
        self.plan()

    def start(self, rotation: RootRotation = ROTATION) -> None:
        self.submit(UpdateCluster(version=self.cluster.version, spec="{}", root_rotation=rotation))

    def confirm(self, *names: str) -> None:
        step = ca_rotation.step_id(self.rotation)
        for node in [node for node in self.state.nodes if not names or node.hostname in names]:
            self.submit(ConfirmRotation(node=node.id, step=step))

    def waiting(self) -> list[str]:
        return [node.hostname for node in ca_rotation.waiting_for(self.state, self.rotation)]

    def join(self, name: str) -> None:
        self.submit(
            JoinNode(id=name, role=Role.WORKER, address="192.168.9.9", certificate="pem", hostname=name,
                     feature_level=FEATURE_LEVEL)
        )  # fmt: skip


def test_each_phase_waits_for_every_node() -> None:
    made = Harness()
    made.start()
    for issuer, bundle in (("OLD\n", "OLD\nNEW\n"), ("NEW\n", "OLD\nNEW\n"), ("NEW\n", "NEW\n")):
        made.confirm("w1")
        made.advance(3600)
        authorities = ca_rotation.authorities(made.cluster)
        assert (authorities.cert, authorities.bundle, made.waiting()) == (issuer, bundle, ["w2"])
        assert made.cluster.worker_token == ("new worker" if bundle == "NEW\n" else "old worker")
        made.confirm("w2")
    cluster = made.cluster
    assert (cluster.root_rotation, cluster.root_cert, cluster.root_key) == (None, "NEW\n", "new key")
    assert cluster.manager_token == "new manager"
    assert b"old key" not in codec.encode(cluster)


def test_confirmation_of_an_earlier_phase_does_not_count() -> None:
    made = Harness()
    made.start()
    earlier = ca_rotation.step_id(made.rotation)
    made.confirm()
    for node in list(made.state.nodes):
        made.submit(ConfirmRotation(node=node.id, step=earlier))
    assert (made.rotation.phase, made.waiting()) == ("issue", ["w1", "w2"])


def test_down_node_is_waited_for_until_it_is_removed() -> None:
    made = Harness()
    made.set_node("w2", state=NodeState.DOWN)
    made.start()
    made.confirm("w1")
    [node] = ca_rotation.waiting_for(made.state, made.rotation)
    assert ca_rotation.advice(node) == f"it is down: start it, or remove it with 'swarmpy node rm {node.id}'"
    made.remove_node("w2")
    assert made.rotation.phase == "issue"


def test_node_that_left_is_ignored() -> None:
    made = Harness()
    made.submit(LeaveCluster(node=next(node.id for node in made.state.nodes if node.hostname == "w2")))
    made.start()
    assert made.waiting() == ["w1"]


def test_joining_node_takes_part() -> None:
    made = Harness()
    made.start()
    made.join("w3")
    made.confirm("w1", "w2")
    assert made.waiting() == ["w3"]


def test_second_rotation_replaces_the_first_until_certificates_depend_on_it() -> None:
    made = Harness()
    made.start()
    made.confirm("w1")
    first = ca_rotation.step_id(made.rotation)
    made.start(replace(ROTATION, new_cert="NEWER\n"))
    assert ca_rotation.step_id(made.rotation) != first
    assert made.waiting() == ["w1", "w2"]
    made.confirm()
    made.confirm("w1")
    with pytest.raises(FailedPrecondition, match=r"in progress.*waiting for w2$"):
        made.start()


def test_ipsec_keys_are_replaced_in_minutes_but_only_while_all_nodes_are_ready() -> None:
    made = Harness()
    made.create_network("sealed", Options={"encrypted": ""})
    before = made.cluster.network_keys
    made.start()
    for _ in ca_rotation.PHASES:
        made.confirm()
    assert (made.cluster.network_keys.seed, made.cluster.network_keys.keys) == ("ab" * 32, before.keys)
    made.set_node("w2", state=NodeState.DOWN)
    made.advance(600)
    assert made.cluster.network_keys.keys == before.keys
    made.set_node("w2", state=NodeState.READY)
    made.advance(59)
    numbers = [made.cluster.network_keys.primary_key_number]
    for _ in range(5):
        made.advance(60)
        numbers.append(made.cluster.network_keys.primary_key_number)
    assert numbers == [2, 3, 4, 5, 5, 5]
    assert not set(made.cluster.network_keys.keys) & set(before.keys)
