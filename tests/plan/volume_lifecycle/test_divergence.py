"""`doctor --cluster` reports diverged copies until a user chooses, and following its advice ends that."""

import pytest

from swarmpy.model import commands as c
from swarmpy.model.lifecycle import NodeState
from swarmpy.plan.problems.risks import diverged_volumes
from tests.plan.problems.harness import facts_of
from tests.plan.volumes.harness import MEDIA, SharingHarness, mount, other_than, web, worker


@pytest.fixture
def cluster():
    return SharingHarness()


def reports(cluster):
    return list(diverged_volumes(facts_of(cluster)))


def test_split_replicas_are_reported_until_a_copy_is_chosen(cluster):
    cluster.deploy(web(3, affinity="preferred"))
    homes = cluster.where("web")
    [report] = reports(cluster)
    assert report.detail.startswith("nodes w1, w2, w3 each have files of service web")
    assert "--volume-affinity shared web' and keep one copy with 'swarmpy volume use" in report.fix

    assert cluster.deploy(web(3, affinity="shared")) == ()
    cluster.deploy(web(4, affinity="shared"))
    assert cluster.where("web") == homes
    assert ["swarmpy volume use" in task.status.err for task in cluster.slots("web")].count(True) == 1
    assert reports(cluster)[0].fix.startswith("keep one copy")

    cluster.use(homes[1])
    assert (cluster.where("web"), reports(cluster)) == ([homes[1]] * 4, [])
    assert sum(bool(item.left_by) for item in cluster.state.volumes) == 2


def test_replicas_that_keep_their_own_copies_on_request_are_not_reported(cluster):
    cluster.deploy(worker(3))
    assert "--volume-affinity required worker" in reports(cluster)[0].fix
    cluster.deploy(worker(3, affinity="required"))
    assert reports(cluster) == []


@pytest.mark.parametrize(
    "options",
    [
        {"affinity": "none"},
        {"mounts": [MEDIA | {"ReadOnly": True}]},
        {"mounts": [mount("media-{{.Task.Slot}}")]},
        {"template": {"Placement": {"MaxReplicas": 1}}},
        {"Mode": {"Global": {}}},
    ],
)
def test_copies_that_are_separate_on_purpose_are_not_reported(cluster, options):
    cluster.deploy(worker(3, **options))
    assert (len(cluster.state.volumes), reports(cluster)) == (3, [])


def test_copies_of_replicas_that_were_scaled_away_are_reported(cluster):
    cluster.deploy(worker(3))
    cluster.deploy(worker(1))
    assert reports(cluster)[0].fix.startswith("keep one copy")
    cluster.use(cluster.where("worker")[0])
    assert reports(cluster) == []


def test_copy_that_was_left_behind_is_reported_each_time(cluster):
    cluster.deploy(worker(affinity="preferred"))
    for _ in range(3):
        [home] = cluster.where("worker")
        for state in (NodeState.DOWN, NodeState.READY):
            cluster.set_node(home, state=state)
            cluster.settle()
        assert len(reports(cluster)) == 1
        cluster.use(home)
        assert (cluster.where("worker"), reports(cluster)) == ([home], [])


def test_source_of_a_move_is_not_reported(cluster):
    cluster.deploy(web(2))
    cluster.set_node(cluster.where("web")[0], availability="drain")
    cluster.finish_move()
    assert (len(cluster.state.volumes), reports(cluster)) == (2, [])


def test_import_beside_running_sharers_takes_none_of_them(cluster):
    cluster.deploy(web(3))
    cluster.deploy(web(1))
    [home] = cluster.where("web")
    cluster.submit(c.RecordVolume(name="media", node_id=f"node-{other_than(home)}"))
    cluster.deploy(web(3))
    assert cluster.where("web") == [home] * 3


def test_import_for_a_removed_service_takes_all_its_replicas(cluster):
    cluster.deploy(web(3))
    target = other_than(cluster.where("web")[0])
    cluster.remove(cluster.service("web").id)
    cluster.settle()
    cluster.submit(c.RecordVolume(name="media", node_id=f"node-{target}"))
    cluster.deploy(web(3))
    assert cluster.where("web") == [target] * 3
