"""The timeline says why a node was away."""

import pytest

from swarmpy.agent.health import NodeHealth
from swarmpy.agent.stalls import describe_stall
from swarmpy.features.history.plan import events
from swarmpy.model import commands as c
from swarmpy.model.conditions import DISK_FAILURE, STALL, Condition
from swarmpy.model.network.floating import HOLDER, Floating, FloatingMember
from swarmpy.model.objects import Address, NodeDescription
from swarmpy.ports.system import MemoryCounters
from swarmpy.state.changes import Put
from tests.plan.harness import spec
from tests.plan.nodes.outages import Outages


class Timeline(Outages):
    def __init__(self):
        self.lines = []
        super().__init__()
        self.connect("w1", boot_id="first", started_at=1)
        self.lines.clear()

    def put(self, *changes):
        before = self.state
        super().put(*changes)
        self.lines += [
            line for one in events.between(before, self.state) for line in (one.text, *one.details)
        ]


@pytest.mark.parametrize(
    ("answering", "reported", "loss", "cause"),
    [
        ([], {"boot_id": "second", "started_at": 2}, "did not answer", "the machine had rebooted"),
        ([], {}, "did not answer", "cut off from the network"),
        (["w1"], {"started_at": 2}, "still answered", "the daemon had restarted"),
        (["w1"], {"started_at": 2, "oom_kills": 3}, "still answered", "lack of memory (OOM kills: 3)"),
    ],
)
def test_loss_and_return_have_their_causes(answering, reported, loss, cause):
    h = Timeline()
    h.lose("w1", answering=answering)
    h.connect("w1", **reported)
    down, back, detail = h.lines
    assert down.startswith(f"node went down: heartbeat failure; the machine {loss}")
    assert back == "node came back"
    assert cause in detail


def test_a_network_cut_is_named_although_a_probe_passes_just_before_the_session():
    h = Timeline()
    h.deploy(spec("agent", None))
    h.lose("w1")
    h.advance(2)
    h.submit(c.ObserveHostAlive(node="node-w1"))
    before = h.state
    h.connect("w1")
    [back] = events.between(before, h.state)
    assert "cut off from the network" in back.details[0]
    assert "without a restart" in back.details[1]


def test_a_short_power_cut_is_named_and_an_announced_restart_is_not():
    h = Timeline()
    h.submit(c.DaemonStopping(node="node-w1"))
    h.connect("w1", started_at=2)
    h.connect("w1", boot_id="second", started_at=3)
    assert h.lines == ["the machine had rebooted"]


def test_faults_that_ended_before_the_node_returned_are_told_once():
    h = Timeline()
    health = NodeHealth(lambda: None)
    health.report(Condition(DISK_FAILURE, "/var/lib hangs"))
    health.clear(DISK_FAILURE)
    health.record(STALL, describe_stall(15, MemoryCounters(), MemoryCounters(major_faults=5000)))
    for mtu in (1400, 1500):
        h.connect("w1", incidents=health.describe(NodeDescription()).incidents, mtu=mtu)
    assert h.lines == [
        "disk failure: /var/lib hangs",
        "the daemon stalled for about 15 s, probably for lack of memory (major page faults: 5,000)",
    ]


def test_a_floating_address_moves_although_its_lost_holder_cannot_say_so():
    h = Timeline()
    for holders in (["node-w1"], ["node-w1", "node-w2"], ["node-w2"]):
        floating = Floating(members=dict.fromkeys(holders, FloatingMember(state=HOLDER)))
        h.put(Put(Address(id="a", name="192.0.2.9", floating=floating)))
    assert h.lines == ["took over the address 192.0.2.9"]
