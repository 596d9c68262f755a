"""The leader's and the nodes' planners, on reports that arrive late or contradict each other."""

import json

import pytest
from msgspec.structs import replace

from swarmpy.features.replication.plan import assignments, planner, problems, steps
from swarmpy.features.replication.plan.steps import Circumstances, Step
from swarmpy.model import commands as c
from swarmpy.model.drbd import Connection, Device, DiskState, Link
from swarmpy.model.errors import FailedPrecondition, InvalidArgument
from swarmpy.model.labels.replication import LABEL
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Replica, ReplicaSupport, ReplicatedVolume
from swarmpy.model.streams.replicas import CopyReport, NodeReport
from swarmpy.plan.admission.admit import admit
from swarmpy.plan.problem_types import Facts
from swarmpy.plan.volumes import replica_notes
from swarmpy.state.changes import Put
from tests.features.rules import RULES
from tests.plan.harness import GIB, PlanHarness, make_node
from tests.plan.volumes.harness import mount, stateful

GOOD = DiskState.UP_TO_DATE
ALONE = Device(id="", volume="data", reserved=GIB, disk=GOOD)
IN_SYNC = replace(ALONE, connection=Connection.CONNECTED, peer_disk=GOOD)
FROZEN = replace(ALONE, primary=True, mounted=True, frozen=True)
LINK = Link(local="a", peer="b", port=1, secret="s")


def node(name, problem="", room=None, **options):
    return make_node(name, replication=ReplicaSupport(problem=problem, room=room), **options)


class Pair(PlanHarness):
    """The volume `data`, with its primary on the node a and a current secondary on b."""

    def __init__(self, *, primary=NodeState.READY, current=True):
        super().__init__(node("a", state=primary), node("b"))
        copies = (
            Replica(id="a", node_id="node-a", node_name="a", current=True),
            Replica(id="b", node_id="node-b", node_name="b", current=current),
        )
        self.put(
            Put(ReplicatedVolume(id="v", name="data", size=GIB, phase="replicated", epoch=5, copies=copies))
        )

    @property
    def volume(self):
        return self.state.replicated_volumes["v"]

    @property
    def copies(self):
        return [(copy.id, copy.current) for copy in self.volume.copies]

    def hear(self, epoch=None, isolation="", write_error="", **devices):
        fields = {"epoch": epoch or self.volume.epoch, "isolation": isolation, "write_error": write_error}
        reports = {
            f"node-{key}": NodeReport((CopyReport(id=key, device=device, **fields),))
            for key, device in devices.items()
        }
        self.put(*planner.plan(self.now, self.state, reports, "seed"))

    def steps(self, key, device, **known):
        [assignment] = assignments.for_node(self.state, f"node-{key}").copies
        return list(steps.due_steps(assignment, device, Circumstances(**{"online": True} | known)))


def test_a_frozen_primary_resumes_only_for_the_entry_that_names_its_isolation():
    pair = Pair(current=False)
    assert pair.steps("a", replace(FROZEN, link=LINK)) == [Step.DISCONNECT]
    assert pair.steps("a", FROZEN, isolation="x") == []
    pair.hear(a=FROZEN, isolation="x")
    assert pair.steps("a", FROZEN, isolation="x") == [Step.RESUME]
    assert pair.steps("a", FROZEN, isolation="y") == []


def test_without_a_leader_a_frozen_primary_looks_for_its_peer():
    assert Pair().steps("a", FROZEN, isolation="x", online=False) == [Step.CONNECT]


def test_a_report_of_an_earlier_epoch_makes_no_copy_current():
    pair = Pair(current=False)
    pair.hear(epoch=4, a=replace(IN_SYNC, primary=True), b=IN_SYNC)
    assert pair.copies == [("a", True), ("b", False)]
    pair.hear(a=replace(IN_SYNC, primary=True), b=IN_SYNC)
    assert pair.copies == [("a", True), ("b", True)]


def test_the_secondary_is_promoted_only_after_it_has_disconnected():
    pair = Pair(primary=NodeState.DOWN)
    pair.hear(b=IN_SYNC)
    assert pair.steps("b", replace(IN_SYNC, link=LINK)) == [Step.DISCONNECT]
    pair.hear(b=IN_SYNC)
    assert pair.copies == [("a", True), ("b", True)]
    pair.hear(b=ALONE, isolation="x")
    assert pair.copies == [("b", True), ("a", False)]
    assert pair.volume.secret
    assert pair.steps("b", ALONE, isolation="x") == [Step.PROMOTE]
    assert pair.steps("a", FROZEN, isolation="x") == [Step.ABANDON]


def test_a_primary_that_returns_during_the_fencing_gets_no_grant():
    pair = Pair(primary=NodeState.DOWN)
    pair.hear(b=IN_SYNC)
    pair.put(Put(node("a")))
    pair.hear(a=FROZEN, isolation="x")
    assert (pair.volume.grant, pair.volume.step) == ("", "fencing")


@pytest.mark.parametrize(
    "device",
    [
        None,
        replace(ALONE, failed=True),
        *(replace(ALONE, disk=one) for one in (DiskState.INCONSISTENT, DiskState.OUTDATED)),
    ],
)
def test_a_secondary_that_proves_unusable_leaves_the_lost_primary_current(device):
    pair = Pair(primary=NodeState.DOWN)
    pair.hear(b=ALONE)
    for _ in range(3):
        pair.hear(b=device, isolation="x")
    assert (pair.copies, pair.volume.step) == ([("a", True), ("b", False)], "")


def test_either_node_can_report_a_failed_disk():
    seen_by_primary, seen_by_secondary = Pair(), Pair()
    seen_by_primary.hear(a=replace(IN_SYNC, primary=True, peer_disk=DiskState.DISKLESS))
    seen_by_secondary.hear(b=replace(IN_SYNC, peer_primary=True, peer_disk=DiskState.DISKLESS))
    assert seen_by_primary.copies == [("a", True), ("b", False)]
    assert seen_by_secondary.copies == [("a", False), ("b", True)]


def test_a_missing_copy_that_is_listed_as_current_is_not_created_empty():
    assert Pair().steps("a", None) == Pair().steps("b", None) == []


@pytest.mark.parametrize(("used", "labels"), [(85, []), (86, ["Nearly full"])])
def test_a_volume_over_85_percent_is_a_problem(used, labels):
    pair = Pair()
    pair.hear(a=replace(IN_SYNC, primary=True, mounted=True, size=GIB, used=used, available=100 - used))
    facts = Facts(pair.now, pair.now, pair.state, None, frozenset(), {})
    assert [problem.label for problem in problems.volume_problems(facts)] == labels


def test_a_damaged_file_system_is_a_problem_until_it_is_repaired():
    pair = Pair()
    for damaged, kinds in ((True, ["volume-damaged"]), (False, [])):
        pair.hear(a=replace(IN_SYNC, primary=True, mounted=True, size=GIB, damaged=damaged))
        facts = Facts(pair.now, pair.now, pair.state, None, frozenset(), {})
        assert [problem.kind for problem in problems.volume_problems(facts)] == kinds
        assert pair.volume.serving
        assert not replica_notes.obstacle(pair.now, replace(pair.volume, phase="reverting"))


def test_damage_is_also_reported_while_it_fails_writes():
    pair = Pair()
    device = replace(IN_SYNC, primary=True, mounted=True, size=GIB, damaged=True)
    pair.hear(a=device, write_error="Read-only file system")
    assert pair.volume.copies[0].is_damaged
    assert "Read-only file system" in replica_notes.obstacle(pair.now, pair.volume)


def create(*nodes, label="data=1G", **options):
    cluster = PlanHarness(*nodes)
    spec = json.dumps(json.loads(stateful(**options)) | {"Labels": {LABEL: label}})
    return admit(cluster.now, cluster.state, c.CreateService(id="s", spec=spec), {}, RULES)[1].warnings


def test_a_deployment_that_cannot_have_two_copies_is_refused():
    with pytest.raises(FailedPrecondition, match="b: install drbd-utils"):
        create(node("a"), node("b", "install drbd-utils"))
    with pytest.raises(FailedPrecondition, match="b: it does not meet the constraints"):
        create(node("a"), node("b"), template={"Placement": {"Constraints": ["node.hostname==a"]}})
    with pytest.raises(FailedPrecondition, match="b: it has no room for 1,024 MiB"):
        create(node("a", room=GIB), node("b", room=GIB - 1))


def test_the_label_names_plain_volumes_that_are_mounted():
    with pytest.raises(InvalidArgument, match="does not mount"):
        create(node("a"), node("b"), label="other=1G")
    with pytest.raises(InvalidArgument, match="has a driver or options"):
        create(node("a"), node("b"), mounts=[mount(driver="ebs")])
    warnings = create(node("a"), node("b"), mounts=[mount(), mount("wal")])
    assert any("its volume wal is not replicated" in warning for warning in warnings)
