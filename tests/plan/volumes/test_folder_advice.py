"""The advice that moves a service with a bind mount works when it is followed, and leaves no data behind."""

import re
import shlex

import pytest

from swarmpy.model.streams.bind_sources import Source
from tests.plan.volumes.harness import SharingHarness, drain, stateful
from tests.plan.volumes.image_volumes import NAME, report

BIND = {"Type": "bind", "Source": "/srv/data", "Target": "/srv"}
FILLED = {"/srv/data": Source(kind="directory")}


def db(constraints, replicas=1):
    return stateful("db", replicas, mounts=[BIND], template={"Placement": {"Constraints": constraints}})


@pytest.mark.parametrize("pin", ["node.id==node-w1", "node.id==node-w1|node-gone", "node.hostname==w1"])
def test_the_advice_of_a_drain_stops_first_and_takes_the_images_volume_along(pin):
    cluster = SharingHarness()
    cluster.sources["w1"] = FILLED
    constraints = ["node.role==worker", pin]
    cluster.deploy(db(constraints))
    report(cluster)
    cluster.settle()
    [warning] = [one for one in drain(cluster, "w1") if "stays on node" in one]
    stop, start = re.findall(r"'(swarmpy service .*?)'", warning)
    assert stop == "swarmpy service scale db=0"
    cluster.deploy(db(constraints, 0))
    cluster.sources["w2"] = FILLED
    *flags, name = shlex.split(start.replace("NODE", "w2"))[3:]
    options = dict(zip(flags[::2], flags[1::2], strict=True))
    constraints.remove(options["--constraint-rm"])
    said = cluster.deploy(db([*constraints, options["--constraint-add"]], int(options["--replicas"])))
    assert [" moves with db.1" in one for one in said if one.startswith("volume ")] == [True]
    assert cluster.where(name) == []
    assert [cluster.finish_move()] == cluster.where(name) == ["w2"]
    assert [one.node_name for one in cluster.state.volumes_named(NAME) if one.users] == ["w2"]
