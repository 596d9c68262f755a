"""The daemon, the simulator and the tests name the same features, and every folder is one of them."""

from swarmpy.daemon import SystemDependencies
from tests.conventions import ROOT
from tests.features.rules import FEATURES
from tests.node.cluster_harness import ClusterHarness


def test_the_daemon_has_every_feature(tmp_path):
    folders = {path.parent.name for path in (ROOT / "swarmpy/features").glob("*/feature.py")}
    features = SystemDependencies(tmp_path, "unix:///nowhere").features
    assert {type(one).__module__.split(".")[2] for one in features} == folders
    assert [type(one) for one in features] == FEATURES


def test_the_simulator_has_them_in_the_same_order():
    context = ClusterHarness(managers=1, workers=0)

    async def scenario():
        assert [type(one) for one in context.node("m1")._deps.features] == FEATURES

    context.run(scenario)
