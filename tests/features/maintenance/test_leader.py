"""What the leader does about a node whose reboot is planned."""

import json

import pytest

from swarmpy.model.labels import reboot
from swarmpy.model.lifecycle import NodeState
from swarmpy.model.objects import Config
from swarmpy.state.changes import Put
from tests.features.notifications.harness import Watched
from tests.plan.harness import SECOND, spec
from tests.plan.volumes.harness import VolumeHarness, stateful


def label(cluster, restore="active"):
    return {reboot.LABEL: str(reboot.Reboot("a", cluster.now + 600 * SECOND, restore))}


@pytest.mark.parametrize("affinity", ["auto", "required", "preferred", "none"])
def test_a_task_with_local_data_waits_for_its_node_and_the_others_leave(affinity):
    cluster = VolumeHarness(new=True)
    cluster.deploy(stateful(affinity=affinity))
    cluster.deploy(spec("web", 6))
    [home] = cluster.where()
    assert home in cluster.where("web")
    cluster.set_node(home, availability="pause", labels=label(cluster))
    for _ in range(3):
        cluster.settle()
    assert (cluster.where(), home in cluster.where("web"), len(cluster.where("web"))) == ([home], False, 6)
    assert not list(cluster.state.moving_volumes())
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.advance(3600)
    cluster.settle()
    assert cluster.where() == []
    cluster.set_node(home, state=NodeState.READY)
    cluster.settle()
    assert cluster.where() == [home]


def test_a_label_that_was_left_behind_moves_and_holds_nothing():
    cluster = VolumeHarness(new=True)
    cluster.deploy(stateful(affinity="preferred"))
    cluster.deploy(spec("web", 6))
    [home] = cluster.where()
    cluster.set_node(home, availability="pause", labels=label(cluster, ""))
    cluster.settle()
    assert home in cluster.where("web")
    cluster.advance(3600)
    cluster.set_node(home, state=NodeState.DOWN)
    cluster.settle()
    assert cluster.where() not in ([], [home])


def test_a_planned_reboot_raises_no_alarm_until_the_node_is_overdue():
    cluster = Watched()
    cluster.pin("app")
    cluster.set_node("w1", availability="pause", labels=label(cluster))
    assert cluster.node("ready", 100) + cluster.node("down", 490) == []
    [title] = cluster.wait(20)
    assert "node w1" in title


def test_a_node_that_a_killed_command_has_left_paused_is_notified_once_the_lease_has_expired():
    cluster = Watched()
    lease = {"Name": "swarmpy-maintenance", "Labels": {"expires": str(cluster.now + 300 * SECOND)}}
    cluster.put(Put(Config(id="lease", name=lease["Name"], spec=json.dumps(lease))))
    cluster.set_node("w1", availability="pause", labels=label(cluster))
    cluster.set_node("w2", availability="pause", labels=label(cluster, ""))
    assert cluster.wait(400) == []
    [title] = cluster.wait(40)
    assert ("node w1" in title, "w2" in cluster.bodies[0]) == (True, False)
    assert "swarmpy node update --availability active --label-rm io.swarmpy.reboot w1" in cluster.bodies[0]
    cluster.set_node("w1", availability="active", labels={})
    [title] = cluster.wait(120)
    assert "recovered" in title.lower()
