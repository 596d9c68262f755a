"""NAT routers and delayed links, together with the lab's other faults."""

import os
import re

import pytest

from swarmpy.lab import lab as labs
from swarmpy.lab.errors import LabError
from swarmpy.lab.layout import Lab
from tests.plugins.prerequisites import missing_programs

_MISSING = missing_programs(wirefilter="vde2")
pytestmark = [pytest.mark.lab, pytest.mark.full, pytest.mark.skipif(bool(_MISSING), reason=_MISSING)]


def fastest_ping(lab: Lab, source: str, target: str) -> float | None:
    """Return the shortest round trip in ms, or None if no reply came."""
    output = labs.run_on_node(
        lab, source, ["busybox", "ping", "-c", "3", "-i", "0.2", "-W", "2", target]
    ).stdout
    return min(map(float, re.findall(r"time=([\d.]+)", output)), default=None)


def test_routers_filter_and_faults_combine() -> None:
    name, nat = f"nat-{os.getpid()}", {"m1": "", "w1": ""}
    lab = labs.up(name, print, managers=1, workers=1, with_cluster=False, behind_nat=nat, owned=True)
    try:
        assert fastest_ping(lab, "w1", "m1") is not None
        assert fastest_ping(lab, "m1", "w1") is None, "nothing unsolicited comes in"
        assert fastest_ping(lab, "m1", lab.node("m1").address) is None, "no hairpinning"
        with pytest.raises(LabError, match="name the node behind it"):
            labs.kill(lab, lab.node("w1-nat"), "node")

        labs.add_delay(lab, ["w1", "c1"], 50)
        assert labs.change_address(lab, lab.node("w1")) != lab.node("w1").address
        for node in ("w1", "c1"):
            labs.kill(lab, lab.node(node), "node")
            labs.start(lab, lab.node(node), "node")
            assert fastest_ping(lab, node, "m1") > 90
        labs.partition(lab, ["w1"], ["m1"], one_way=False)
        assert fastest_ping(lab, "w1", "m1") is None
        labs.add_delay(lab, ["c1"], 0, 100)
        assert fastest_ping(lab, "c1", "m1") is None

        labs.heal(lab)
        assert None not in (fastest_ping(lab, "w1", "m1"), fastest_ping(lab, "c1", "m1"))
        assert not labs.run_on_node(lab, "switch", ["pgrep", "wirefilter|vde_plug|dpipe"]).stdout
    finally:
        labs.down(name, print)
